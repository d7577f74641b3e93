//! Tracks which tasks have an attached client, for tasks that must not start before one attaches.
//!
//! Attach streams add entries, task runners watch them, and the supervisor removes them. There is at most one
//! entry per task on this node.

use shoal_core::model::TaskId;
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The set of tasks that a client has attached to.
#[derive(Debug, Default)]
pub(crate) struct AttachedClients {
    attached: watch::Sender<BTreeSet<TaskId>>,
}

impl AttachedClients {
    /// Records that a client is attached to the task's stdio, so the task can start without losing output.
    pub(crate) fn mark_attached(&self, task: &TaskId) {
        self.attached
            .send_if_modified(|attached| attached.insert(task.clone()));
    }

    pub(crate) fn forget(&self, task: &TaskId) {
        // No watcher waits for a removal, so do not notify.
        self.attached.send_if_modified(|attached| {
            attached.remove(task);
            false
        });
    }

    pub(crate) fn watch(&self) -> watch::Receiver<BTreeSet<TaskId>> {
        self.attached.subscribe()
    }
}
