//! Tests of the changes that rerun a job, and of the entry format that jobs need.

use super::*;

fn job(completions: u32) -> ServiceSpec {
    let mut spec = web();
    spec.mode = Mode::ReplicatedJob {
        completions,
        concurrent: 1,
    };
    spec.task.restart.condition = RestartCondition::OnFailure;
    spec
}

#[test]
fn every_job_change_starts_new_run() {
    let mut world = World::new();
    world.execute(&Request::CreateService { spec: job(2) });
    let scale = |replicas| Request::ScaleServices {
        scales: vec![("web".to_owned(), replicas)],
    };
    type ChangeOf = fn(&mut ServiceSpec);
    let cases: [(ChangeOf, bool, u64); 4] = [
        (|_| {}, false, 1),
        (|_| {}, true, 2),
        (|s| s.task.container.image = "web:2".to_owned(), false, 3),
        (
            |s| {
                s.labels.insert("team".to_owned(), "one".to_owned());
            },
            false,
            4,
        ),
    ];
    for (change, force, run) in cases {
        let version = world.store.view().service_by_name("web").unwrap().meta.version.0;
        let update = world.update(version, change, force);
        world.execute(&update);
        let service = world.store.view().service_by_name("web").unwrap();
        assert_eq!(service.revision, run);
        assert_eq!((&service.update, service.previous_revision), (&None, None));
    }
    for (replicas, run) in [(2, 4), (3, 5)] {
        world.execute(&scale(replicas));
        let service = world.store.view().service_by_name("web").unwrap();
        assert_eq!(service.revision, run);
        assert_eq!(service.spec.mode.replicas(), Some(replicas));
    }
}

#[test]
fn container_name_does_not_start_new_run() {
    let mut world = World::new();
    world.execute(&Request::CreateService { spec: job(1) });
    let version = world.store.view().service_by_name("web").unwrap().meta.version.0;
    let name = |spec: &mut ServiceSpec| {
        let label = task_labels::CONTAINER_NAME_LABEL.to_owned();
        spec.labels.insert(label, "migration".to_owned());
    };
    let update = world.update(version, name, false);
    world.execute(&update);
    assert_eq!(world.store.view().service_by_name("web").unwrap().revision, 1);
}
