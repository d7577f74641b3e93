//! Validates changes to a volume's driver options and backup stores before any task is stopped for them.
//!
//! A node applies changed options when it creates the next container. It cannot apply the removal of all
//! options, because a mount without options also means "use the volume as it is". Adding options to a plain
//! volume would hide its files.

use super::transaction::PlanResult;
use crate::{
    data::volumes::backups,
    model::{ContainerSpec, MountSource, Service, StackSpec},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};
use std::collections::BTreeSet;

/// Rejects two changes: adding driver options to a plain volume that exists on a node's disk, and removing
/// all driver options from a volume of a stack's service.
pub(super) fn check_options(view: &StoreView, service: &Service, new: &ContainerSpec) -> PlanResult<()> {
    let had = volume_names(&service.spec.task.container, true);
    let has = volume_names(new, true);
    let is_on_disk = |name: &String| {
        let mut descriptions = view.nodes().filter_map(|node| node.description.as_ref());
        descriptions.any(|described| described.volumes.contains(name))
    };
    let had_none = volume_names(&service.spec.task.container, false);
    let added = has
        .intersection(&had_none)
        .find(|name| !had.contains(*name) && is_on_disk(name));
    let has_none = volume_names(new, false);
    let removed = had
        .intersection(&has_none)
        .find(|name| !has.contains(*name) && service.stack.is_some());
    let (name, reason) = match (added, removed) {
        (Some(name), _) => (
            name,
            "is on a node's disk, and driver options would hide its files",
        ),
        (_, Some(name)) => (
            name,
            "was created with driver options, which cannot be removed from it",
        ),
        (None, None) => return Ok(()),
    };
    let hint = format!(
        "give the volume another name, or remove the service and run `shoal volume --node NODE rm {name}` for each node that has it"
    );
    Err(
        Rejection::new(RejectionCode::InUse, format!("volume {name:?} {reason}"))
            .with_field("task.container.mounts")
            .with_hint(hint),
    )
}

/// Rejects a stack whose backup policies name a store that does not exist.
pub(super) fn check_backup_stores(view: &StoreView, spec: &StackSpec) -> PlanResult<()> {
    backups::stack_policies(spec)
        .try_for_each(|policy| backups::check_store_exists(view, &policy.store).map(drop))
}

fn volume_names(spec: &ContainerSpec, with_options: bool) -> BTreeSet<&String> {
    let names = spec.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Volume { name, driver, .. } if driver.options.is_empty() != with_options => {
            name.as_ref()
        }
        MountSource::Volume { .. }
        | MountSource::Bind { .. }
        | MountSource::Tmpfs { .. }
        | MountSource::Image { .. } => None,
    });
    names.collect()
}
