//! Tests of restart delays, attempt limits and windows. Creating the next task is covered by the scenario
//! scripts.

use super::*;
use crate::model::{DesiredState, IdGen, Meta, ServiceId, Slot, TaskId, TaskStatus, WallTime};

fn ended(state: TaskState, started: u64, at: u64, restarts: RestartHistory) -> Task {
    let mut ids = IdGen::from_number(1);
    let seconds = |s: u64| Timestamp(s * 1_000_000_000);
    Task {
        id: TaskId::mint(&mut ids),
        meta: Meta::default(),
        service: ServiceId::mint(&mut ids),
        revision: 1,
        slot: Slot::Replica(1),
        node: None,
        attachments: Vec::new(),
        generic: Default::default(),
        desired: DesiredState::Running,
        status: TaskStatus {
            state,
            attempt: 0,
            message: String::new(),
            error: None,
            exit_code: None,
            container: None,
            pid: None,
            at: seconds(at),
            wall: WallTime(0),
            started: Some(seconds(started)),
            reason: None,
            oom_kills: 0,
            has_anonymous_volumes: false,
            listening: Default::default(),
        },
        not_before: None,
        network_container: None,
        sequence: 1,
        restarts,
        wait: None,
        stop: Default::default(),
        run: 0,
        dismissed: false,
        is_provisional: false,
    }
}

/// Fails a task up to `times` times, each after `runs` seconds, and returns the delays until the policy gives
/// up.
fn delays(policy: &RestartPolicy, runs: u64, times: usize) -> Vec<u64> {
    let mut now = 0;
    let mut restarts = RestartHistory::default();
    let mut delays = Vec::new();
    for _ in 0..times {
        let end = now + runs;
        let RestartDecision::Restart {
            not_before,
            restarts: next,
        } = decide(policy, &ended(TaskState::Failed, now, end, restarts.clone()))
        else {
            break;
        };
        delays.push(not_before.0 / 1_000_000_000 - end);
        (now, restarts) = (not_before.0 / 1_000_000_000, next);
    }
    delays
}

#[test]
fn backoff_doubles_to_cap_unless_delay_is_set() {
    let policy = RestartPolicy::default();
    assert_eq!(delays(&policy, 1, 9), [1, 2, 4, 8, 16, 32, 60, 60, 60]);
    assert_eq!(delays(&policy, 60, 3), [1, 1, 1], "a long run resets the backoff");
    let fixed = RestartPolicy {
        delay: Some(Duration::from_secs(5)),
        ..policy
    };
    assert_eq!(delays(&fixed, 1, 3), [5, 5, 5]);
}

#[test]
fn max_attempts_counts_within_window() {
    let policy = RestartPolicy {
        delay: Some(Duration::from_secs(1)),
        max_attempts: Some(3),
        ..RestartPolicy::default()
    };
    assert_eq!(delays(&policy, 1, 100).len(), 3);
    let window = RestartPolicy {
        window: Some(Duration::from_secs(10)),
        ..policy
    };
    assert_eq!(delays(&window, 1, 100).len(), 3, "four exits within ten seconds");
    assert_eq!(delays(&window, 4, 100).len(), 100, "never three within ten");
    let none = RestartPolicy {
        max_attempts: Some(0),
        ..policy
    };
    assert_eq!(delays(&none, 1, 100).len(), 100, "0 means unlimited, as in Swarm");
}

#[test]
fn condition_selects_states_to_restart() {
    for (condition, state, follows) in [
        (RestartCondition::Any, TaskState::Complete, true),
        (RestartCondition::Any, TaskState::Rejected, true),
        (RestartCondition::OnFailure, TaskState::Complete, false),
        (RestartCondition::OnFailure, TaskState::Failed, true),
        (RestartCondition::OnFailure, TaskState::Rejected, true),
        (RestartCondition::None, TaskState::Failed, false),
    ] {
        let policy = RestartPolicy {
            condition,
            ..RestartPolicy::default()
        };
        let decision = decide(&policy, &ended(state, 0, 1, RestartHistory::default()));
        assert_eq!(
            decision != RestartDecision::Final,
            follows,
            "{condition:?} {state:?}"
        );
    }
}
