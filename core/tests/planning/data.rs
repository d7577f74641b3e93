//! Tests that tasks are placed with their data: after `stack rm`, after a rejoin, and by the paths that nodes
//! report.

use super::world::{self, World};
use shoal_core::{
    model::*,
    plan::planner::PlannerInput,
    report::explain,
    request::{OperationProgress, OperationRequest, Request, VolumeChange},
};

pub(super) fn add_node(world: &mut World, name: &str) -> NodeId {
    let (node, description) = world::node(&mut world.ids, name);
    let id = node.id.clone();
    world.add_node(node, description);
    world.settle();
    id
}

pub(super) fn give_volume(world: &mut World, node: &NodeId, volume: &str) {
    world
        .workers
        .get_mut(node)
        .unwrap()
        .volumes
        .insert(volume.to_owned());
    world.report_volumes(node);
    world.settle();
}

pub(super) fn report_path(world: &mut World, node: &NodeId, path: &str, state: HostPath) {
    let mut description = world.view().node(node).unwrap().description.clone().unwrap();
    description.host_paths.insert(path.to_owned(), state);
    world.open_session(node, description);
    world.settle();
}

pub(super) fn set_availability(world: &mut World, id: &NodeId, availability: Availability) {
    let node = world.view().node(id).unwrap();
    let request = Request::UpdateNode {
        reference: id.to_string(),
        version: node.meta.version,
        spec: NodeSpec {
            availability,
            ..node.spec.clone()
        },
    };
    world.request(&request).unwrap();
    world.settle();
}

pub(super) fn service(name: &str, replicas: u32, source: MountSource) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas });
    spec.task.container.mounts.push(Mount {
        source,
        target: "/data".to_owned(),
        read_only: false,
    });
    spec
}

pub(super) fn create(world: &mut World, spec: ServiceSpec) {
    world.request(&Request::CreateService { spec }).unwrap();
    world.settle();
}

pub(super) fn volume(name: &str) -> MountSource {
    MountSource::volume(Some(name.to_owned()), false)
}

/// Returns the nodes of the service's live tasks.
pub(super) fn nodes_of(world: &World, name: &str) -> Vec<Option<NodeId>> {
    let service = world.view().service_by_name(name).unwrap();
    let tasks = world.view().tasks_of_service(&service.id);
    let live = tasks.filter(|task| task.desired <= DesiredState::Running);
    live.map(|task| task.node.clone()).collect()
}

pub(super) fn why(world: &World, name: &str) -> String {
    let service = world.view().service_by_name(name).unwrap();
    let reasons = explain::service(world.view(), service, world.now).reasons;
    reasons.into_iter().map(|reason| reason.detail).collect()
}

#[test]
fn a_new_service_waits_for_the_drained_node_that_has_its_volume() {
    let mut world = World::new(1);
    let one = add_node(&mut world, "n1");
    let two = add_node(&mut world, "n2");
    give_volume(&mut world, &two, "data");
    set_availability(&mut world, &two, Availability::Drain);
    create(&mut world, service("db", 1, volume("data")));
    assert!(why(&world, "db").contains("volume data is on node n2, which is drained"));

    let mut pinned = service("other", 1, volume("data"));
    pinned.task.placement.constraints = vec!["node.hostname==n1".to_owned()];
    create(&mut world, pinned);
    assert_eq!(nodes_of(&world, "other"), [Some(one)]);

    set_availability(&mut world, &two, Availability::Active);
    assert_eq!(nodes_of(&world, "db"), [Some(two)]);
}

#[test]
fn a_volume_follows_a_machine_that_joins_again() {
    let mut world = World::new(1);
    let old = add_node(&mut world, "n2");
    create(&mut world, service("db", 1, volume("data")));
    world.run_workers();
    add_node(&mut world, "n1");
    world.workers.get_mut(&old).unwrap().silent = true;
    let view = world.store.snapshot();
    let goodbye = PlannerInput::Goodbye { node: old.clone() };
    world.planner.handle(&view, goodbye, world.now).unwrap();
    world.settle();
    let new = add_node(&mut world, "n2");
    assert_eq!(
        nodes_of(&world, "db"),
        [None],
        "the host name alone proves nothing"
    );
    give_volume(&mut world, &new, "data");
    assert_eq!(nodes_of(&world, "db"), [Some(new.clone())]);

    let remove = Request::RemoveNode {
        reference: "n2".to_owned(),
        force: false,
    };
    world.request(&remove).unwrap();
    assert!(world.view().node(&old).is_none() && world.view().node(&new).is_some());
}

#[test]
fn task_leaves_node_without_its_path_despite_restart_none() {
    let mut world = World::new(1);
    let one = add_node(&mut world, "n1");
    let mut spec = service("web", 1, MountSource::bind("/srv", true));
    spec.task.restart.condition = RestartCondition::None;
    create(&mut world, spec);
    let two = add_node(&mut world, "n2");
    report_path(&mut world, &two, "/srv", HostPath::Present);
    report_path(&mut world, &one, "/srv", HostPath::Missing);
    world.run_workers();
    assert_eq!(nodes_of(&world, "web"), [Some(two.clone())]);

    set_availability(&mut world, &two, Availability::Drain);
    create(&mut world, service("other", 1, MountSource::bind("/srv", true)));
    assert!(why(&world, "other").contains("a bound path that another node has is missing (/srv)"));
}

#[test]
fn held_dir_pins_one_replica_and_project_dir_pins_all() {
    for (state, expected) in [(HostPath::Held, 1), (HostPath::Project, 3)] {
        let mut world = World::new(1);
        let nodes = ["n1", "n2", "n3"].map(|name| add_node(&mut world, name));
        report_path(&mut world, &nodes[1], "/srv", state);
        create(&mut world, service("web", 3, MountSource::bind("/srv", true)));
        let there = nodes_of(&world, "web")
            .into_iter()
            .flatten()
            .filter(|node| *node == nodes[1]);
        assert_eq!(there.count(), expected, "{state:?}");
    }
}

#[test]
fn a_folder_moves_with_the_users_of_its_subfolders() {
    let mut world = World::new(1);
    let [one, two, three] = ["n1", "n2", "n3"].map(|name| add_node(&mut world, name));
    for (name, path) in [("web", "/app/data"), ("thumbs", "/app/data/small")] {
        report_path(&mut world, &one, path, HostPath::Project);
        create(&mut world, service(name, 1, MountSource::bind(path, true)));
    }
    world.run_workers();
    report_path(&mut world, &three, "/app", HostPath::Held);
    let id = OperationId::mint(&mut world.ids);
    let move_to = |node: &str| {
        let request = OperationRequest::Move {
            empties_node: false,
            names: ["/app/data".to_owned()].into(),
            from: None,
            to: Some(node.to_owned()),
        };
        Request::ChangeVolumes(VolumeChange::Start {
            id: id.clone(),
            request,
        })
    };
    assert_eq!(
        world.request(&move_to("n3")).unwrap_err().message,
        "node n3 has other data in the folder /app"
    );
    world.request(&move_to("n2")).unwrap();
    let advance = |world: &mut World, progress| {
        let attempt = world.view().volume_operation(&id).unwrap().attempts;
        let id = id.clone();
        world
            .request(&Request::ChangeVolumes(VolumeChange::Advance {
                id,
                attempt,
                progress,
            }))
            .unwrap();
        world.settle();
        world.run_workers();
    };
    advance(&mut world, OperationProgress::Begin);
    advance(&mut world, OperationProgress::Step(OperationStep::Installing));
    report_path(&mut world, &two, "/app/data", HostPath::Project);
    assert_eq!(nodes_of(&world, "thumbs"), [None]);
    advance(
        &mut world,
        OperationProgress::Complete {
            backups: Vec::new(),
            warning: String::new(),
        },
    );
    for name in ["web", "thumbs"] {
        assert_eq!(nodes_of(&world, name), [Some(two.clone())], "{name}");
    }
}

#[test]
fn project_volume_users_share_a_node_that_suits_all() {
    let mut world = World::new(1);
    let nodes = ["n1", "n2", "n3"].map(|name| add_node(&mut world, name));
    let mut source = volume("shop_project_data");
    if let MountSource::Volume { labels, .. } = &mut source {
        labels.insert(PROJECT_FOLDER_LABEL.to_owned(), "./data".to_owned());
    }
    let mut pinned = service("db", 1, source.clone());
    pinned.task.placement.constraints = vec!["node.hostname==n3".to_owned()];
    let spec = StackSpec {
        name: "shop".to_owned(),
        services: [
            ("db".to_owned(), pinned),
            ("app".to_owned(), service("app", 3, source)),
        ]
        .into(),
        ..StackSpec::default()
    };
    world
        .request(&Request::DeployStack { spec, prune: false })
        .unwrap();
    world.run_workers();
    let all = [nodes_of(&world, "shop_db"), nodes_of(&world, "shop_app")].concat();
    assert_eq!(all, vec![Some(nodes[2].clone()); 4]);
}

#[test]
fn rejects_deploy_that_removes_volume_options() {
    let mut world = World::new(1);
    let mut deploy = |device: Option<&str>| {
        let mut source = volume("files");
        if let (MountSource::Volume { driver, .. }, Some(device)) = (&mut source, device) {
            let options = [("type", "nfs"), ("device", device)];
            driver.options = options
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into();
        }
        let spec = StackSpec {
            name: "shop".to_owned(),
            services: [("web".to_owned(), service("web", 1, source))].into(),
            ..StackSpec::default()
        };
        world.request(&Request::DeployStack { spec, prune: false })
    };
    deploy(Some(":/old")).unwrap();
    deploy(Some(":/new")).unwrap();
    let rejection = deploy(None).unwrap_err();
    assert!(rejection.message.contains("cannot be removed"), "{rejection:?}");
}

#[test]
fn rejects_adding_options_to_local_volume() {
    let mut world = World::new(1);
    add_node(&mut world, "n1");
    create(&mut world, service("db", 1, volume("data")));
    world.run_workers();
    let stored = world.view().service_by_name("db").unwrap();
    let mut spec = stored.spec.clone();
    if let MountSource::Volume { driver, .. } = &mut spec.task.container.mounts[0].source {
        driver.options = [("type", "nfs"), ("device", ":/new")]
            .map(|(key, value)| (key.into(), value.into()))
            .into();
    }
    let request = Request::UpdateService {
        reference: "db".to_owned(),
        version: stored.meta.version,
        spec,
        force: false,
    };
    let rejection = world.request(&request).unwrap_err();
    assert!(
        rejection.message.contains("would hide its files"),
        "{rejection:?}"
    );
}

#[test]
fn a_volume_that_binds_a_local_directory_holds_its_task() {
    let mut world = World::new(1);
    let first = add_node(&mut world, "n1");
    let mut source = volume("data");
    if let MountSource::Volume { driver, .. } = &mut source {
        let options = [("type", "none"), ("o", "bind"), ("device", "/srv/db")];
        driver.options = options.map(|(key, value)| (key.into(), value.into())).into();
    }
    create(&mut world, service("db", 1, source));
    give_volume(&mut world, &first, "data");
    add_node(&mut world, "n2");
    set_availability(&mut world, &first, Availability::Drain);
    world.run_workers();
    assert_eq!(nodes_of(&world, "db"), [None]);
    assert!(why(&world, "db").contains("volume data is on node n1, which is drained"));
}
