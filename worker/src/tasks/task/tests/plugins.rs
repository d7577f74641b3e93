//! Tests of tasks with plugin volumes.

use super::*;
use shoal_core::model::{Mount, MountSource};

fn held_task() -> Harness {
    let mut source = MountSource::volume(Some("data".to_owned()), false);
    if let MountSource::Volume { driver, .. } = &mut source {
        driver.name = "disks".to_owned();
    }
    let mut task = assigned(1);
    task.desired = DesiredState::Ready;
    task.spec.container.mounts.push(Mount {
        source,
        target: "/data".to_owned(),
        read_only: false,
    });
    let mut harness = Harness::fresh(task);
    harness.outputs.clear();
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.assert_outputs("ready");
    harness
}

#[test]
fn volumes_are_mounted_only_when_the_task_may_run() {
    let mut harness = held_task();
    harness.set_desired(DesiredState::Running);
    harness.assert_outputs("ready create");
    let mut harness = held_task();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("shutdown! remove");
}
