//! Tests that standalone containers belong to their node: through drains, outages and changes of cluster.

use super::{
    node_scope::{Fixture, START, bridge, change, container, network_use, port, secret},
    world::{self, World},
};
use shoal_core::{
    model::{
        containers::{ContainerPhase, state},
        *,
    },
    request::{ClusterKind, Request, rejection::RejectionCode},
    store::transfer,
};
use std::time::Duration;

fn set_node(f: &mut Fixture, edit: impl FnOnce(&mut NodeSpec)) {
    let node = f.world.view().node(&f.own).unwrap().clone();
    let mut spec = node.spec.clone();
    edit(&mut spec);
    let request = Request::UpdateNode {
        reference: f.own.to_string(),
        version: node.meta.version,
        spec,
    };
    f.world.request(&request).unwrap();
}

fn task_ids(world: &World, node: &NodeId) -> Vec<TaskId> {
    let live = world
        .view()
        .tasks_on_node(node)
        .filter(|task| task.desired == DesiredState::Running);
    live.map(|task| task.id.clone()).collect()
}

#[test]
fn containers_start_and_keep_running_on_a_paused_drained_or_down_node() {
    for availability in [Availability::Pause, Availability::Drain] {
        let mut f = Fixture::new();
        set_node(&mut f, |spec| spec.availability = availability);
        f.create(container("app", &f.own.clone(), 1));
        let mut spec = container("sidecar", &f.own, 1);
        spec.task.container.pid_service = Some("app".to_owned());
        f.create(spec);
        f.world.run_workers();
        assert_eq!([f.phase("app"), f.phase("sidecar")], [ContainerPhase::Running; 2]);
        let before = task_ids(&f.world, &f.own);
        assert_eq!(before.len(), 2);

        f.world.workers.get_mut(&f.own).unwrap().silent = true;
        f.world.pass(Duration::from_secs(120));
        let node = f.world.view().node(&f.own).unwrap().clone();
        assert_eq!(node.status.state, NodeState::Down);
        f.world.workers.get_mut(&f.own).unwrap().silent = false;
        f.world.open_session(&f.own, node.description.clone().unwrap());
        f.world.run_workers();
        assert_eq!(task_ids(&f.world, &f.own), before);
    }
}

/// Gives the node a bridge network, a running `--rm` container with a secret, and one that has exited.
fn with_containers() -> Fixture {
    let mut f = Fixture::new();
    let spec = bridge("mine", &f.own);
    f.world.request(&Request::CreateNetwork { spec }).unwrap();
    let mut spec = container("app", &f.own, 1);
    spec.lifecycle.is_removed_at_end = true;
    spec.task.networks = vec![network_use("private"), network_use("mine")];
    spec.task.container.payloads = vec![secret()];
    spec.ports = vec![port(80, PortMode::Ingress)];
    f.create(spec);
    let done = f.create(container("done", &f.own.clone(), 1));
    f.world.run_workers();
    let task = f.world.view().tasks_of_service(&done).next().unwrap().id.clone();
    f.world.end(&task, TaskState::Failed);
    f.world.run_workers();
    f
}

#[test]
fn containers_move_to_another_cluster_with_their_ids() {
    let old = with_containers();
    let exported = transfer::export(old.world.view(), &old.own).unwrap();
    let mut world = World::new(8);
    let [(node, description), (second, _)] = ["own", "second"].map(|name| world::node(&mut world.ids, name));
    let import = |node: &NodeId| Request::AsNode {
        node: node.clone(),
        request: Box::new(Request::ImportContainers(exported.clone())),
    };
    for node in [&node, &second] {
        world.request(&world::add_node_request(node.clone())).unwrap();
    }
    world.request(&import(&node.id)).unwrap();
    let rejection = world.request(&import(&second.id)).unwrap_err();
    assert_eq!(rejection.code, RejectionCode::Conflict);
    let hint = rejection.hint.unwrap();
    assert!(hint.contains(&format!("node rm --force {}", node.id)), "{hint}");
    let have_started = |world: &World| transfer::export(world.view(), &node.id).unwrap().have_started();
    world.settle();
    assert!(!have_started(&world));
    world.add_node(node.clone(), description);
    world.run_workers();
    world.pass(Duration::from_secs(2));
    assert!(have_started(&world));
    let message = world.request(&import(&node.id)).unwrap_err().message;
    assert!(message.contains("after it has joined"), "{message}");

    for (name, phase) in [("app", ContainerPhase::Running), ("done", ContainerPhase::Exited)] {
        let before = old.world.view().container_by_name(&old.own, name).unwrap();
        let after = world.view().container_by_name(&node.id, name).unwrap();
        assert_eq!((&after.id, state(world.view(), after).phase), (&before.id, phase));
        let last_run = state(old.world.view(), before).task.unwrap();
        assert!(
            world.workers[&node.id].tasks.contains_key(&last_run.id),
            "the node would drop its files"
        );
    }
    let app = world.view().container_by_name(&node.id, "app").unwrap();
    assert_eq!(app.spec.task.networks, [network_use("mine")]);
    assert_eq!(
        (app.payloads.len(), app.endpoint.ports[0].mode),
        (0, PortMode::Host)
    );
    world.request(&change("done", START)).unwrap();
}

#[test]
fn an_outdated_export_neither_loses_files_nor_repeats_a_finished_run() {
    let mut f = Fixture::new();
    for (name, condition) in [("job", RestartCondition::None), ("server", RestartCondition::Any)] {
        let mut spec = container(name, &f.own, 1);
        spec.task.restart.condition = condition;
        f.create(spec);
    }
    let mut spec = container("once", &f.own, 1);
    spec.lifecycle.is_removed_at_end = true;
    f.create(spec);
    f.world.run_workers();
    let view = f.world.view();
    let exported = transfer::export(view, &f.own).unwrap();
    // Returns the name of each container that is kept, followed by `+` if it will start.
    let kept = |local: &[(&str, bool)]| {
        let id = |name: &str| {
            let found = view.container_by_name(&f.own, name);
            found.map_or_else(|| name.to_owned(), |found| container_id(&found.id))
        };
        let local = local.iter().map(|(name, runs)| (id(name), *runs)).collect();
        let containers = exported.clone().reconcile(&local)?.containers;
        let mut names: Vec<_> = containers
            .iter()
            .map(|container| match container.spec.mode {
                Mode::Replicated { replicas: 0 } => container.spec.name.clone(),
                _ => format!("{}+", container.spec.name),
            })
            .collect();
        names.sort();
        Some(names.join(" "))
    };
    let running = [("job", true), ("once", true), ("server", true)];
    assert_eq!(kept(&running).unwrap(), "job+ once+ server+");
    assert_eq!(kept(&[("job", false), ("server", false)]).unwrap(), "job server+");
    assert_eq!(kept(&[]).unwrap(), "job server");
    assert_eq!(kept(&[("job", true), ("newer", false)]), None);
}

#[test]
fn a_node_that_has_left_frees_the_ids_of_its_containers() {
    let mut f = Fixture::new();
    let id = f.create(container("app", &f.own.clone(), 1));
    f.world.run_workers();
    f.world.workers.get_mut(&f.own).unwrap().silent = true;
    f.world.pass(Duration::from_secs(120));
    let removal = shoal_core::request::ContainerChange::Remove { force: true };
    f.as_node(change("app", removal)).unwrap();
    f.world.settle();
    let view = f.world.view();
    assert_eq!(view.tasks_of_service(&id).count(), 0);
    assert_eq!(view.revisions_of_service(&id).count(), 0);
}

#[test]
fn dissolving_keeps_bridge_networks_and_does_not_restart_containers() {
    let mut f = with_containers();
    set_node(&mut f, |spec| spec.role = Role::Manager);
    let before = task_ids(&f.world, &f.own);
    let tokens = f.world.view().cluster().unwrap().status.join_tokens.clone();
    let node = f.own.clone();
    let convert = |to| Request::ConvertCluster {
        node: node.clone(),
        to,
    };
    let is_implicit = |world: &World| world.view().cluster().unwrap().spec.is_implicit;
    f.world.workers.get_mut(&f.other).unwrap().silent = true;
    for _ in 0..10 {
        if !is_implicit(&f.world) {
            f.world.request(&convert(ClusterKind::Implicit)).unwrap();
        }
    }
    f.world.run_workers();
    let view = f.world.view();
    assert!(is_implicit(&f.world) && !transfer::has_cluster_objects(view) && view.node_count() == 1);
    let rotated = &view.cluster().unwrap().status.join_tokens;
    assert!(rotated.worker != tokens.worker && rotated.manager != tokens.manager);
    let active = view.networks().filter(|network| !network.status.removed);
    let mut networks: Vec<_> = active.map(|network| network.spec.name.as_str()).collect();
    networks.sort_unstable();
    assert_eq!(networks, ["ingress", "mine"]);

    let to = ClusterKind::Ordinary {
        spec: Box::default(),
        availability: Availability::Drain,
    };
    f.world.request(&convert(to)).unwrap();
    f.world.run_workers();
    assert!(!is_implicit(&f.world));
    assert_eq!(task_ids(&f.world, &f.own), before);
    assert_eq!(
        [f.phase("app"), f.phase("done")],
        [ContainerPhase::Running, ContainerPhase::Exited]
    );
}
