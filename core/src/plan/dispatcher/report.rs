//! Applies workers' task status reports to the store.
//!
//! Called by the planner on the leader. Reports are ordered by (attempt, state), so a late or duplicate
//! report, or one from a node that no longer owns the task, changes nothing.

use crate::{
    model::{NodeId, Task, TaskId, TaskState, TaskStatus, Timestamp, Wait},
    plan::waiting,
    store::StoreView,
};

/// Maximum length of a reported string, in characters. Every manager replicates these strings and keeps them
/// in memory; the full text is in the task's log.
const MAX_TEXT_CHARS: usize = 1024;

/// Maximum number of ports for which a task's status shows whether it listens. A range of published ports can have thousands.
pub const MAX_PORTS: usize = 64;

/// The latest status of a task, as reported by its worker. `status.at` and `status.started` are ignored:
/// managers set them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskReport {
    pub task: TaskId,
    pub status: TaskStatus,
    /// What the task is waiting for on the node. `since` is ignored.
    pub wait: Option<Wait>,
}

impl TaskReport {
    /// Truncates all strings and lists. Call it before queueing a report, because the sending node is untrusted.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        truncate(&mut self.status.message);
        self.status.error.iter_mut().for_each(truncate);
        self.status.container.iter_mut().for_each(truncate);
        while self.status.listening.len() > MAX_PORTS {
            self.status.listening.pop_last();
        }
        self.wait.iter_mut().for_each(|wait| truncate(&mut wait.detail));
        self
    }
}

/// The reason why a report was ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum IgnoreReason {
    #[error("no such task")]
    UnknownTask,
    #[error("the task is assigned to another node")]
    OtherNode,
    #[error("a worker may not report this state")]
    ManagerOnlyState,
    #[error("the task has ended")]
    Ended,
    #[error("the report is older than the stored state")]
    Outdated,
    #[error("the report changes nothing")]
    Unchanged,
}

/// Returns the task updated by the report.
pub fn apply(
    view: &StoreView,
    node: &NodeId,
    report: &TaskReport,
    now: Timestamp,
) -> Result<Task, IgnoreReason> {
    let task = view.task(&report.task).ok_or(IgnoreReason::UnknownTask)?;
    if task.node.as_ref() != Some(node) {
        return Err(IgnoreReason::OtherNode);
    }
    let state = report.status.state;
    if state < TaskState::Accepted || matches!(state, TaskState::Remove | TaskState::Orphaned) {
        return Err(IgnoreReason::ManagerOnlyState);
    }
    let old = &task.status;
    if old.state.is_terminal() {
        return Err(IgnoreReason::Ended);
    }
    if (report.status.attempt, state) < (old.attempt, old.state) {
        return Err(IgnoreReason::Outdated);
    }
    let report = report.clone().truncated();
    let mut new = Task::clone(task);
    new.status = merge_status(old, report.status, now);
    new.wait = waiting::after_report(&new, report.wait.as_ref(), now);
    if new == **task {
        return Err(IgnoreReason::Unchanged);
    }
    Ok(new)
}

fn merge_status(old: &TaskStatus, reported: TaskStatus, now: Timestamp) -> TaskStatus {
    let advanced = (reported.attempt, reported.state) != (old.attempt, old.state);
    let is_new_attempt = reported.attempt > old.attempt;
    let started = if is_new_attempt { None } else { old.started };
    TaskStatus {
        at: if advanced { now } else { old.at },
        wall: if advanced { reported.wall } else { old.wall },
        started: if reported.state == TaskState::Running {
            started.or(Some(now))
        } else {
            started
        },
        // A daemon that has restarted reports 0 until it has read the count again.
        oom_kills: reported
            .oom_kills
            .max(if is_new_attempt { 0 } else { old.oom_kills }),
        ..reported
    }
}

fn truncate(text: &mut String) {
    if let Some((end, _)) = text.char_indices().nth(MAX_TEXT_CHARS) {
        text.truncate(end);
        text.push('…');
        text.shrink_to_fit();
    }
}
