//! Runs the `pre_stop` hooks of a node's containers at shutdown, when no worker is running, and records their exits.

use crate::tasks::commands::run_hook;
use crate::tasks::disk::{Disk, StoredState};
use crate::tasks::hooks::describe_failure;
use crate::tasks::name::task_of;
use crate::tasks::task::Report;
use shoal_agent_runtime::{ContainerId, Runtime};
use shoal_core::error_chain;
use shoal_core::model::{RestartCondition, TaskReason, TaskState, reason_texts::STOPPED_WITH_NODE};
use std::path::Path;

/// The hooks of the tasks that a stopped worker has left.
#[derive(Debug, Default)]
pub struct StopHooks {
    stored: StoredState,
    disk: Option<Disk>,
}

impl StopHooks {
    /// Reads the worker's state directory, blocking. If that fails, the containers must stop without their hooks.
    pub fn load(dir: &Path) -> Self {
        match dir.join("db").exists().then(|| Disk::open(dir)) {
            Some(Ok((disk, stored))) => Self {
                stored,
                disk: Some(disk),
            },
            Some(Err(error)) => {
                tracing::warn!(error = %error_chain(&error), "cannot read the assignments, so no pre_stop hook runs");
                Self::default()
            }
            None => Self::default(),
        }
    }

    /// Records that a container has exited on its stop signal, so that the next worker reports no failure. A task that
    /// will not run again has not done its work, so it still fails.
    pub async fn record_exit(&self, container: &ContainerId, code: i32) {
        if let (Some(disk), Some((id, _))) = (&self.disk, task_of(container))
            && let (Some(task), Some(last)) = (self.stored.set.tasks.get(&id), self.stored.reports.get(&id))
            && task.spec.restart.condition != RestartCondition::None
            && last.state == TaskState::Running
        {
            let report = Report {
                message: STOPPED_WITH_NODE.to_owned(),
                reason: Some(TaskReason::NodeShutdown),
                exit_code: Some(code),
                ..last.clone()
            };
            if let Err(error) = disk.put_report(&id, &report).await {
                tracing::warn!(%container, error = %error_chain(&error), "cannot record an orderly stop");
            }
        }
    }

    /// Runs a container's hooks in order, until one fails.
    pub async fn run(&self, runtime: &Runtime, container: &ContainerId) {
        let task = task_of(container).and_then(|(task, _)| self.stored.set.tasks.get(&task));
        let hooks = task.map_or(&[][..], |task| &task.spec.container.pre_stop);
        for (number, hook) in hooks.iter().enumerate() {
            let result = run_hook(runtime, container, hook).await;
            if result.exit_code != Some(0) {
                let reason = describe_failure("pre_stop", (number, hook), &result);
                return tracing::warn!(%container, reason, "a lifecycle hook failed");
            }
        }
    }
}
