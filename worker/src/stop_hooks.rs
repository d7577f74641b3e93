//! Runs the `pre_stop` hooks of a node's containers at shutdown, when no worker is running.

use crate::assignment::AssignmentSet;
use crate::disk::Disk;
use crate::hooks::describe_failure;
use crate::name::task_of;
use crate::node_runtime::run_hook;
use shoal_agent_runtime::{ContainerId, Runtime};
use shoal_core::error_chain;
use std::path::Path;

/// The hooks of the tasks that a stopped worker has left.
#[derive(Debug, Default)]
pub struct StopHooks(AssignmentSet);

impl StopHooks {
    /// Reads the worker's state directory, blocking. If that fails, the containers must stop without their hooks.
    pub fn load(dir: &Path) -> Self {
        match dir.join("db").exists().then(|| Disk::open(dir)) {
            Some(Ok((_, stored))) => Self(stored.set),
            Some(Err(error)) => {
                tracing::warn!(error = %error_chain(&error), "cannot read the assignments, so no pre_stop hook runs");
                Self::default()
            }
            None => Self::default(),
        }
    }

    /// Runs a container's hooks in order, until one fails.
    pub async fn run(&self, runtime: &Runtime, container: &ContainerId) {
        let task = task_of(container).and_then(|(task, _)| self.0.tasks.get(&task));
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
