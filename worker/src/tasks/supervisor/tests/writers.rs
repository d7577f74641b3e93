//! Tests of the admission of tasks to their writable data.

use super::*;
use crate::testing::network::service;
use shoal_core::data::volumes::writers::WriterLimits;
use shoal_core::model::{Mount, MountSource};

/// Changes the old task and the new one.
type Edit = fn(&mut AssignedTask, &mut AssignedTask);

/// Returns a task of a database with one replica.
fn database(number: u32) -> AssignedTask {
    let mut task = assigned(number);
    task.slot = Slot::Replica(1);
    task.spec.container.mounts = vec![Mount {
        source: MountSource::volume(Some("data".to_owned()), false),
        target: "/data".to_owned(),
        read_only: false,
    }];
    (task.writer_limits.is_single, task.writer_limits.stops_first) = (true, true);
    task
}

fn rename(old: &mut AssignedTask, new: &mut AssignedTask) {
    old.writer_limits = WriterLimits::without_service(&old.spec.container);
    new.service = service(2);
}

/// Runs task 1, then asks it to stop and assigns task 2.
async fn hand_over(dir: &std::path::Path, edit: Edit) -> Rig {
    let mut rig = Rig::start(dir, Arc::default(), "a").await;
    rig.fake.state.lock().unwrap().stops_slowly = true;
    let mut old = database(1);
    let mut new = database(2);
    rig.send(vec![old.clone()]).await;
    rig.until_state(1, TaskState::Running).await;
    old.desired = DesiredState::Shutdown;
    edit(&mut old, &mut new);
    rig.send(vec![old, new]).await;
    rig
}

async fn until_blocked(rig: &Rig) {
    let expected = format!("task web.1 ({}) still writes to volume data", task(1));
    let is_blocked = |posted: PostedReport| {
        posted.report.wait == Some(WaitCode::OldTaskStopping)
            && posted.report.message == expected
            && posted.report.blocker == Some(task(1))
    };
    rig.until("task 2 waits", |board, _| {
        board.get(&task(2)).is_some_and(is_blocked)
    })
    .await;
    assert_eq!(rig.fake.state.lock().unwrap().starts, 1);
}

#[tokio::test]
async fn an_undeclared_writer_blocks_the_start_even_after_a_restart_without_a_manager() {
    let edits: [Edit; 5] = [
        |_, _| {},
        |old, _| old.desired = DesiredState::Running,
        |_, new| new.writer_limits = WriterLimits::default(),
        |_, new| new.slot = Slot::Replica(2),
        rename,
    ];
    for edit in edits {
        let dir = tempfile::tempdir().unwrap();
        let rig = hand_over(dir.path(), edit).await;
        until_blocked(&rig).await;
        let rig = Rig::start(dir.path(), rig.stop().await, "a").await;
        rig.link.send_replace(Connectivity::CutOff);
        until_blocked(&rig).await;
        rig.fake.state.lock().unwrap().mounts.remove(&container(1));
        rig.until_state(2, TaskState::Running).await;
    }
}

#[tokio::test]
async fn declared_sharers_and_tasks_with_other_data_do_not_wait() {
    let edits: [Edit; 7] = [
        |_, new| new.service = service(2),
        |_, new| (new.slot, new.writer_limits.is_single) = (Slot::Replica(2), false),
        |old, new| (old.desired, new.writer_limits.stops_first) = (DesiredState::Running, false),
        |_, new| new.own = true,
        |_, new| new.service_lifecycle.run_of = Some("web".to_owned()),
        |_, new| new.spec.container.mounts[0].read_only = true,
        |_, new| new.spec.container.mounts[0].source = MountSource::volume(Some("data2".to_owned()), false),
    ];
    for edit in edits {
        let dir = tempfile::tempdir().unwrap();
        let rig = hand_over(dir.path(), edit).await;
        rig.until("both tasks run", |_, state| state.running.len() == 2)
            .await;
    }
}

#[tokio::test]
async fn an_admitted_container_blocks_others_before_it_has_started() {
    let runtime = FakeRuntime::default();
    let gate = crate::data::writers::WriterGate::default();
    for number in [1, 2] {
        runtime
            .create(&container(number), &database(number), 0)
            .await
            .unwrap();
    }
    assert_eq!(gate.admit(&runtime, &database(1), &container(1)).await, Ok(()));
    let reason = gate
        .admit(&runtime, &database(2), &container(2))
        .await
        .unwrap_err();
    assert!(
        reason.message.ends_with("still writes to volume data"),
        "{reason:?}"
    );
    assert_eq!(reason.blocker, None, "the gate knows no task of that container");
}
