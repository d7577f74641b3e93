//! The rule for tasks that write to the same data: they overlap only if the deployed specs allow it.
//!
//! The managers derive each task's [`WriterLimits`] from its service. The worker applies [`Writer::conflicts_with`] to the
//! containers that really run on its node, before it starts another one.

use crate::{
    model::{
        ContainerSpec, DesiredState, Mode, Mount, MountSource, Service, ServiceId, Slot, Task, TaskId,
        TaskState, UpdateOrder, VolumeDriver,
    },
    plan::updater,
    store::StoreView,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The overlaps that the deployed specs forbid for a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriterLimits {
    /// The targets of the task's writable mounts whose data its service no longer declares.
    pub undeclared: BTreeSet<String>,
    /// Whether the service runs at most one task at a time.
    pub is_single: bool,
    /// Whether a slot's task stops before its replacement starts.
    pub stops_first: bool,
}

/// A task with writable data, as its node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    pub service: ServiceId,
    pub slot: Slot,
    /// Whether a user started the task by hand, as a standalone container or with `service run`.
    pub is_manual: bool,
    pub is_stopping: bool,
    pub limits: WriterLimits,
}

impl Writer {
    /// Returns whether the two tasks must not run together, given that their mounts at these targets have the same data.
    pub fn conflicts_with(&self, target: &str, other: &Self, other_target: &str) -> bool {
        self.may_conflict_with(other)
            && (self.service == other.service
                || self.limits.undeclared.contains(target)
                || other.limits.undeclared.contains(other_target))
    }

    /// Returns whether both are tasks of the same replica.
    pub fn has_slot_of(&self, other: &Self) -> bool {
        self.service == other.service && self.slot == other.slot
    }

    /// Returns false if the two tasks may run together, whatever they mount.
    pub fn may_conflict_with(&self, other: &Self) -> bool {
        if self.is_manual || other.is_manual {
            false
        } else if self.service != other.service {
            !(self.limits.undeclared.is_empty() && other.limits.undeclared.is_empty())
        } else if self.slot == other.slot {
            self.limits.stops_first || other.is_stopping
        } else {
            self.limits.is_single && other.is_stopping
        }
    }
}

impl WriterLimits {
    /// Returns the limits of a task whose service has been removed.
    pub fn without_service(container: &ContainerSpec) -> Self {
        Self {
            undeclared: writable_mounts(container)
                .map(|(_, mount)| mount.target.clone())
                .collect(),
            ..Self::default()
        }
    }

    /// Returns the limits of a task. `service` is the task's service, if it still exists.
    pub(crate) fn of(view: &StoreView, service: Option<&Service>, task: &Task) -> Self {
        let container = view
            .revision(&task.revision_key())
            .map(|revision| &revision.task.container);
        let Some(container) = container.filter(|container| writes(container)) else {
            return Self::default();
        };
        let Some(service) = service.filter(|service| !is_retired(view, service)) else {
            return Self::without_service(container);
        };
        let declared =
            BTreeSet::from_iter(writable_mounts(&service.spec.task.container).map(|(data, _)| data));
        let undeclared = writable_mounts(container).filter(|(data, _)| !declared.contains(data));
        Self {
            undeclared: undeclared.map(|(_, mount)| mount.target.clone()).collect(),
            is_single: is_single(service),
            stops_first: stops_first(service),
        }
    }
}

/// Returns the writable named volumes and bind mounts, each with its volume's name or its path on the node.
pub fn writable_mounts(container: &ContainerSpec) -> impl Iterator<Item = (&str, &Mount)> {
    let writable = container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only && mount.source.tmpfs_options().is_none());
    writable.filter_map(|mount| {
        let data = match &mount.source {
            MountSource::Volume { name, driver, .. } => {
                VolumeDriver::bound_dir(&driver.options).or(name.as_ref())?
            }
            MountSource::Bind { path, .. } => path,
            MountSource::Tmpfs { .. } | MountSource::Image { .. } => return None,
        };
        Some((data.as_str(), mount))
    })
}

/// Returns whether the container can write to data that outlives it.
pub fn writes(container: &ContainerSpec) -> bool {
    writable_mounts(container).next().is_some()
}

/// Returns whether a change of a service can change the limits of its tasks. `sides` is the service before and after.
pub(crate) fn affects_limits(sides: [Option<&Service>; 2]) -> bool {
    let inputs = |service: &Service| {
        let size = (is_single(service), is_scaled_to_zero(service));
        (
            service.revision,
            service.removal.is_some(),
            size,
            stops_first(service),
        )
    };
    sides[0].map(inputs) != sides[1].map(inputs)
}

/// Returns the writer because of which the task's node holds it back.
pub(crate) fn blocker(task: &Task) -> Option<&TaskId> {
    let may_start = task.desired == DesiredState::Running && task.status.state == TaskState::Ready;
    if may_start {
        task.wait.as_ref()?.blocker.as_ref()
    } else {
        None
    }
}

/// Returns whether the task's service has given up data that another task on the node is waiting for. The task must then
/// stop ahead of its update, which may be paused or be waiting for that other task. The same holds if it is the one that
/// waits, as a job's run can: the data never returns.
pub(crate) fn blocks_new_owner(view: &StoreView, task: &Task) -> bool {
    let is_current = |task: &Task| {
        view.service(&task.service)
            .is_none_or(|service| service.revision == task.revision)
    };
    let service = view.service(&task.service).map(AsRef::as_ref);
    if is_current(task) || WriterLimits::of(view, service, task).undeclared.is_empty() {
        return false;
    }
    // Only the node knows which mounts have the same data.
    let mut neighbours = task.node.iter().flat_map(|node| view.tasks_on_node(node));
    let awaits = |task: &Task, other: &Task| blocker(task) == Some(&other.id);
    neighbours.any(|other| {
        other.service != task.service && is_current(other) && (awaits(other, task) || awaits(task, other))
    })
}

pub(crate) fn is_scaled_to_zero(service: &Service) -> bool {
    service.spec.mode.replicas() == Some(0)
}

/// Returns whether the service is being removed, or has no replicas and is no longer in its stack's file.
fn is_retired(view: &StoreView, service: &Service) -> bool {
    let is_dropped = || {
        let stack = service.stack.as_ref().and_then(|id| view.stack(id));
        let listed = stack
            .map(|stack| &stack.spec.services)
            .filter(|listed| !listed.is_empty());
        listed.is_some_and(|listed| listed.values().all(|spec| spec.name != service.spec.name))
    };
    service.removal.is_some() || (is_scaled_to_zero(service) && is_dropped())
}

fn is_single(service: &Service) -> bool {
    match service.spec.mode {
        Mode::Replicated { replicas } => replicas <= 1 && service.spec.routing.canary.is_none(),
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => completions.min(concurrent) <= 1,
        Mode::Global | Mode::GlobalJob => true,
    }
}

fn stops_first(service: &Service) -> bool {
    let of_update = service
        .update
        .iter()
        .map(|update| updater::config(service, update));
    of_update
        .chain([&service.spec.update])
        .all(|config| config.order == UpdateOrder::StopFirst)
}

/// Returns whether the task's replacement is waiting for it to stop, which a `start-first` update would never request. The node
/// holds the replacement back if both would write to the replica's anonymous volume.
pub(crate) fn blocks_replacement(view: &StoreView, task: &Task) -> bool {
    let mut slot = view.tasks_of_slot(&task.service, &task.slot);
    slot.any(|other| other.sequence > task.sequence && blocker(other) == Some(&task.id))
}
