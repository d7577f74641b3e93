//! Checks a change of a volume's options in a stack.
//!
//! Nodes apply changed options when they create the next container. They cannot apply removed ones, because a mount without
//! options also means "use the volume as it is".

use super::transaction::Planned;
use crate::{
    model::{ContainerSpec, MountSource},
    refusal::{Refusal, RefusalCode},
};
use std::collections::BTreeSet;

/// Refuses a spec that drops all options of a volume which the running service mounts with options.
pub(super) fn check_options(old: &ContainerSpec, new: &ContainerSpec) -> Planned<()> {
    let (had, has) = (named(old, true), named(new, true));
    let without = named(new, false);
    let Some(name) = had.intersection(&without).find(|name| !has.contains(*name)) else {
        return Ok(());
    };
    let message = format!("volume {name:?} was created with driver options, which cannot be removed from it");
    let hint = format!(
        "give the volume another name, or remove the stack and run `shoal volume --node NODE rm {name}` for each node that has it"
    );
    Err(Refusal::new(RefusalCode::InUse, message)
        .with_field("task.container.mounts")
        .with_hint(hint))
}

fn named(spec: &ContainerSpec, with_options: bool) -> BTreeSet<&String> {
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
