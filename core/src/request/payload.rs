//! Creates, updates and removes payloads (secrets and configs), and resolves the versions that a service
//! uses.
//!
//! New content creates a new version and triggers a rolling update of the services that use it. A version is
//! kept while any revision refers to it, so rollbacks work (see `reaper`).

use super::{
    Response, check_version, service, stack,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        Labels, Meta, Payload, PayloadContent, PayloadId, PayloadKey, PayloadKind, PayloadSpec,
        PayloadVersion, Revision, Service, ServiceSpec, StackId, StackPayload, StackSpec, Version, templates,
    },
    plan::one_offs,
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
    review::FindingCode,
    routing::routes,
    store::{ObjectKey, StoreView, registry::login_registry, resolve},
};
use std::{collections::BTreeSet, sync::Arc};

/// The requested changes to a payload.
#[derive(Clone, Copy, Debug)]
pub(super) struct PayloadUpdate<'a> {
    pub(super) labels: &'a Labels,
    /// `None` keeps the content.
    pub(super) content: Option<&'a PayloadContent>,
}

pub(super) fn create(
    tx: &mut Transaction<'_>,
    spec: &PayloadSpec,
    content: &PayloadContent,
) -> PlanResult<Response> {
    if let Some(rejection) = Rejection::from_field_errors(validate::payload(spec, Some(content))) {
        return Err(rejection);
    }
    let stack = stack::from_label(tx, &spec.name, &spec.labels);
    let id = insert(tx, spec, content, stack.as_ref().map(|stack| &stack.id))?;
    Ok(Response::Payload {
        id,
        services: Vec::new(),
    })
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    kind: PayloadKind,
    (reference, version): (&str, Version),
    update: PayloadUpdate<'_>,
) -> PlanResult<Response> {
    let payload = resolve::payload(tx.base(), kind, reference)?;
    check_version(tx, payload.clone(), kind.name(), &payload.spec.name, version)?;
    let response = replace(tx, payload, update)?;
    if tx
        .view
        .payload(&payload.id)
        .is_some_and(|new| new.version != payload.version)
    {
        tx.findings
            .extend(crate::review::secrets::of_rotation(tx.base(), payload));
    }
    Ok(response)
}

/// Changes a payload, and updates the services that use it.
pub(super) fn replace(
    tx: &mut Transaction<'_>,
    payload: &Payload,
    update: PayloadUpdate<'_>,
) -> PlanResult<Response> {
    let spec = PayloadSpec {
        labels: update.labels.clone(),
        ..payload.spec.clone()
    };
    if let Some(rejection) = Rejection::from_field_errors(validate::payload(&spec, update.content)) {
        return Err(rejection);
    }
    if let Some(content) = update.content {
        check_template(&spec, content)?;
    }
    let is_renewed = apply_update(tx, payload, &spec, update.content);
    let key = newest(tx.view.payload(&payload.id).map_or(payload, AsRef::as_ref));
    if is_renewed
        && spec.kind == PayloadKind::Secret
        && let Some(version) = tx.view.payload_version(&key)
    {
        tx.put(PayloadVersion {
            is_rotation: true,
            ..PayloadVersion::clone(version)
        });
    }
    // Update every service that is not on the newest version. Resending unchanged content thus also updates
    // services that were rolled back to an older version.
    let is_behind = |service: &&Arc<Service>| update.content.is_some() && !service.payloads.contains(&key);
    let mut services = Vec::new();
    for service in users(&tx.view, payload).iter().filter(is_behind) {
        if one_offs::is_one_off(&tx.view, service) {
            update_next_run(tx, service, &key);
        } else {
            update_service(tx, service, &key)?;
            services.push(service.spec.name.clone());
        }
    }
    let id = payload.id.clone();
    Ok(Response::Payload { id, services })
}

pub(super) fn remove(tx: &mut Transaction<'_>, kind: PayloadKind, reference: &str) -> PlanResult<Response> {
    let payload = resolve::payload(tx.base(), kind, reference)?;
    let mut users = users(tx.base(), payload);
    let in_routes = |service: &&Arc<Service>| {
        let mut used = routes::of_service(service)
            .iter()
            .flat_map(|route| route.payloads());
        used.any(|used| used == (kind, &payload.spec.name))
    };
    if users.is_empty() {
        users.extend(tx.base().routed_services().filter(in_routes).cloned());
    }
    if !users.is_empty() {
        let names: Vec<String> = users
            .iter()
            .map(|service| format!("service {:?}", service.spec.name))
            .collect();
        let message = format!(
            "{} {:?} is used by {}",
            kind.name(),
            payload.spec.name,
            super::network::format_users(&names)
        );
        return Err(Rejection::new(RejectionCode::InUse, message)
            .with_hint("first remove it from these services, or remove the services"));
    }
    delete(tx, payload);
    Ok(Response::Payload {
        id: payload.id.clone(),
        services: Vec::new(),
    })
}

/// Creates a payload with its first version. The spec must be valid.
pub(super) fn insert(
    tx: &mut Transaction<'_>,
    spec: &PayloadSpec,
    content: &PayloadContent,
    stack: Option<&StackId>,
) -> PlanResult<PayloadId> {
    if tx.view.payload_by_name(spec.kind, &spec.name).is_some() {
        let message = format!("there is already a {} {:?}", spec.kind.name(), spec.name);
        return Err(Rejection::new(RejectionCode::Conflict, message)
            .with_field("name")
            .with_hint("choose another name, or update the existing one"));
    }
    check_template(spec, content)?;
    let payload = Payload {
        id: PayloadId::mint(tx.ids),
        meta: Meta::default(),
        spec: spec.clone(),
        version: 1,
        stack: stack.cloned(),
    };
    let id = payload.id.clone();
    tx.put(new_version(&payload, content));
    tx.put(payload);
    Ok(id)
}

/// Updates a payload's spec and content. Returns whether that created a new version.
pub(super) fn apply_update(
    tx: &mut Transaction<'_>,
    payload: &Payload,
    spec: &PayloadSpec,
    content: Option<&PayloadContent>,
) -> bool {
    let current = tx.base().payload_version(&newest(payload));
    let changed = content.filter(|content| current.is_none_or(|current| current.content != **content));
    let mut next = payload.clone();
    next.spec = spec.clone();
    // Toggling `template` also creates a new version, because the same content then has another meaning.
    let renewed = changed.is_some() || payload.spec.template != spec.template;
    if renewed {
        let before = newest(payload);
        next.version += 1;
        let content = changed.or(current.map(|current| &current.content));
        tx.put(new_version(&next, &content.cloned().unwrap_or_default()));
        if !tx.view.is_payload_referenced(&before) {
            tx.delete(ObjectKey::PayloadVersion(before));
        }
    }
    if next != *payload {
        tx.put(next);
    }
    renewed
}

/// Deletes a payload and those of its versions that no revision refers to.
pub(super) fn delete(tx: &mut Transaction<'_>, payload: &Payload) {
    let versions: Vec<_> = tx.view.versions_of_payload(&payload.id).cloned().collect();
    for version in versions {
        if !tx.view.is_payload_referenced(&version.key) {
            tx.delete(ObjectKey::PayloadVersion(version.key.clone()));
        }
    }
    tx.delete(ObjectKey::Payload(payload.id.clone()));
}

/// Returns the services that use the payload and are not being removed.
pub(super) fn users(view: &StoreView, payload: &Payload) -> Vec<Arc<Service>> {
    let uses = |service: &&Arc<Service>| {
        service.removal.is_none() && service.payloads.iter().any(|key| key.payload == payload.id)
    };
    view.services().filter(uses).cloned().collect()
}

/// Returns the ids of the payloads that are used by a service that is not being removed.
pub(super) fn in_use(view: &StoreView) -> BTreeSet<PayloadId> {
    let staying = view.services().filter(|service| service.removal.is_none());
    let keys = staying.flat_map(|service| &service.payloads);
    let names = routes::all(view).flat_map(|(_, route)| route.payloads());
    let of_routes = names.filter_map(|(kind, name)| Some(view.payload_by_name(kind, name)?.id.clone()));
    keys.map(|key| key.payload.clone()).chain(of_routes).collect()
}

/// Gives the next run of a one-off service this version of one payload. A new revision would start that run.
fn update_next_run(tx: &mut Transaction<'_>, service: &Service, key: &PayloadKey) {
    let Some(revision) = tx.view.revision(&service.revision_key()).cloned() else {
        return;
    };
    let updated = |old: &PayloadKey| if old.payload == key.payload { key } else { old }.clone();
    let payloads = Vec::from_iter(service.payloads.iter().map(updated));
    tx.put(Revision {
        payloads: payloads.clone(),
        ..Revision::clone(&revision)
    });
    tx.put(Service {
        payloads,
        ..service.clone()
    });
    for old in service.payloads.iter().filter(|old| old.payload == key.payload) {
        if !tx.view.is_payload_referenced(old) {
            tx.delete(ObjectKey::PayloadVersion(old.clone()));
        }
    }
    let name = &service.spec.name;
    let message = format!("{name} does not run again now; it gets the new content at its next run");
    tx.findings.push(FindingCode::JobNotRepeated.about(name, message));
}

/// Updates a service to this version of one payload. Its other payloads keep their versions.
fn update_service(tx: &mut Transaction<'_>, service: &Service, key: &PayloadKey) -> PlanResult<()> {
    let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id)).cloned();
    let update = service::ServiceUpdate {
        spec: &service.spec,
        force: false,
    };
    let stack = stack.as_ref().map(|stack| &stack.spec);
    let mut kept = service.payloads.clone();
    kept.retain(|other| other.payload != key.payload);
    let payloads = resolve_versions(&tx.view, &service.spec, stack, &kept)?;
    service::apply_update_with(tx, service, &update, (stack, Some(payloads))).map(|_| ())
}

/// Resolves the payloads in a service's spec to versions: the one in `kept`, otherwise the newest. `stack` is
/// the service's stack after the change.
pub(super) fn resolve_versions(
    view: &StoreView,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    kept: &[PayloadKey],
) -> PlanResult<Vec<PayloadKey>> {
    let named = spec.task.container.payloads.iter().enumerate();
    let found = named.map(|(n, used)| {
        let stored = match stack.and_then(|stack| stack.payloads(used.kind).get(&used.source)) {
            Some(StackPayload::Own { spec, .. }) => &spec.name,
            Some(StackPayload::External(stored)) => stored,
            None => &used.source,
        };
        let payload = resolve::payload(view, used.kind, stored).map_err(|rejection| {
            let field = format!("task.container.payloads[{n}].source");
            let hint = format!("create it with `shoal {} create`", used.kind.name());
            rejection.with_field(field).with_hint(hint)
        })?;
        // Check the resolved name, since the reference may be an id.
        if login_registry(&payload.spec.name).is_some() {
            let message = format!("secret {:?} is a login for a registry", payload.spec.name);
            return Err(Rejection::new(RejectionCode::Invalid, message)
                .with_field(format!("task.container.payloads[{n}].source"))
                .with_hint("registry credentials cannot be mounted: create a separate secret"));
        }
        let kept = kept.iter().find(|key| key.payload == payload.id);
        Ok(kept.cloned().unwrap_or_else(|| newest(payload)))
    });
    let keys: Vec<PayloadKey> = found.collect::<PlanResult<_>>()?;
    check_template_references(view, spec, stack, &keys)?;
    Ok(keys)
}

fn check_template(spec: &PayloadSpec, content: &PayloadContent) -> PlanResult<()> {
    if !spec.template {
        return Ok(());
    }
    templates::check_template(content)
        .map_err(|message| Rejection::new(RejectionCode::Invalid, message).with_field("content"))
}

/// Expands the service's payload templates with sample values, to check their references to its other secrets
/// and configs.
fn check_template_references(
    view: &StoreView,
    spec: &ServiceSpec,
    stack: Option<&StackSpec>,
    keys: &[PayloadKey],
) -> PlanResult<()> {
    let versions: Vec<_> = keys.iter().filter_map(|key| view.payload_version(key)).collect();
    if versions.len() != keys.len() || !versions.iter().any(|version| version.template) {
        return Ok(());
    }
    let contents: Vec<&PayloadContent> = versions.iter().map(|version| &version.content).collect();
    let labels = templates::labels(spec, stack.map(|stack| stack.name.as_str()));
    let context = templates::TemplateContext::sample(labels);
    let payloads = templates::PayloadContext::new(&spec.task.container, &contents, context);
    for (n, version) in versions
        .iter()
        .enumerate()
        .filter(|(_, version)| version.template)
    {
        payloads.expand(&version.content).map_err(|message| {
            let used = &spec.task.container.payloads[n];
            let message = format!("{} {:?}: {message}", used.kind.name(), used.source);
            Rejection::new(RejectionCode::Invalid, message)
                .with_field(format!("task.container.payloads[{n}]"))
        })?;
    }
    Ok(())
}

pub(super) fn newest(payload: &Payload) -> PayloadKey {
    PayloadKey {
        payload: payload.id.clone(),
        number: payload.version,
    }
}

fn new_version(payload: &Payload, content: &PayloadContent) -> PayloadVersion {
    PayloadVersion {
        key: newest(payload),
        meta: Meta::default(),
        content: content.clone(),
        template: payload.spec.template,
        kept: None,
        is_rotation: false,
    }
}
