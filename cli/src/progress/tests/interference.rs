//! Tests of services that another command removes or changes during the wait, and of the task whose output is shown.

use super::{SNAPSHOT_END, World};
use crate::progress::{Outcome, Progress, WatchEvent};
use shoal_core::model::{
    DesiredState, RestartCondition, RollbackOrigin, TaskState, Timestamp, UpdateState, UpdateStatus, WallTime,
};

#[test]
fn removed_service_fails_unless_it_removes_itself() {
    let failed = Some(Outcome::Failed(
        "web was removed while this command waited for it".to_owned(),
    ));
    for (removes_itself, expected) in [(false, failed), (true, Some(Outcome::Converged))] {
        for during_reconnect in [false, true] {
            let mut world = World::new(1);
            world.service.spec.lifecycle.is_removed_at_end = removes_itself;
            world.send_service();
            let events = if during_reconnect {
                vec![WatchEvent::Reset, SNAPSHOT_END]
            } else {
                vec![WatchEvent::ServiceRemoved(world.service.id.to_string())]
            };
            for event in events {
                world.progress.handle(event, world.clock);
            }
            assert_eq!(world.advance(1), expected, "{removes_itself} {during_reconnect}");
        }
    }
}

#[test]
fn revision_of_another_command_is_noticed_across_a_reconnect() {
    let mut world = World::new(1);
    let is_superseded = |world: &World| world.progress.services.values().any(|it| it.superseded);
    world.send_service();
    assert!(!is_superseded(&world));
    world.progress.handle(WatchEvent::Reset, world.clock);
    world.service.revision += 1;
    world.send_service();
    assert!(is_superseded(&world));
}

#[test]
fn output_is_that_of_a_failed_task_of_the_watched_revision() {
    let mut world = World::new(1);
    let mut old = world.task(1);
    old.desired = DesiredState::Shutdown;
    world.set_state(&mut old, TaskState::Failed);
    world.service.revision += 1;
    world.service.spec.task.restart.condition = RestartCondition::None;
    world.send_service();
    assert_eq!(world.progress.failed_task(world.clock), None);
    let mut new = world.task(1);
    world.set_state(&mut new, TaskState::Failed);
    assert_eq!(
        world.progress.failed_task(world.clock),
        Some(("web.1".to_owned(), new.id))
    );
}

#[test]
fn a_rollback_that_ends_before_the_watch_begins_is_a_failure() {
    let mut world = World::new(0);
    let id = world.service.id.to_string();
    world.progress = Progress::new(std::slice::from_ref(&id));
    world.progress.expect_revisions(&[(id, 2)].into());
    world.service.update = Some(UpdateStatus {
        state: UpdateState::RolledBack,
        message: "a task failed".to_owned(),
        revision: 1,
        since: Timestamp::ZERO,
        started_at: WallTime(0),
        finished_at: None,
        monitor_until: None,
        canary: None,
        moved_routes: Vec::new(),
        rollback_origin: Some(RollbackOrigin::Updater),
        blocked: None,
    });
    world.send_service();
    world.progress.handle(SNAPSHOT_END, world.clock);
    let reason = "web runs its earlier revision again: a task failed";
    assert_eq!(world.advance(1), Some(Outcome::Failed(reason.to_owned())));
}
