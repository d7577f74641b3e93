//! Names the settings of the cluster, a node or a volume that a request changes.
//!
//! The serialised forms are compared, so a new setting cannot be left out. Only switches and numbers show their values,
//! because a text such as a URL may hold a password.

use serde_json::{Value, to_value};
use shoal_api::v1;
use shoal_core::{
    model::NodeSpec,
    plan::quota::Resource,
    report::differences::between_policies,
    store::{StoreView, resolve},
};
use std::collections::BTreeSet;

pub(super) fn of_node(view: &StoreView, request: v1::UpdateNodeRequest) -> Option<String> {
    let new = NodeSpec::try_from(request.spec?).ok()?;
    let mut changes = vec![format!("{:?}, {:?}", new.role, new.availability).to_lowercase()];
    if let Ok(old) = resolve::node(view, &request.reference) {
        let old = to_value(&old.spec.labels).ok()?;
        let new = to_value(&new.labels).ok()?;
        compare("labels", &old, &new, &mut changes);
    }
    Some(changes.join(", "))
}

pub(super) fn of_cluster(view: &StoreView, request: &v1::UpdateClusterRequest) -> Option<String> {
    let old = &view.cluster()?.spec;
    let mut new = request.merged_spec(old).ok()?;
    let policy = std::mem::replace(&mut new.backup, old.backup.clone());
    let mut changes = Vec::from_iter(between_policies(old.backup.as_ref(), policy.as_ref()));
    compare("", &to_value(old).ok()?, &to_value(new).ok()?, &mut changes);
    Some(changes.join(", "))
}

pub(super) fn of_quota(request: &v1::SetQuotaRequest) -> Option<String> {
    let quota = request.quota?.into();
    let bounds = Resource::ALL.into_iter().filter_map(|resource| {
        Some(format!(
            "{}: {}",
            resource.name(),
            resource.format(resource.allowed(&quota)?)
        ))
    });
    Some(Vec::from_iter(bounds).join(", "))
}

pub(super) fn of_volume(view: &StoreView, request: v1::SetVolumeSettingsRequest) -> Option<String> {
    let old = view.cluster_volume(&request.name).cloned().unwrap_or_default();
    let policy = request.policy.map(TryInto::try_into).transpose().ok()?;
    let hooks = (old.hooks != request.hooks.unwrap_or_default().try_into().ok()?)
        .then(|| "backup hooks changed".to_owned());
    Some(
        Vec::from_iter(
            between_policies(old.policy.as_ref(), policy.as_ref())
                .into_iter()
                .chain(hooks),
        )
        .join(", "),
    )
}

fn compare(name: &str, old: &Value, new: &Value, changes: &mut Vec<String>) {
    match (old, new) {
        _ if old == new => {}
        // A duration is serialised as an object too.
        (Value::Object(old), Value::Object(new)) if !old.contains_key("nanos") => {
            for key in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
                let [old, new] = [old, new].map(|fields| fields.get(key).unwrap_or(&Value::Null));
                let path = if name.is_empty() {
                    key.clone()
                } else {
                    format!("{name}.{key}")
                };
                compare(&path, old, new, changes);
            }
        }
        (Value::Null, _) => changes.push(format!("{name} added")),
        (_, Value::Null) => changes.push(format!("{name} removed")),
        (Value::Bool(_) | Value::Number(_), _) => changes.push(format!("{name}: {old} -> {new}")),
        _ => changes.push(format!("{name} changed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::ClusterSpec;

    #[test]
    fn names_changed_settings_without_their_texts() {
        let old = ClusterSpec::default();
        let mut new = ClusterSpec {
            autolock: true,
            labels: [("team".to_owned(), "secret".to_owned())].into(),
            heartbeat_period: old.heartbeat_period * 2,
            ..old.clone()
        };
        new.routing.acme = "https://user:secret@ca.test".to_owned();
        let mut changes = Vec::new();
        compare("", &to_value(old).unwrap(), &to_value(new).unwrap(), &mut changes);
        assert_eq!(
            changes,
            [
                "autolock: false -> true",
                "heartbeat_period changed",
                "labels.team added",
                "routing.acme changed"
            ]
        );
    }

    #[test]
    fn a_volumes_policy_is_recorded_with_its_values() {
        let request = v1::SetVolumeSettingsRequest {
            policy: Some(shoal_core::model::BackupPolicy::new("far".to_owned()).into()),
            ..Default::default()
        };
        let details = of_volume(&StoreView::default(), request).unwrap();
        assert!(
            details.contains("to: unset -> far") && !details.contains("hooks"),
            "{details}"
        );
    }
}
