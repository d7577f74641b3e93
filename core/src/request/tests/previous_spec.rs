//! Tests of a service's previous spec, and of the data that only Docker's API uses.

use super::*;

fn world_with(spec: ServiceSpec) -> World {
    let mut world = World::new();
    world.execute(&bootstrap_request());
    world.execute(&Request::CreateService { spec });
    world
}

fn current(world: &World) -> Service {
    Service::clone(world.store.view().service_by_name("web").unwrap())
}

fn edit(world: &mut World, change: impl FnOnce(&mut ServiceSpec)) {
    let request = world.update(current(world).meta.version.0, change, false);
    world.execute(&request);
}

fn restore(world: &mut World) -> Service {
    world.execute(&Request::RestorePreviousSpec {
        reference: "web".to_owned(),
        version: current(world).meta.version,
    });
    current(world)
}

fn sent_by_docker() -> ServiceSpec {
    ServiceSpec {
        docker_spec: "first".to_owned(),
        ..web()
    }
}

#[test]
fn restoring_swaps_the_whole_spec() {
    let mut world = world_with(sent_by_docker());
    assert_eq!(current(&world).previous_spec, None);
    edit(&mut world, |spec| {
        spec.task.container.image = "web:2".to_owned();
        spec.mode = Mode::Replicated { replicas: 3 };
        spec.labels.insert("a".to_owned(), "b".to_owned());
        spec.docker_spec = "second".to_owned();
    });
    let second = current(&world);
    edit(&mut world, |_| {});
    assert_eq!(
        current(&world),
        second,
        "an unchanged spec keeps the previous one"
    );
    let back = restore(&mut world);
    assert_eq!((back.spec, back.revision), (sent_by_docker(), 1));
    assert_eq!(back.update.unwrap().state, UpdateState::RollingBack);
    let forth = restore(&mut world);
    assert_eq!((forth.spec, forth.revision), (second.spec, 2));
}

#[test]
fn restoring_undoes_scaling_without_an_update() {
    let mut world = world_with(web());
    let scales = vec![("web".to_owned(), 4)];
    world.execute(&Request::ScaleServices { scales });
    let back = restore(&mut world);
    assert_eq!((back.spec, back.revision, back.update), (web(), 1, None));
}

#[test]
fn a_restored_job_runs_again() {
    let job = ServiceSpec {
        mode: Mode::GlobalJob,
        ..web()
    };
    let mut world = world_with(job.clone());
    edit(&mut world, |spec| spec.task.container.tty = true);
    let back = restore(&mut world);
    assert_eq!((back.spec, back.revision), (job, 3));
}

#[test]
fn a_service_without_a_previous_spec_returns_to_its_previous_revision() {
    let mut world = world_with(web());
    edit(&mut world, |spec| spec.task.container.tty = true);
    let stored = Service {
        previous_spec: None,
        ..current(&world)
    };
    world.apply(vec![stored.into()]);
    assert_eq!(restore(&mut world).spec, web());
}

#[test]
fn only_a_docker_client_lowers_the_force_counter() {
    let mut world = world_with(web());
    for (counter, docker_spec, expect) in [(9, "{}", (9, 2)), (4, "{}", (4, 3)), (0, "", (4, 3))] {
        edit(&mut world, |spec| {
            spec.task.force_update = counter;
            spec.docker_spec = docker_spec.to_owned();
        });
        let service = current(&world);
        assert_eq!((service.spec.task.force_update, service.revision), expect);
    }
}
