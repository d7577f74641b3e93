//! The restart policy: decides whether a finished task is replaced, and after what delay.
//!
//! These are pure functions of the task and its policy. The restart history is stored in the task, so a new
//! leader decides the same way. Called by the slot orchestrator.

use crate::model::{RestartCondition, RestartHistory, RestartPolicy, Task, TaskReason, TaskState, Timestamp};
use std::time::Duration;

/// Initial backoff if the policy sets no delay. It doubles with each consecutive restart.
pub const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum backoff: a service that cannot start is retried once a minute indefinitely.
pub const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// A task that ran this long resets the backoff.
pub(crate) const BACKOFF_RESET_AFTER: Duration = MAX_BACKOFF;

/// Maximum number of restart times kept for a policy with a window. It also caps `max_attempts` for such a
/// policy.
const MAX_RECENT_RESTARTS: usize = 64;

/// Whether a finished task is restarted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestartDecision {
    /// The task is not restarted.
    Final,
    Restart {
        not_before: Timestamp,
        restarts: RestartHistory,
    },
}

/// Decides whether to restart a task that exited on its own. Uses the task's end time, so the result never
/// changes.
pub fn decide(policy: &RestartPolicy, task: &Task) -> RestartDecision {
    if is_final(policy, task) {
        return RestartDecision::Final;
    }
    let ended = task.status.at;
    let old = &task.restarts;
    if was_lost(task) {
        return RestartDecision::Restart {
            not_before: ended,
            restarts: old.clone(),
        };
    }
    let was_stable = task
        .status
        .started
        .is_some_and(|started| ended.since(started) >= BACKOFF_RESET_AFTER);
    let streak = if was_stable {
        1
    } else {
        old.streak.saturating_add(1)
    };
    let mut recent = restarts_in_window(policy, old, ended);
    if policy.window.is_some() {
        recent.push(ended);
        recent.drain(..recent.len().saturating_sub(MAX_RECENT_RESTARTS));
    }
    RestartDecision::Restart {
        not_before: ended.after(policy.delay.unwrap_or_else(|| backoff(streak))),
        restarts: RestartHistory {
            count: old.count.saturating_add(1),
            streak,
            recent,
        },
    }
}

/// Returns whether the policy forbids restarting this task. With the condition `none`, that holds even for a
/// task that was stopped or lost.
pub fn is_final(policy: &RestartPolicy, task: &Task) -> bool {
    let done = match policy.condition {
        RestartCondition::None => true,
        RestartCondition::OnFailure => task.status.state == TaskState::Complete,
        RestartCondition::Any => false,
    };
    done || task.status.reason == Some(TaskReason::KilledByUser)
        || (ended_by_itself(task) && !was_lost(task) && exhausted(policy, task))
}

/// Returns when the task ended that this one restarts. The task history may no longer have it.
pub(crate) fn last_exit(policy: &RestartPolicy, task: &Task) -> Option<Timestamp> {
    let delay = policy.delay.unwrap_or_else(|| backoff(task.restarts.streak));
    let waited = task.not_before?.since(Timestamp::ZERO);
    Some(Timestamp::ZERO.after(waited.saturating_sub(delay)))
}

/// Returns whether the task ended without the managers requesting it.
pub fn ended_by_itself(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Complete | TaskState::Failed | TaskState::Rejected
    ) || was_lost(task)
}

/// Returns whether the task ended because its node was restarted. That does not count as a failed attempt.
pub fn was_lost(task: &Task) -> bool {
    let reason = task.status.reason;
    task.status.state.is_terminal()
        && matches!(reason, Some(TaskReason::ContainerLost | TaskReason::NodeShutdown))
}

fn exhausted(policy: &RestartPolicy, task: &Task) -> bool {
    let Some(max) = policy.max_attempts.filter(|max| *max > 0) else {
        return false;
    };
    if policy.window.is_some() {
        let max = usize::try_from(max)
            .unwrap_or(usize::MAX)
            .min(MAX_RECENT_RESTARTS);
        restarts_in_window(policy, &task.restarts, task.status.at).len() >= max
    } else {
        task.restarts.count >= max
    }
}

/// Returns the restart times that are still within the policy's window.
fn restarts_in_window(policy: &RestartPolicy, restarts: &RestartHistory, at: Timestamp) -> Vec<Timestamp> {
    let window = policy.window.unwrap_or(Duration::ZERO);
    restarts
        .recent
        .iter()
        .copied()
        .filter(|restart| window == Duration::ZERO || at.since(*restart) < window)
        .collect()
}

fn backoff(streak: u32) -> Duration {
    let doublings = streak.saturating_sub(1).min(16);
    INITIAL_BACKOFF.saturating_mul(1 << doublings).min(MAX_BACKOFF)
}

#[cfg(test)]
mod tests;
