//! Warns of backup policies and hooks that cannot take effect.

use super::{
    DataReview, Survey,
    mounts::{DataMount, external_driver},
    subject,
};
use crate::{
    data::volumes::{anonymous, backups::stack_policies, policy::default_policy, raw_names},
    model::{
        BackupHooks, BackupPolicy, DataName, HostPath, Service, Slot, StackSpec, VolumeDriver, templates,
    },
    review::{Finding, FindingCode, Intent},
    store::StoreView,
};
use std::collections::BTreeSet;

/// Returns a warning if the policy's store accepts no backups.
pub fn of_store(view: &StoreView, policy: &BackupPolicy) -> Option<String> {
    let name = &view
        .backup_store(&policy.store)
        .filter(|store| store.read_only)?
        .name;
    Some(format!(
        "backup store {name} is read-only, so no backup is made to it; name another store"
    ))
}

/// Returns a warning if a volume with this driver cannot be backed up.
pub fn of_driver(name: &str, driver: &VolumeDriver) -> Option<String> {
    external_driver(driver).map(|reason| not_on_disk(name, &reason))
}

/// Returns the warnings for giving a volume a policy of its own. `is_new` is whether the caller creates the volume next.
pub fn of_volume_policy(view: &StoreView, name: &str, policy: &BackupPolicy, is_new: bool) -> Vec<String> {
    let mut warnings = Vec::from_iter(of_store(view, policy));
    if DataName::parse(name).exists(view) {
        return warnings;
    }
    let services = Vec::from_iter(view.services().map(|it| &**it));
    let survey = Survey::default();
    let mounts = DataMount::all(&services, &survey);
    let mut own_mounts = mounts.iter().filter(|it| it.name == name);
    if let Some(reason) = own_mounts.find_map(|it| it.external.as_ref()) {
        warnings.push(not_on_disk(name, reason));
    } else if !is_new {
        warnings.push(format!(
            "no node has a volume named {name} yet on its own disk; the settings apply once one does, but volumes of plugins \
             and mounted file systems are never backed up"
        ));
    }
    warnings
}

/// Returns whether the stack's file asks for backups of the service's data, which would leave out its anonymous volumes.
pub(super) fn misses_anonymous_volumes(review: &DataReview<'_>, service: &Service) -> bool {
    let Some(backups) = review.stack.map(|stack| &stack.spec.backups) else {
        return false;
    };
    let is_data =
        anonymous::are_kept(review.after, service, &Slot::Replica(1)) && anonymous::is_single(service);
    let mut names = raw_names(&service.spec.task.container);
    match &backups.default {
        Some(_) if is_data => false,
        Some(policy) if *policy != default_policy() => true,
        Some(_) | None => names.any(|name| backups.volumes.contains_key(name)),
    }
}

pub(super) fn of_review(review: &DataReview<'_>, survey: &Survey) -> Vec<Finding> {
    let Some(stack) = review.stack.map(|stack| &stack.spec) else {
        return Vec::new();
    };
    let view = review.after;
    let backups = &stack.backups;
    let all = DataMount::all(&review.peers, survey);
    let mut warnings = BTreeSet::new();
    for mount in DataMount::all(&review.services, survey) {
        let default = if mount.mount.read_only {
            None
        } else {
            backups.default.as_ref()
        };
        if let Some(policy) = backups.volumes.get(mount.name).or(default) {
            // No file has asked for the default policy, so no edit could remove a warning about it.
            let code = if *policy == default_policy() {
                FindingCode::Remark
            } else {
                FindingCode::NotBackedUp
            };
            warnings.extend(of_mount(view, &mount, survey, policy).map(|text| code.about(mount.name, text)));
        }
    }
    for service in review
        .services
        .iter()
        .filter(|service| misses_anonymous_volumes(review, service))
    {
        warnings.extend(super::anonymous::paths(service, survey).into_iter().map(|target| {
            let message = format!(
                "{target} of service {} is not backed up: it is an anonymous volume; mount a named volume there, or list the \
                 path in x-shoal.ephemeral",
                service.spec.name
            );
            FindingCode::NotBackedUp.about(&service.spec.name, message)
        }));
    }
    if matches!(review.intent, Intent::Deploy { .. } | Intent::RollBackStack(_)) && !review.lacks_services() {
        let has_anonymous = |service: &&&Service| {
            !super::anonymous::paths(service, survey).is_empty()
                || !anonymous::of_service(view, service).is_empty()
        };
        let with_anonymous = review
            .peers
            .iter()
            .filter(|service| anonymous::is_single(service))
            .filter(has_anonymous);
        let with_anonymous = BTreeSet::from_iter(with_anonymous.map(|service| &service.spec.name));
        let texts = stack_policies(stack)
            .filter_map(|policy| of_store(view, policy))
            .chain(unused_settings(stack, &all, &with_anonymous));
        warnings.extend(texts.map(|text| FindingCode::NotBackedUp.about(&stack.name, text)));
    }
    warnings.into_iter().collect()
}

fn of_mount(
    view: &StoreView,
    mount: &DataMount<'_>,
    survey: &Survey,
    policy: &BackupPolicy,
) -> Option<String> {
    let name = mount.name;
    let subject = subject(mount.name);
    if let Some(reason) = &mount.external {
        return Some(not_on_disk(name, reason));
    }
    if let Some(own) = view
        .cluster_volume(name)
        .and_then(|volume| volume.policy.as_ref())
    {
        return (own != policy).then(|| {
            format!(
                "{subject} has a backup policy of its own, which overrides the stack's; `shoal volume update \
                 --backup-rm {name}` removes it"
            )
        });
    }
    let any_node = view.nodes().next().map(|node| &node.id);
    if templates::volume_name(view, (&mount.service.id, &Slot::Replica(1)), any_node, name).is_none() {
        return Some(format!(
            "{subject} is not backed up: its name changes with every task; use {{{{.Task.Slot}}}} instead"
        ));
    }
    let mut paths = survey.nodes.values().filter_map(|node| node.paths.get(name));
    let is_in_memory = paths.any(|path| path.state == HostPath::Present && path.in_memory);
    is_in_memory.then(|| not_on_disk(name, "it is on a tmpfs"))
}

fn not_on_disk(name: &str, reason: &str) -> String {
    format!(
        "{} is not backed up: {reason}, and backups cover only the nodes' own disks",
        subject(name)
    )
}

/// `with_anonymous` has the services whose anonymous volumes are data.
fn unused_settings(
    stack: &StackSpec,
    mounts: &[DataMount<'_>],
    with_anonymous: &BTreeSet<&String>,
) -> Vec<String> {
    let backups = &stack.backups;
    let is_covered = |it: &&DataMount<'_>| {
        it.external.is_none() && !(DataName::parse(it.name).is_folder() && it.mount.read_only)
    };
    let covered: BTreeSet<&String> = mounts
        .iter()
        .filter(is_covered)
        .map(|it| &it.service.spec.name)
        .chain(with_anonymous.iter().copied())
        .collect();
    let is_requested = backups
        .default
        .as_ref()
        .is_some_and(|policy| *policy != default_policy());
    let default = (is_requested && covered.is_empty()).then(|| {
        format!(
            "the backup policy of stack {} has no effect: no service keeps data in a named volume or a folder on a \
             node's disk",
            stack.name
        )
    });
    let volumes = backups
        .volumes
        .keys()
        .filter(|name| mounts.iter().all(|it| it.name != name.as_str()));
    let volumes = volumes.map(|name| {
        format!(
            "volume {name} is not backed up by this stack: none of its services mounts it; `shoal volume update` gives \
             it a policy of its own"
        )
    });
    let hooks = (backups.hooks.iter())
        .filter(|(_, hooks)| **hooks != BackupHooks::default())
        .map(|(name, _)| format!("{}_{name}", stack.name))
        .filter(|service| {
            !with_anonymous.contains(service)
                && !mounts
                    .iter()
                    .any(|it| it.service.spec.name == *service && it.external.is_none())
        })
        .map(|service| {
            format!(
                "the backup hooks of service {service} never run: it mounts nothing that can be backed up"
            )
        });
    default.into_iter().chain(volumes).chain(hooks).collect()
}
