//! Admits a container to its writable data, unless an undeclared writer of that data still runs on this node.
//!
//! This is the only place that enforces the rule of `shoal_core::data::volumes::writers`. It relies on the containers that exist
//! and on the stored assignments, so it also holds after a restart of the daemon and without a manager.

use crate::tasks::assignment::{AssignedTask, AssignmentSet};
use crate::tasks::name::task_of;
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::Failure;
use shoal_agent_runtime::{ContainerId, WritableMount};
use shoal_core::data::volumes::{self, writers::Writer};
use shoal_core::model::{DesiredState, TaskId, VolumeSlot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Decides whether containers may start. All task runners share it.
#[derive(Debug, Default)]
pub(crate) struct WriterGate(Mutex<GateState>);

/// The reason why a container must not start yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterObstacle {
    pub message: String,
    /// The task that writes to the same data, if it is known.
    pub blocker: Option<TaskId>,
}

#[derive(Debug, Default)]
struct GateState {
    tasks: BTreeMap<TaskId, Arc<NamedWriter>>,
    /// The containers that are admitted or being checked, with the order of their requests. Such a container counts as
    /// running for later requests, so two that conflict cannot start at the same moment.
    claims: BTreeMap<ContainerId, u64>,
    requests: u64,
}

#[derive(Debug)]
struct NamedWriter {
    id: TaskId,
    name: String,
    writer: Writer,
}

/// A container that blocks a start if it writes to the same data.
struct Rival {
    container: ContainerId,
    /// `None` if the container's task is not assigned to this node, or has a later container.
    task: Option<Arc<NamedWriter>>,
    has_earlier_claim: bool,
}

impl WriterGate {
    /// Copies these tasks from the assignments, and forgets those that are no longer assigned.
    pub(crate) fn update<'a>(&self, set: &AssignmentSet, changed: impl IntoIterator<Item = &'a TaskId>) {
        let tasks = &mut self.state().tasks;
        for id in changed {
            match set.tasks.get(id) {
                Some(task) => tasks.insert(id.clone(), Arc::new(NamedWriter::of(task))),
                None => tasks.remove(id),
            };
        }
    }

    /// Admits a created container, or returns why it must wait.
    pub(crate) async fn admit(
        &self,
        runtime: &impl TaskRuntime,
        task: &AssignedTask,
        container: &ContainerId,
    ) -> Result<(), WriterObstacle> {
        let obstacle = match self.find_blocker(runtime, task, container).await {
            Ok(None) => return Ok(()),
            Ok(Some(blocker)) => blocker,
            Err(failure) => WriterObstacle {
                message: format!("cannot check for other writers of its data: {}", failure.message),
                blocker: None,
            },
        };
        self.state().claims.remove(container);
        Err(obstacle)
    }

    async fn find_blocker(
        &self,
        runtime: &impl TaskRuntime,
        task: &AssignedTask,
        container: &ContainerId,
    ) -> Result<Option<WriterObstacle>, Failure> {
        let request = self.state().claim(container);
        let existing = runtime.container_ids().await?;
        // The runner's copy of the task lacks later changes of its service.
        let candidate = self.state().tasks.get(&task.id).cloned();
        let candidate = candidate.unwrap_or_else(|| Arc::new(NamedWriter::of(task)));
        let rivals = self
            .state()
            .rivals(&task.id, &candidate.writer, request, existing);
        if rivals.is_empty() || candidate.writer.is_manual {
            return Ok(None);
        }
        let wanted = runtime.writes(container).await?.mounts;
        for rival in rivals {
            let writes = runtime.writes(&rival.container).await?;
            if !writes.has_started && !rival.has_earlier_claim {
                continue;
            }
            for mount in &wanted {
                let conflicts = |other: &WritableMount| rival.conflicts(other, &candidate.writer, mount);
                if writes.mounts.iter().any(conflicts) && holds_data(mount).await {
                    return Ok(Some(rival.describe(mount)));
                }
            }
        }
        Ok(None)
    }

    fn state(&self) -> MutexGuard<'_, GateState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GateState {
    fn claim(&mut self, container: &ContainerId) -> u64 {
        self.requests += 1;
        self.claims.insert(container.clone(), self.requests);
        self.requests
    }

    /// Returns the containers that may conflict with a request, and drops the claims of those that no longer exist.
    fn rivals(
        &mut self,
        id: &TaskId,
        candidate: &Writer,
        request: u64,
        existing: BTreeSet<ContainerId>,
    ) -> Vec<Rival> {
        self.claims
            .retain(|container, claim| *claim >= request || existing.contains(container));
        let rivals = existing.into_iter().filter_map(|container| {
            let claim = self.claims.get(&container).copied();
            let task = match task_of(&container) {
                Some((other, _)) if other != *id => self.tasks.get(&other),
                _ => None,
            };
            let may_conflict = task.is_none_or(|task| {
                candidate.may_conflict_with(&task.writer) || candidate.has_slot_of(&task.writer)
            });
            (may_conflict && claim != Some(request)).then(|| Rival {
                container,
                task: task.cloned(),
                has_earlier_claim: claim.is_some_and(|claim| claim < request),
            })
        });
        rivals.collect()
    }
}

impl NamedWriter {
    fn of(task: &AssignedTask) -> Self {
        Self {
            id: task.id.clone(),
            // A manager of the previous release looks for the whole id in the message.
            name: format!("task {} ({})", task.name(), task.id),
            writer: Writer {
                service: task.service.clone(),
                slot: task.slot.clone(),
                is_manual: task.own || task.service_lifecycle.run_of.is_some(),
                is_stopping: task.desired >= DesiredState::Shutdown,
                limits: task.writer_limits.clone(),
            },
        }
    }
}

impl Rival {
    fn conflicts(&self, mount: &WritableMount, candidate: &Writer, wanted: &WritableMount) -> bool {
        let target = mount.target.to_string_lossy();
        let wanted_target = wanted.target.to_string_lossy();
        let is_anonymous = VolumeSlot::of_volume(&wanted.source.to_string_lossy()).is_some();
        mount.overlaps(wanted)
            && self.task.as_ref().is_none_or(|task| {
                // No spec declares that two tasks share a replica's anonymous volume.
                (is_anonymous && candidate.has_slot_of(&task.writer))
                    || candidate.conflicts_with(&wanted_target, &task.writer, &target)
            })
    }

    fn describe(&self, mount: &WritableMount) -> WriterObstacle {
        let name = match &self.task {
            Some(task) => task.name.clone(),
            None => format!("container {:.12}", self.container.as_str()),
        };
        let source = mount.source.to_string_lossy();
        WriterObstacle {
            message: format!("{name} still writes to {} {source}", volumes::noun(&source)),
            blocker: self.task.as_ref().map(|task| task.id.clone()),
        }
    }
}

/// Returns false for a bound socket, pipe or device.
async fn holds_data(mount: &WritableMount) -> bool {
    let is_special = |file: std::fs::Metadata| !file.is_dir() && !file.is_file();
    mount.source.is_relative() || !tokio::fs::metadata(&mount.source).await.is_ok_and(is_special)
}
