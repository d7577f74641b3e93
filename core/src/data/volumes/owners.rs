//! Determines the stack that a volume belongs to.
//!
//! A name proves nothing: volume `c` of stack `a_b` and volume `b_c` of stack `a` are both `a_b_c`. The first stack that
//! mounts a volume with its prefix is therefore recorded as the owner, and stays the owner after it is removed.

use crate::{
    model::{ContainerSpec, MountSource, Service, UserRights, VolumeDriver, VolumeSlot},
    store::{StoreView, user_scope::stack_name},
};

/// A service's use of a named volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeClaim {
    /// The name, with `*` for the part that a template generates.
    pub(crate) pattern: String,
    /// The service's stack; empty if it has none.
    pub(crate) stack: String,
    /// Whether the mount names a driver or options. A mount of the same name without them gets the same files.
    pub(crate) has_options: bool,
}

impl VolumeClaim {
    pub(crate) fn all(view: &StoreView, service: &Service, container: &ContainerSpec) -> Vec<Self> {
        let stack = stack_name(view, service.stack.as_ref());
        let claims = container.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Volume {
                name: Some(name),
                driver,
                ..
            } => Some(Self {
                pattern: pattern(name, &service.spec.name),
                stack: stack.to_owned(),
                has_options: has_options(driver),
            }),
            _ => None,
        });
        claims.collect()
    }

    pub(crate) fn of_service(view: &StoreView, service: &Service) -> Vec<Self> {
        Self::all(view, service, &service.spec.task.container)
    }

    pub(crate) fn has_stack_prefix(&self) -> bool {
        has_prefix(&self.pattern, &self.stack)
    }

    /// Returns whether the volume belongs to the user's stacks or does not exist. `existing` has the claims of all
    /// services in `view`.
    pub(crate) fn is_available(&self, view: &StoreView, existing: &[Self], rights: &UserRights) -> bool {
        // Such a name could stand for the anonymous volume of another stack's service.
        if VolumeSlot::may_match(&self.pattern) {
            return false;
        }
        let mounts = Vec::from_iter(
            existing
                .iter()
                .filter(|other| overlap(&other.pattern, &self.pattern)),
        );
        let records = Vec::from_iter(
            view.cluster_volumes()
                .filter(|record| overlap(&record.name, &self.pattern)),
        );
        let mut owners = records.iter().filter_map(|record| record.owner.as_ref());
        if mounts.iter().any(|mount| mount.has_options) || owners.any(|owner| !rights.has_stack(owner)) {
            return false;
        }
        let is_owned = |name: &str| {
            let mut owned = records.iter().filter(|record| record.owner.is_some());
            owned.any(|record| record.name == name || (!name.contains('*') && overlap(&record.name, name)))
        };
        let reported = view
            .nodes()
            .filter_map(|node| node.description.as_ref())
            .flat_map(|node| &node.volumes);
        let mut known = reported
            .filter(|name| overlap(name, &self.pattern))
            .chain(mounts.iter().map(|mount| &mount.pattern))
            .chain(records.iter().map(|record| &record.name));
        is_owned(&self.pattern)
            || (self.has_stack_prefix() && (mounts.contains(&self) || known.all(|name| is_owned(name))))
    }
}

pub(crate) fn has_options(driver: &VolumeDriver) -> bool {
    !matches!(driver.name.as_str(), "" | "local") || !driver.options.is_empty()
}

/// Returns whether `name` starts with `<stack>_`.
pub(crate) fn has_prefix(name: &str, stack: &str) -> bool {
    !stack.is_empty() && name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'))
}

/// Returns whether some name matches both patterns.
pub(crate) fn overlap(one: &str, other: &str) -> bool {
    match (one.split_once('*'), other.split_once('*')) {
        (None, None) => one == other,
        (Some((start, end)), None) => other.starts_with(start) && other.ends_with(end),
        (None, Some(_)) => overlap(other, one),
        (Some((a, y)), Some((b, z))) => {
            (a.starts_with(b) || b.starts_with(a)) && (y.ends_with(z) || z.ends_with(y))
        }
    }
}

pub(crate) fn pattern(name: &str, service: &str) -> String {
    let name = name
        .replace(char::is_whitespace, "")
        .replace("{{.Task.Name}}", "{{.Service.Name}}.{{}}");
    let name = match name.strip_prefix("{{.Service.Name}}") {
        Some(rest) => format!("{service}{rest}"),
        None => name,
    };
    match (name.split_once("{{"), name.rsplit_once("}}")) {
        (Some((start, _)), Some((_, end))) => format!("{start}*{end}"),
        _ => name,
    }
}
