//! Computes a task's `Wait`: the reason why the task is not making progress, and since when.
//!
//! All code that writes a task uses this module, so a waiting task always has a reason code and a start time,
//! and any other task has none. The scheduler chooses its own codes.

use crate::model::{DesiredState, Task, TaskState, Timestamp, Wait, WaitCause, WaitCode};

/// Creates a wait. It keeps the start time of the task's current wait if the code is the same.
pub fn wait(task: &Task, code: WaitCode, detail: impl Into<String>, now: Timestamp) -> Wait {
    let since = task
        .wait
        .as_ref()
        .filter(|old| old.code == code)
        .map_or(now, |old| old.since);
    Wait {
        code,
        since,
        detail: detail.into(),
        cause: None,
        blocker: None,
    }
}

/// Creates the wait of a task whose node cannot report its end.
pub(crate) fn for_lost_node(task: &Task, code: WaitCode, detail: &str, now: Timestamp) -> Wait {
    Wait {
        cause: Some(WaitCause::NodeLost),
        ..wait(task, code, detail, now)
    }
}

/// Returns why a task is waiting after a worker's report: the reason in the report, or else the one that the
/// task's state implies.
pub fn after_report(task: &Task, reported: Option<&Wait>, now: Timestamp) -> Option<Wait> {
    if task.status.state.is_terminal() {
        return None;
    }
    if task.is_disconnected() {
        return task.wait.clone();
    }
    if task.desired >= DesiredState::Shutdown {
        let current = task.wait.clone().filter(|wait| wait.code == WaitCode::Stopping);
        return current.or_else(|| Some(wait(task, WaitCode::Stopping, "", now)));
    }
    if let Some(reported) = reported {
        return Some(Wait {
            blocker: reported.blocker.clone(),
            ..wait(task, reported.code, reported.detail.clone(), now)
        });
    }
    match task.status.state {
        TaskState::New | TaskState::Pending => task.wait.clone(),
        TaskState::Assigned => Some(wait(task, WaitCode::NodeNotTaken, "", now)),
        TaskState::Ready if task.desired == DesiredState::Ready => held(task, now),
        TaskState::Starting if task.status.pid.is_some() => Some(wait(task, WaitCode::Unhealthy, "", now)),
        // The worker is making progress. It reports any wait itself, such as an image pull.
        TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting
        | TaskState::Running
        | TaskState::Complete
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Remove
        | TaskState::Orphaned => None,
    }
}

/// Returns why a ready task is not started: its restart delay, or else that the slot's old task is still
/// stopping. A wait for dependencies is left unchanged, since the slot orchestrator sets and clears it.
fn held(task: &Task, now: Timestamp) -> Option<Wait> {
    let current = task.wait.as_ref();
    if let Some(dependency) = current.filter(|wait| wait.code == WaitCode::Dependency) {
        return Some(dependency.clone());
    }
    let code = match task.not_before {
        Some(not_before) if not_before > now => WaitCode::RestartDelay,
        _ => WaitCode::OldTaskStopping,
    };
    Some(wait(task, code, "", now))
}
