//! Tests of the cleanup after a crash between a task's end and its removal.

use super::*;
use crate::tasks::name::container_in;
use shoal_core::model::ContainerIdFormat;
use shoal_core::model::{IdGen, ServiceId};

/// Stops the supervisor and returns the stored state.
async fn stored_after(rig: Rig, dir: &std::path::Path) -> StoredState {
    rig.stop().await;
    open(dir).1
}

#[tokio::test]
async fn unassigned_task_is_forgotten_after_crash() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    rig.send(vec![assigned(1), assigned(2)]).await;
    rig.until_state(2, TaskState::Running).await;
    rig.fake.exit(&container(1), 0);
    rig.until_state(1, TaskState::Complete).await;
    rig.until("its container is removed", |_, state| !state.removed.is_empty())
        .await;
    let fake = rig.stop().await;
    // Simulate a daemon that was killed after it removed the assignments but before their runners exited.
    let (disk, stored) = open(dir.path());
    let touched = ChangedTasks {
        removed: vec![task(1), task(2)],
        ..ChangedTasks::default()
    };
    let none = AssignmentSet {
        at: stored.set.at,
        ..AssignmentSet::default()
    };
    disk.put_assignments(&none, &touched, &TablesDiff::default(), "a")
        .await
        .unwrap();
    assert_eq!(stored.reports.len(), 2);
    drop(disk);
    fake.state.lock().unwrap().removed.clear();
    fake.state.lock().unwrap().ended.clear();
    let rig = Rig::start(dir.path(), fake, "a").await;
    rig.until("the task's leftovers are removed", |_, state| {
        state.removed.contains(&container(1))
    })
    .await;
    let running = rig.fake.state.lock().unwrap().running.len();
    assert_eq!(running, 1, "a container is left to the sweep");
    let stored = stored_after(rig, dir.path()).await;
    assert!(stored.reports.is_empty(), "{:?}", stored.reports);
    let logs: Vec<_> = stored.logs.into_keys().collect();
    // Without the assignment, the task's container ID format is unknown.
    let legacy = |number| container_in(ContainerIdFormat::Legacy, &assigned(number).id, 0).unwrap();
    let mut expect = [container(1), container(2), legacy(1), legacy(2)];
    expect.sort();
    assert_eq!(logs, expect);
}

#[tokio::test]
async fn orphan_logs_are_retired_after_full_set() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Arc::new(FakeRuntime::default());
    fake.state.lock().unwrap().logged = vec![container(1), container(7)];
    let rig = Rig::start(dir.path(), Arc::clone(&fake), "a").await;
    let stored = stored_after(rig, dir.path()).await;
    assert!(stored.logs.is_empty(), "the full set has not arrived yet");
    let mut rig = Rig::start(dir.path(), fake, "a").await;
    rig.send(vec![assigned(1)]).await;
    let stored = stored_after(rig, dir.path()).await;
    assert_eq!(stored.logs.into_keys().collect::<Vec<_>>(), [container(7)]);
}

/// Returns a numbered task of a standalone container.
fn standalone_task(number: u32, service: u64) -> AssignedTask {
    let mut task = assigned(number);
    task.service = ServiceId::mint(&mut IdGen::from_number(service));
    task.own = true;
    task
}

#[tokio::test]
async fn layer_is_kept_while_a_task_uses_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "boot").await;
    rig.send(vec![standalone_task(1, 7), standalone_task(2, 8)]).await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Running).await;
    let layers = [7, 8].map(|service| standalone_task(1, service).layer().unwrap());
    let has = |state: &FakeState, expect: &[&ContainerId]| {
        state.layers.iter().collect::<BTreeSet<_>>() == expect.iter().copied().collect()
    };
    // The container's next task reuses the layer, and the first task is forgotten.
    rig.send(vec![standalone_task(3, 7), standalone_task(2, 8)]).await;
    rig.until_state(3, TaskState::Running).await;
    rig.until("the first task to be forgotten", |board, _| {
        board.get(&assigned(1).id).is_none()
    })
    .await;
    rig.until("both layers to be there", |_, state| {
        has(state, &[&layers[0], &layers[1]])
    })
    .await;
    rig.send(vec![standalone_task(2, 8)]).await;
    rig.until("the first layer to go", |_, state| has(state, &[&layers[1]]))
        .await;
    // The container is removed while the daemon is down.
    let fake = rig.stop().await;
    let container = container_of(&assigned(2).id, 0).unwrap();
    fake.exit(&container, 0);
    let mut rig = Rig::start(dir.path(), fake, "boot").await;
    rig.send(vec![]).await;
    rig.until("the second layer to go", |_, state| has(state, &[]))
        .await;
}
