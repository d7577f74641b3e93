//! Cleans up after tasks, including after a crash in the middle of a cleanup.
//!
//! Such a crash can leave a report for an unassigned task, an untracked log, or a container without a task.

use super::Supervisor;
use crate::clock;
use crate::crash;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::name::{container_in, task_of};
use crate::tasks::runtime::TaskRuntime;
use shoal_agent_runtime::ContainerId;
use shoal_core::error_chain;
use shoal_core::model::{ContainerIdFormat, TaskId, WallTime};
use std::collections::BTreeSet;
use std::sync::Arc;

impl<R: TaskRuntime> Supervisor<R> {
    /// Forgets tasks that are gone: removes their reports and starts their logs' retention period. The writes
    /// are concurrent, so that they share a sync.
    pub(super) async fn retire(&mut self, ids: &[TaskId]) {
        let shared = &self.shared;
        let now = clock::wall();
        let writes = ids.iter().map(|id| async move {
            let containers = match shared.board.get(id) {
                Some(posted) => (0..=posted.report.attempt)
                    .filter_map(|attempt| posted.task.container(attempt))
                    .collect(),
                None => possible_containers(id, 0),
            };
            if let Err(error) = shared.disk.retire(id, &containers, now).await {
                tracing::warn!(task = %id, error = %error_chain(&error), "cannot record a task's removal");
            }
            containers
        });
        let stored = futures::future::join_all(writes).await;
        for (id, containers) in ids.iter().zip(stored) {
            crash::reached("worker.forget.2-on-disk");
            self.forget(id, containers, now);
        }
    }

    fn forget(&mut self, id: &TaskId, containers: Vec<ContainerId>, now: WallTime) {
        let layer = self.shared.board.get(id).and_then(|posted| posted.task.layer());
        self.shared.board.forget(id);
        for container in containers {
            self.shared.board.events().destroyed(&container);
            self.logs.insert(container, now);
        }
        self.shared.network.forget(id);
        self.shared.clients.forget(id);
        self.shared.pauses.forget(id);
        self.entries.remove(id);
        crash::reached("worker.forget.3-off-the-board");
        if let Some(layer) = layer
            && !self.layers_in_use().contains(&layer)
        {
            self.shared.board.events().destroyed(&layer);
            self.remove_layers(vec![layer]);
        }
    }

    /// Gives the anonymous volumes of these tasks' containers to their replicas, which keep them since an upgrade was finalised.
    pub(super) async fn adopt_volumes(&self, ids: &[TaskId]) {
        let tasks = ids.iter().filter_map(|id| self.set.tasks.get(id));
        let tasks = Vec::from_iter(tasks.filter(|task| task.keeps_anonymous_volumes));
        for task in &tasks {
            if let Some(posted) = self.shared.board.get(&task.id) {
                self.shared.runtime.adopt_volumes(&posted.container, task).await;
            }
        }
        if !tasks.is_empty() {
            self.shared.runtime.confirm_adoption();
        }
    }

    /// Removes the writable layers of standalone containers that were removed while this node or its daemon
    /// was down. Call this only with the full assignment set, which includes a task for every standalone
    /// container that still exists.
    pub(super) async fn remove_orphan_layers(&self) {
        let used = self.layers_in_use();
        let mut orphans = self.shared.runtime.layers().await;
        orphans.retain(|layer| !used.contains(layer));
        if !orphans.is_empty() {
            self.remove_layers(orphans);
        }
    }

    fn layers_in_use(&self) -> BTreeSet<ContainerId> {
        let assigned = self.set.tasks.values().filter_map(AssignedTask::layer);
        let running = self.entries.keys().filter_map(|id| self.shared.board.get(id));
        assigned
            .chain(running.filter_map(|posted| posted.task.layer()))
            .collect()
    }

    fn remove_layers(&self, layers: Vec<ContainerId>) {
        if self.keeps_layers {
            return;
        }
        let runtime = Arc::clone(&self.shared.runtime);
        tokio::spawn(async move {
            for layer in layers {
                tracing::debug!(%layer, "removing the files of a removed container");
                runtime.remove_layer(&layer).await;
            }
        });
    }

    /// Cleans up after tasks that have a stored report but no assignment, because the daemon stopped right
    /// after they were unassigned. An assignment is always stored before its first report, so these cannot be
    /// new tasks.
    pub(super) async fn retire_unassigned(&mut self) {
        let assigned = &self.set.tasks;
        let unassigned = self.reports.iter().filter(|(id, _)| !assigned.contains_key(*id));
        let unassigned: Vec<_> = unassigned
            .map(|(id, report)| (id.clone(), report.attempt))
            .collect();
        for (id, attempt) in unassigned {
            tracing::debug!(task = %id, "forgetting a task that is not assigned any more");
            self.reports.remove(&id);
            let containers = possible_containers(&id, attempt);
            let now = clock::wall();
            if let Err(error) = self.shared.disk.retire(&id, &containers, now).await {
                tracing::warn!(task = %id, error = %error_chain(&error), "cannot record a task's removal");
            }
            for container in &containers {
                // Existing containers are removed once the full assignment set is known.
                if !self.containers_at_start.contains_key(container) {
                    self.remove(container.clone());
                }
            }
            self.logs
                .extend(containers.into_iter().map(|container| (container, now)));
        }
    }

    /// Starts the retention period of untracked logs that belong to no task. Call this only with the full
    /// assignment set.
    pub(super) async fn retire_orphan_logs(&mut self) {
        let logged = self.shared.runtime.logged().await;
        let orphans: Vec<ContainerId> = logged
            .into_iter()
            .filter(|container| !self.logs.contains_key(container) && !self.is_known(container))
            .collect();
        if orphans.is_empty() {
            return;
        }
        let now = clock::wall();
        if let Err(error) = self.shared.disk.retire_logs(&orphans, now).await {
            tracing::warn!(error = %error_chain(&error), "cannot record orphaned logs");
        }
        self.logs
            .extend(orphans.into_iter().map(|container| (container, now)));
    }

    fn is_known(&self, container: &ContainerId) -> bool {
        task_of(container)
            .is_some_and(|(task, _)| self.set.tasks.contains_key(&task) || self.entries.contains_key(&task))
    }

    pub(super) fn remove_orphan(&self, container: ContainerId) {
        tracing::info!(%container, "removing an orphaned container");
        self.remove(container);
    }

    /// Removes a container in the background, and its anonymous volumes even if the container does not exist.
    fn remove(&self, container: ContainerId) {
        let runtime = Arc::clone(&self.shared.runtime);
        tokio::spawn(async move {
            if let Err(failure) = runtime.remove(&container, None).await {
                tracing::warn!(%container, reason = failure.message, "cannot remove an orphaned container");
            }
        });
    }
}

/// Returns the containers that a task may have had. Its assignment is gone, so the id format is unknown.
fn possible_containers(task: &TaskId, attempt: u32) -> Vec<ContainerId> {
    let formats = [ContainerIdFormat::Current, ContainerIdFormat::Legacy];
    (0..=attempt)
        .flat_map(|attempt| formats.map(|format| container_in(format, task, attempt)))
        .flatten()
        .collect()
}
