//! Tracks which containers on this node are paused, so that task runners suspend their health checks.
//!
//! The kernel's freezer state is authoritative, and a new daemon reads it from there. Callers record a pause
//! here before freezing, so that no probe starts in a container that cannot respond. There is at most one
//! entry per container on this node.

use crate::tasks::name::task_of;
use shoal_agent_runtime::ContainerId;
use shoal_core::model::TaskId;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The set of paused containers.
#[derive(Debug, Default)]
pub(crate) struct PausedContainers {
    paused: watch::Sender<BTreeSet<ContainerId>>,
}

impl PausedContainers {
    pub(crate) fn new(paused: impl IntoIterator<Item = ContainerId>) -> Self {
        Self {
            paused: watch::Sender::new(paused.into_iter().collect()),
        }
    }

    pub(crate) fn set(&self, container: &ContainerId, is_paused: bool) {
        self.paused.send_if_modified(|paused| {
            if is_paused {
                paused.insert(container.clone())
            } else {
                paused.remove(container)
            }
        });
    }

    /// Removes the containers of a task that is gone.
    pub(crate) fn forget(&self, task: &TaskId) {
        self.paused.send_if_modified(|paused| {
            paused.retain(|container| task_of(container).is_none_or(|(owner, _)| owner != *task));
            // No watcher waits for this, so do not notify.
            false
        });
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeSet<ContainerId>> {
        self.paused.subscribe()
    }
}
