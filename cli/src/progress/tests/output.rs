//! Tests of the lines that a pipe and a terminal receive.

use super::{World, monitored, wait};
use crate::{
    progress::{change_log::ChangeLog, follow::terminal_lines},
    terminal::Size,
};
use shoal_core::model::{DesiredState, Mode, TaskState, WaitCode};

/// Refreshes the output now and after each of the next `seconds`. Returns the lines printed to a pipe.
fn print_for(world: &mut World, log: &mut ChangeLog, seconds: u64) -> Vec<String> {
    let mut lines = log.new_lines(&world.status(), world.clock);
    for _ in 0..seconds {
        world.advance(1);
        lines.extend(log.new_lines(&world.status(), world.clock));
    }
    lines
}

#[test]
fn normal_start_prints_one_line() {
    let mut world = World::new(5);
    let mut log = ChangeLog::default();
    world.service.spec.update = monitored(5);
    world.send_service();
    for slot in 1..=5 {
        let mut task = world.task(slot);
        for (state, wait) in [
            (TaskState::Pending, wait(WaitCode::Unscheduled, "")),
            (TaskState::Assigned, wait(WaitCode::NodeNotTaken, "")),
            (TaskState::Preparing, None),
            (TaskState::Running, None),
        ] {
            task.wait = wait;
            assert_eq!(world.set_state(&mut task, state), "");
            assert_eq!(print_for(&mut world, &mut log, 0), [""; 0]);
        }
    }
    let lines = print_for(&mut world, &mut log, 9);
    assert_eq!(lines, ["web: 5 of 5 running, monitoring for failures"]);
}

#[test]
fn lasting_wait_is_printed_once() {
    let mut world = World::new(2);
    let mut log = ChangeLog::default();
    let mut one = world.task(1);
    let mut two = world.task(2);
    one.wait = wait(WaitCode::ImagePull, "pulling image web: 1 of 9 MB");
    world.set_state(&mut one, TaskState::Preparing);
    assert_eq!(print_for(&mut world, &mut log, 1), [""; 0]);
    one.wait = wait(WaitCode::ImagePull, "pulling image web: 2 of 9 MB");
    world.send_task(&one);
    let lines = print_for(&mut world, &mut log, 9);
    assert_eq!(lines, ["web.1: pulling image web: 2 of 9 MB"]);
    two.wait = one.wait.take();
    world.set_state(&mut one, TaskState::Running);
    world.set_state(&mut two, TaskState::Preparing);
    assert_eq!(print_for(&mut world, &mut log, 9), ["web: 1 of 2 running"]);
}

#[test]
fn global_service_without_nodes_explains_the_wait() {
    let mut world = World::new(1);
    let mut log = ChangeLog::default();
    world.service.spec.mode = Mode::Global;
    world.send_service();
    let expected = "web: waiting for an active node that matches the constraints and platforms";
    assert_eq!(print_for(&mut world, &mut log, 9), [expected]);
    let mut task = world.task(1);
    world.set_state(&mut task, TaskState::Running);
    assert!(world.status().waits.is_empty());
}

#[test]
fn replica_counts_are_rate_limited() {
    let mut world = World::new(9);
    let mut log = ChangeLog::default();
    let mut lines = Vec::new();
    for slot in 1..=4 {
        let mut task = world.task(slot);
        world.set_state(&mut task, TaskState::Running);
        lines.extend(print_for(&mut world, &mut log, 1));
    }
    assert_eq!(lines, ["web: 2 of 9 running", "web: 4 of 9 running"]);
}

#[test]
fn replaced_task_that_is_stopping_explains_the_delay() {
    let mut world = World::new(1);
    let mut old = world.task(1);
    let mut new = world.task(1);
    old.desired = DesiredState::Shutdown;
    old.wait = wait(WaitCode::Stopping, "");
    world.set_state(&mut old, TaskState::Running);
    world.set_state(&mut new, TaskState::Running);
    assert_eq!(world.status().line(), "web: 1 of 1 running (web.1: stopping)");
}

#[test]
fn small_terminal_shows_unfinished_services_first() {
    let mut converged = World::new(0);
    converged.advance(1);
    let lines = |rows| {
        terminal_lines(
            vec![converged.status(), World::new(1).status()],
            Size { rows, columns: 80 },
        )
    };
    assert_eq!(lines(3), ["web: 0 of 0 running", "web: 0 of 1 running"]);
    assert_eq!(lines(2), ["web: 0 of 1 running", "web: 0 of 0 running"]);
}
