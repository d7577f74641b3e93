//! Tests of progress tracking against sequences of watch events.
//!
//! A `World` holds one service and delivers its tasks' states as the watch would.

mod interference;
mod output;

use super::{Outcome, Progress, Status, WatchEvent};
use shoal_core::model::{
    DesiredState, IdGen, Meta, Mode, RestartCondition, RestartHistory, RollbackOrigin, Service,
    ServiceEndpoint, ServiceId, ServiceSpec, Slot, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp,
    UpdateConfig, UpdateState, UpdateStatus, Version, Wait, WaitCause, WaitCode, WallTime,
    reason_texts::NODE_DOWN,
};
use std::{collections::BTreeMap, time::Duration};

/// The end of a snapshot from a manager that does not report the cluster time.
const SNAPSHOT_END: WatchEvent = WatchEvent::SnapshotEnd { now: Timestamp::ZERO };

fn monitored(seconds: u64) -> UpdateConfig {
    UpdateConfig {
        monitor: Duration::from_secs(seconds),
        ..UpdateConfig::default()
    }
}

fn wait(code: WaitCode, detail: &str) -> Option<Wait> {
    Some(Wait {
        code,
        since: Timestamp::ZERO,
        detail: detail.to_owned(),
        cause: None,
        blocker: None,
    })
}

struct World {
    ids: IdGen,
    service: Service,
    progress: Progress,
    clock: Duration,
    writes: u64,
}

impl World {
    fn new(replicas: u32) -> Self {
        let mut ids = IdGen::from_number(1);
        let service = Service {
            pending: None,
            id: ServiceId::mint(&mut ids),
            meta: Meta::default(),
            spec: ServiceSpec {
                name: "web".to_owned(),
                labels: BTreeMap::new(),
                mode: Mode::Replicated { replicas },
                task: TaskSpec::default(),
                ports: Vec::new(),
                update: monitored(1),
                rollback: monitored(1),
                ..ServiceSpec::default()
            },
            revision: 1,
            stack: None,
            endpoint: ServiceEndpoint::default(),
            update: None,
            awaits_dependencies: false,
            payloads: Vec::new(),
            previous_revision: None,
            volume_nodes: Default::default(),
            removal: None,
            previous_spec: None,
            automation: Default::default(),
        };
        let progress = Progress::new(&[service.id.to_string()]);
        let mut world = Self {
            ids,
            service,
            progress,
            clock: Duration::ZERO,
            writes: 0,
        };
        world.send_service();
        world.progress.handle(SNAPSHOT_END, Duration::ZERO);
        world
    }

    fn send_service(&mut self) -> Option<String> {
        self.progress
            .handle(WatchEvent::Service(Box::new(self.service.clone())), self.clock)
    }

    fn task(&mut self, slot: u32) -> Task {
        self.writes += 1;
        Task {
            id: TaskId::mint(&mut self.ids),
            meta: Meta {
                version: Version(self.writes),
                created_at: WallTime(i64::try_from(self.writes).unwrap()),
                updated_at: WallTime(0),
            },
            service: self.service.id.clone(),
            revision: self.service.revision,
            slot: Slot::Replica(slot),
            node: None,
            attachments: Vec::new(),
            generic: BTreeMap::new(),
            desired: DesiredState::Running,
            status: TaskStatus {
                state: TaskState::New,
                attempt: 0,
                message: String::new(),
                error: None,
                exit_code: None,
                container: None,
                pid: None,
                started: None,
                at: Timestamp::ZERO,
                wall: WallTime(0),
                reason: None,
                oom_kills: 0,
                has_anonymous_volumes: false,
            },
            not_before: None,
            network_container: None,
            sequence: self.writes,
            restarts: RestartHistory::default(),
            wait: None,
            stop: Default::default(),
            run: 0,
            dismissed: false,
        }
    }

    fn send_task(&mut self, task: &Task) -> String {
        self.progress
            .handle(WatchEvent::Task(Box::new(task.clone())), self.clock)
            .unwrap_or_default()
    }

    fn set_state(&mut self, task: &mut Task, state: TaskState) -> String {
        task.status.state = state;
        self.send_task(task)
    }

    fn status(&self) -> Status {
        self.progress.statuses(self.clock).pop().unwrap()
    }

    fn advance(&mut self, seconds: u64) -> Option<Outcome> {
        self.clock += Duration::from_secs(seconds);
        self.progress.update_timers(self.clock);
        self.progress.outcome(self.clock)
    }
}

#[test]
fn converges_after_all_tasks_are_stable() {
    let mut world = World::new(2);
    let mut one = world.task(1);
    let mut two = world.task(2);
    assert_eq!(world.send_task(&one), "");
    assert_eq!(world.set_state(&mut one, TaskState::Preparing), "");
    assert_eq!(world.set_state(&mut one, TaskState::Running), "");
    assert_eq!(world.send_task(&one), "", "nothing changed");
    assert_eq!(world.advance(5), None, "one of two");
    assert_eq!(world.status().summary(), "web: 1 of 2 running …");
    world.set_state(&mut two, TaskState::Running);
    assert_eq!(
        world.progress.outcome(world.clock),
        None,
        "the task may still exit immediately"
    );
    assert_eq!(world.progress.next_deadline(), Some(Duration::from_secs(6)));
    assert_eq!(world.advance(1), Some(Outcome::Converged));
    assert_eq!(world.status().summary(), "web: 2 of 2 running");
}

#[test]
fn new_tasks_are_watched_for_the_monitor_period() {
    let mut world = World::new(1);
    world.service.spec.update = monitored(5);
    world.send_service();
    let mut first = world.task(1);
    world.set_state(&mut first, TaskState::Running);
    assert_eq!(world.advance(4), None);
    first.desired = DesiredState::Shutdown;
    world.set_state(&mut first, TaskState::Failed);
    let mut second = world.task(1);
    world.set_state(&mut second, TaskState::Running);
    assert_eq!(world.advance(2), None);
    // A new snapshot preserves the task's uptime.
    world.progress.handle(WatchEvent::Reset, world.clock);
    world.send_service();
    world.send_task(&second);
    let now = Timestamp::ZERO.after(Duration::from_secs(2));
    world
        .progress
        .handle(WatchEvent::SnapshotEnd { now }, world.clock);
    assert_eq!(world.advance(2), None);
    assert_eq!(world.advance(1), Some(Outcome::Converged));
}

#[test]
fn tasks_of_drained_and_lost_nodes_are_not_waited_for() {
    let mut world = World::new(1);
    world.service.spec.mode = Mode::Global;
    world.send_service();
    let mut running = world.task(1);
    let mut drained = world.task(2);
    let mut lost = world.task(3);
    world.set_state(&mut running, TaskState::Running);
    drained.desired = DesiredState::Shutdown;
    world.set_state(&mut drained, TaskState::Shutdown);
    lost.desired = DesiredState::Shutdown;
    lost.wait = wait(WaitCode::Stopping, NODE_DOWN).map(|wait| Wait {
        cause: Some(WaitCause::NodeLost),
        ..wait
    });
    world.set_state(&mut lost, TaskState::Running);
    assert_eq!(world.advance(1), Some(Outcome::Converged));
    assert_eq!(world.status().summary(), "web: 1 of 1 running");
}

#[test]
fn blocked_update_fails() {
    let mut world = World::new(1);
    let mut update = UpdateStatus {
        state: UpdateState::Updating,
        message: "update in progress".to_owned(),
        revision: 1,
        since: Timestamp::ZERO,
        started_at: WallTime(0),
        finished_at: None,
        monitor_until: None,
        canary: None,
        moved_routes: Vec::new(),
        rollback_origin: None,
        blocked: None,
    };
    update.set_blocked(Some("node n3 is paused"));
    world.service.update = Some(update);
    world.send_service();
    let reason = "the update of web cannot finish: node n3 is paused".to_owned();
    assert_eq!(world.advance(10), Some(Outcome::Failed(reason)));
    assert_eq!(
        world.status().line(),
        "web: 0 of 1 running (web: the update cannot finish: node n3 is paused)"
    );
}

#[test]
fn repeated_rejections_fail() {
    let mut world = World::new(1);
    for attempt in 0..3 {
        let mut task = world.task(1);
        world.set_state(&mut task, TaskState::Starting);
        task.status.error = Some("exec /nope: no such file".to_owned());
        let line = world.set_state(&mut task, TaskState::Rejected);
        let message = "web.1: rejected: exec /nope: no such file";
        assert_eq!(
            line,
            if attempt == 0 { message } else { "" },
            "repeats are not printed"
        );
        task.desired = DesiredState::Shutdown;
        world.send_task(&task);
        let expect = (attempt == 2)
            .then(|| Outcome::Failed("web.1 keeps failing: rejected: exec /nope: no such file".to_owned()));
        assert_eq!(world.advance(1), expect);
    }
}

#[test]
fn crash_loop_fails() {
    let mut world = World::new(1);
    for attempt in 0..6 {
        let mut task = world.task(1);
        world.set_state(&mut task, TaskState::Running);
        task.status.error = Some("exited with code 1".to_owned());
        world.set_state(&mut task, TaskState::Failed);
        let expect = (attempt == 5)
            .then(|| Outcome::Failed("web.1 keeps failing: failed: exited with code 1".to_owned()));
        assert_eq!(world.advance(1), expect);
    }
}

#[test]
fn repeated_exit_with_code_0_fails() {
    let mut world = World::new(1);
    for _ in 0..6 {
        assert_eq!(world.advance(1), None);
        let mut task = world.task(1);
        world.set_state(&mut task, TaskState::Running);
        world.set_state(&mut task, TaskState::Complete);
    }
    let Some(Outcome::Failed(reason)) = world.advance(1) else {
        panic!("expected a failure")
    };
    assert!(reason.starts_with("web.1 keeps exiting with code 0"), "{reason}");
}

#[test]
fn transient_failures_converge() {
    let mut world = World::new(1);
    for _ in 0..2 {
        let mut task = world.task(1);
        world.set_state(&mut task, TaskState::Failed);
        task.desired = DesiredState::Shutdown;
        world.send_task(&task);
    }
    let mut task = world.task(1);
    world.send_task(&task);
    assert_eq!(world.status().line(), "web: 0 of 1 running (web.1: failed)");
    world.set_state(&mut task, TaskState::Running);
    assert_eq!(
        world.status().line(),
        "web: 1 of 1 running, monitoring for failures"
    );
    assert_eq!(world.advance(1), Some(Outcome::Converged));
}

#[test]
fn unmet_constraint_fails_after_timeout() {
    let mut world = World::new(1);
    let mut task = world.task(1);
    task.wait = wait(WaitCode::ConstraintUnmet, "no node has zone=a");
    world.set_state(&mut task, TaskState::Pending);
    assert_eq!(
        world.status().line(),
        "web: 0 of 1 running (web.1: no node meets its requirements: no node has zone=a)"
    );
    assert_eq!(world.advance(9), None);
    let reason = "web.1 waits: constraint-unmet: no node has zone=a".to_owned();
    assert_eq!(world.advance(1), Some(Outcome::Failed(reason)));
    task.wait = None;
    world.send_task(&task);
    assert_eq!(world.advance(0), None, "the constraint is met now");
}

#[test]
fn update_counts_only_new_tasks_and_waits_for_completion() {
    let mut world = World::new(1);
    let mut old = world.task(1);
    world.set_state(&mut old, TaskState::Running);
    world.service.revision = 2;
    let mut update = UpdateStatus {
        state: UpdateState::Updating,
        message: "1 of 1".to_owned(),
        revision: 2,
        since: Timestamp::ZERO,
        started_at: WallTime(0),
        finished_at: None,
        monitor_until: None,
        canary: None,
        moved_routes: Vec::new(),
        rollback_origin: None,
        blocked: None,
    };
    world.service.update = Some(update.clone());
    world.send_service();
    assert_eq!(world.advance(5), None);
    old.desired = DesiredState::Shutdown;
    world.send_task(&old);
    let mut new = world.task(1);
    world.set_state(&mut new, TaskState::Running);
    assert_eq!(
        world.advance(5),
        None,
        "the old task still runs and the update is in progress"
    );
    world.set_state(&mut old, TaskState::Shutdown);
    assert_eq!(world.advance(5), None, "the update is in progress");
    update.state = UpdateState::Completed;
    world.service.update = Some(update.clone());
    world.send_service();
    assert_eq!(world.advance(1), Some(Outcome::Converged));
    update.state = UpdateState::Paused;
    update.message = "web.1 failed".to_owned();
    world.service.update = Some(update);
    world.send_service();
    let reason = "the update of web is paused: web.1 failed".to_owned();
    assert_eq!(world.advance(0), Some(Outcome::Failed(reason)));
}

#[test]
fn scale_down_waits_for_surplus_tasks() {
    let mut world = World::new(1);
    let mut one = world.task(1);
    let mut two = world.task(2);
    world.set_state(&mut one, TaskState::Running);
    world.set_state(&mut two, TaskState::Running);
    assert_eq!(world.advance(5), None);
    two.desired = DesiredState::Remove;
    world.send_task(&two);
    assert_eq!(world.advance(5), None);
    world
        .progress
        .handle(WatchEvent::TaskRemoved(Box::new(two)), world.clock);
    assert_eq!(world.advance(1), Some(Outcome::Converged));
}

#[test]
fn completed_task_and_zero_replicas_converge() {
    let mut world = World::new(1);
    world.service.spec.task.restart.condition = RestartCondition::OnFailure;
    world.send_service();
    let mut task = world.task(1);
    world.set_state(&mut task, TaskState::Complete);
    assert_eq!(world.status().summary(), "web: 1 of 1 completed");
    assert_eq!(world.advance(1), Some(Outcome::Converged));
    assert_eq!(World::new(0).advance(1), Some(Outcome::Converged));
}

#[test]
fn a_failure_without_a_restart_is_final() {
    let mut world = World::new(1);
    world.service.spec.task.restart.condition = RestartCondition::None;
    world.send_service();
    let mut task = world.task(1);
    world.set_state(&mut task, TaskState::Failed);
    let reason = "web.1 failed and is not restarted".to_owned();
    assert_eq!(world.advance(0), Some(Outcome::Failed(reason)));
    assert!(world.progress.failure_hint().contains("--force"));
}

#[test]
fn failures_in_snapshot_are_ignored() {
    let mut world = World::new(1);
    world.progress.handle(WatchEvent::Reset, world.clock);
    world.send_service();
    let mut running = world.task(1);
    let mut old: Vec<_> = (0..5).map(|_| world.task(1)).collect();
    running.sequence = 100;
    assert_eq!(world.set_state(&mut running, TaskState::Running), "");
    for task in &mut old {
        assert_eq!(world.set_state(task, TaskState::Failed), "");
    }
    assert_eq!(world.advance(5), None, "the snapshot is not complete yet");
    world.progress.handle(SNAPSHOT_END, world.clock);
    assert_eq!(world.advance(1), Some(Outcome::Converged));
}

#[test]
fn earlier_failures_count_after_another_failure() {
    let mut world = World::new(1);
    world.progress.handle(WatchEvent::Reset, world.clock);
    world.send_service();
    let mut old = world.task(1);
    old.desired = DesiredState::Shutdown;
    world.set_state(&mut old, TaskState::Failed);
    let mut task = world.task(1);
    task.restarts.streak = 9;
    world.set_state(&mut task, TaskState::Pending);
    world.progress.handle(SNAPSHOT_END, world.clock);
    assert_eq!(world.advance(60), None, "the cause may have been fixed");
    world.set_state(&mut task, TaskState::Failed);
    assert_eq!(
        world.advance(0),
        Some(Outcome::Failed("web.1 keeps failing: failed".to_owned()))
    );
}

#[test]
fn already_stable_service_converges_immediately() {
    let second = Duration::from_secs(1);
    for (age, expect) in [(second, Some(Outcome::Converged)), (second / 2, None)] {
        let mut world = World::new(1);
        world.progress.handle(WatchEvent::Reset, world.clock);
        world.send_service();
        let mut task = world.task(1);
        task.status.at = Timestamp::ZERO.after(second);
        world.set_state(&mut task, TaskState::Running);
        let now = task.status.at.after(age);
        world
            .progress
            .handle(WatchEvent::SnapshotEnd { now }, world.clock);
        assert_eq!(world.advance(0), expect, "it has run for {age:?}");
        // A task that is replaced afterwards must become stable again.
        let mut next = world.task(1);
        world.set_state(&mut task, TaskState::Shutdown);
        world.set_state(&mut next, TaskState::Running);
        assert_eq!(world.advance(0), None);
        assert_eq!(world.advance(1), Some(Outcome::Converged));
    }
}

#[test]
fn many_slots_are_counted() {
    let mut world = World::new(40);
    for slot in 1..=40 {
        let mut task = world.task(slot);
        let state = if slot <= 30 {
            TaskState::Running
        } else {
            task.wait = wait(WaitCode::ImagePull, "pulling image web:1");
            TaskState::Preparing
        };
        world.set_state(&mut task, state);
    }
    assert_eq!(
        world.status().line(),
        "web: 30 of 40 running (web.31 and 9 more: pulling image web:1)"
    );
}

#[test]
fn automatic_rollback_fails_and_manual_rollback_converges() {
    for (previous, expect) in [
        (
            None,
            Outcome::Failed("web runs its earlier revision again: web.1 failed".to_owned()),
        ),
        (Some(2), Outcome::Converged),
    ] {
        let mut world = World::new(1);
        // Simulate a failed start-first update: the old task keeps running, and a newer task has failed.
        let mut old = world.task(1);
        world.set_state(&mut old, TaskState::Running);
        world.service.revision = 2;
        let mut new = world.task(1);
        new.desired = DesiredState::Shutdown;
        world.set_state(&mut new, TaskState::Failed);
        world.service.revision = 1;
        world.service.previous_revision = previous;
        let mut update = UpdateStatus {
            state: UpdateState::RollingBack,
            message: "web.1 failed".to_owned(),
            revision: 1,
            since: Timestamp::ZERO,
            started_at: WallTime(0),
            finished_at: None,
            monitor_until: None,
            canary: None,
            moved_routes: Vec::new(),
            rollback_origin: Some(match previous {
                Some(_) => RollbackOrigin::User,
                None => RollbackOrigin::Updater,
            }),
            blocked: None,
        };
        world.service.update = Some(update.clone());
        let message = previous.is_none().then(|| "web: web.1 failed".to_owned());
        assert_eq!(world.send_service(), message);
        assert_eq!(world.send_service(), None, "a rollback is reported once");
        assert_eq!(world.status().line(), "web: 1 of 1 running, rolling back");
        assert_eq!(world.advance(5), None, "the rollback is in progress");
        update.state = UpdateState::RolledBack;
        world.service.update = Some(update);
        world.send_service();
        assert_eq!(world.advance(1), Some(expect));
    }
}

#[test]
fn job_waits_for_completion_or_final_failure() {
    let mut world = World::new(1);
    world.service.spec.mode = Mode::ReplicatedJob {
        completions: 2,
        concurrent: 1,
    };
    let policy = &mut world.service.spec.task.restart;
    policy.condition = RestartCondition::OnFailure;
    policy.max_attempts = Some(7);
    world.send_service();
    let mut one = world.task(1);
    world.set_state(&mut one, TaskState::Running);
    assert_eq!(world.advance(60), None, "the job is still running");
    world.set_state(&mut one, TaskState::Complete);
    assert_eq!(world.advance(60), None, "the second task has not started");
    assert_eq!(world.status().summary(), "web: 1 of 2 completed …");
    // Fail as often as the policy allows.
    for count in 0..7 {
        let mut two = world.task(2);
        two.restarts.count = count;
        world.set_state(&mut two, TaskState::Failed);
        assert_eq!(world.advance(1), None);
    }
    let mut last = world.task(2);
    last.restarts.count = 7;
    let mut other = last.clone();
    world.set_state(&mut last, TaskState::Complete);
    assert_eq!(
        world.advance(0),
        Some(Outcome::Converged),
        "a completed job needs no stability delay"
    );
    world.set_state(&mut other, TaskState::Failed);
    let reason = "web.2 failed and is not restarted".to_owned();
    assert_eq!(world.advance(0), Some(Outcome::Failed(reason)));
    // A new revision runs the job again, and the count of completions restarts at zero.
    world.service.revision = 2;
    world.send_service();
    assert_eq!(world.advance(60), None);
    assert_eq!(world.status().summary(), "web: 0 of 2 completed …");
}

#[test]
fn global_job_ignores_lost_nodes() {
    let mut world = World::new(1);
    world.service.spec.mode = Mode::GlobalJob;
    world.service.spec.task.restart.condition = RestartCondition::OnFailure;
    world.send_service();
    let mut one = world.task(1);
    let mut two = world.task(2);
    world.set_state(&mut one, TaskState::Complete);
    world.set_state(&mut two, TaskState::Running);
    assert_eq!(world.advance(60), None);
    // The node of the second task is lost, so the task is marked for shutdown.
    two.desired = DesiredState::Shutdown;
    world.send_task(&two);
    assert_eq!(world.advance(1), Some(Outcome::Converged));
    assert_eq!(world.status().summary(), "web: 1 of 1 completed");
}
