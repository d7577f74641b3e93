//! Tests of standalone containers: one task at a time, a new task for each start, and complete cleanup on
//! removal.

#[path = "containers/networks.rs"]
mod networks;

use super::world::{self, World};
use shoal_core::{
    model::{
        containers::{ContainerPhase, state},
        *,
    },
    request::{ContainerChange as Change, ContainerUpdate, Request, Response, rejection::RejectionCode},
    store::resolve::ContainerScope,
};
use std::{sync::Arc, time::Duration};

/// Creates a world with the named nodes, and returns it with their ids.
fn with_nodes(names: &[&str]) -> (World, Vec<NodeId>) {
    let mut world = World::new(7);
    let ids = names.iter().map(|name| {
        let (node, description) = world::node(&mut world.ids, name);
        let id = node.id.clone();
        world.add_node(node, description);
        id
    });
    let ids = ids.collect();
    world.run_workers();
    (world, ids)
}

fn container(name: &str, node: &NodeId, condition: RestartCondition) -> ServiceSpec {
    let mut spec = world::service(name, Mode::Replicated { replicas: 0 });
    spec.task.restart.condition = condition;
    spec.own = Some(StandaloneSpec {
        node: node.clone(),
        listed: false,
        unless_stopped: false,
        earlier_tasks: 0,
        awaits_client: false,
        created_with: String::new(),
        node_scoped: false,
    });
    spec
}

fn create(world: &mut World, spec: ServiceSpec) -> ServiceId {
    let any_node = false;
    match world.request(&Request::CreateContainer { spec, any_node }) {
        Ok(Response::Container { id, changed: true }) => id,
        other => panic!("{other:?}"),
    }
}

/// Applies a container operation and returns whether it changed anything.
fn change(world: &mut World, id: &ServiceId, change: Change) -> bool {
    let request = Request::ChangeContainer {
        of: ContainerScope::Cluster,
        reference: container_id(id),
        change,
    };
    match world.request(&request) {
        Ok(Response::Container { changed, .. }) => changed,
        other => panic!("{other:?}"),
    }
}

const START: Change = Change::Start { awaits_client: false };

fn stop() -> Change {
    Change::Stop(StopOptions::default())
}

fn tasks(world: &World, id: &ServiceId) -> Vec<Arc<Task>> {
    let mut tasks: Vec<_> = world.view().tasks_of_service(id).cloned().collect();
    tasks.sort_by_key(|task| task.sequence);
    tasks
}

fn phase(world: &World, id: &ServiceId) -> ContainerPhase {
    state(world.view(), world.view().service(id).unwrap()).phase
}

#[test]
fn each_start_creates_new_task() {
    let (mut world, nodes) = with_nodes(&["a", "b"]);
    let id = create(&mut world, container("box", &nodes[1], RestartCondition::None));
    world.run_workers();
    assert_eq!(
        (tasks(&world, &id).len(), phase(&world, &id)),
        (0, ContainerPhase::Created)
    );
    for run in 1..=3 {
        assert!(change(&mut world, &id, START));
        assert!(!change(&mut world, &id, START), "it is already started");
        world.run_workers();
        assert_eq!(phase(&world, &id), ContainerPhase::Running);
        let last = tasks(&world, &id).pop().unwrap();
        assert_eq!((last.sequence, last.node.as_ref()), (run, Some(&nodes[1])));
        world.end(&last.id, TaskState::Failed);
        world.run_workers();
        world.pass(Duration::from_secs(600));
        assert_eq!(phase(&world, &id), ContainerPhase::Exited);
        assert!(!change(&mut world, &id, stop()), "it has ended");
        let status = state(world.view(), world.view().service(&id).unwrap());
        assert_eq!((status.exit_code, status.restarts), (Some(1), 0));
    }
    assert_eq!(tasks(&world, &id).len(), 3);
}

#[test]
fn next_task_waits_until_previous_has_stopped() {
    let (mut world, nodes) = with_nodes(&["a"]);
    let id = create(&mut world, container("box", &nodes[0], RestartCondition::Any));
    change(&mut world, &id, START);
    world.run_workers();
    let restart = Change::Restart(StopOptions {
        grace: Some(Duration::ZERO),
        signal: None,
    });
    for (run, changes) in [(2, vec![stop(), START]), (3, vec![restart])] {
        for change in changes {
            assert!(self::change(&mut world, &id, change));
        }
        world.settle();
        let now = tasks(&world, &id);
        assert_eq!(now.last().unwrap().desired, DesiredState::Shutdown);
        assert_eq!(
            u64::try_from(now.len()).unwrap(),
            run - 1,
            "the old task still runs"
        );
        world.run_workers();
        let last = tasks(&world, &id).pop().unwrap();
        assert_eq!((last.sequence, last.status.state), (run, TaskState::Running));
        assert_eq!(last.restarts.count, 0);
    }
    // The policy restarts the container after it exits on its own, but not after a stop.
    let last = tasks(&world, &id).pop().unwrap();
    world.end(&last.id, TaskState::Complete);
    world.settle();
    assert_eq!(phase(&world, &id), ContainerPhase::Restarting);
    world.pass(Duration::from_secs(5));
    world.run_workers();
    assert_eq!(phase(&world, &id), ContainerPhase::Running);
    change(&mut world, &id, stop());
    world.run_workers();
    world.pass(Duration::from_secs(600));
    assert_eq!(phase(&world, &id), ContainerPhase::Exited);
    let ended = tasks(&world, &id).len();
    world.take_over();
    world.run_workers();
    assert_eq!(tasks(&world, &id).len(), ended);
}

#[test]
fn names_are_per_node_and_removal_deletes_tasks() {
    let (mut world, nodes) = with_nodes(&["a", "b"]);
    let web = world::service("web", Mode::Replicated { replicas: 1 });
    world.request(&Request::CreateService { spec: web }).unwrap();
    let spec = |node| container("web", node, RestartCondition::None);
    let ids = [
        create(&mut world, spec(&nodes[0])),
        create(&mut world, spec(&nodes[1])),
    ];
    let twice = Request::CreateContainer {
        spec: spec(&nodes[0]),
        any_node: false,
    };
    assert_eq!(world.request(&twice).unwrap_err().code, RejectionCode::Conflict);
    for (node, id) in nodes.iter().zip(&ids) {
        let request = Request::ChangeContainer {
            of: ContainerScope::Node(node.clone()),
            reference: "web".to_owned(),
            change: START,
        };
        let changed = true;
        let id = id.clone();
        assert_eq!(world.request(&request), Ok(Response::Container { id, changed }));
    }
    world.run_workers();
    let in_use = Request::ChangeContainer {
        of: ContainerScope::Cluster,
        reference: ids[0].to_string(),
        change: Change::Remove { force: false },
    };
    assert_eq!(world.request(&in_use).unwrap_err().code, RejectionCode::InUse);
    assert!(change(&mut world, &ids[0], Change::Rename("site".to_owned())));
    assert!(change(&mut world, &ids[0], Change::Remove { force: true }));
    world.settle();
    let killed = tasks(&world, &ids[0]).pop().unwrap();
    assert_eq!(killed.stop.signal.as_deref(), Some("KILL"));
    world.run_workers();
    assert_eq!(tasks(&world, &ids[0]), []);
    assert!(
        world.workers[&nodes[0]]
            .tasks
            .values()
            .all(|task| !task.standalone)
    );
    assert_eq!(phase(&world, &ids[1]), ContainerPhase::Running);
    assert!(world.view().service_by_name("web").is_some());
}

#[test]
fn live_update_does_not_restart_container() {
    let (mut world, nodes) = with_nodes(&["a"]);
    let id = create(&mut world, container("box", &nodes[0], RestartCondition::None));
    change(&mut world, &id, START);
    world.run_workers();
    let policy = RestartPolicy {
        condition: RestartCondition::Any,
        ..RestartPolicy::default()
    };
    let update = ContainerUpdate {
        restart: Some((policy, true)),
        ..ContainerUpdate::default()
    };
    assert!(change(&mut world, &id, Change::Update(Box::new(update.clone()))));
    assert!(!change(&mut world, &id, Change::Update(Box::new(update))));
    world.run_workers();
    world.pass(Duration::from_secs(60));
    let task = tasks(&world, &id).pop().unwrap();
    assert_eq!((task.sequence, task.status.state), (1, TaskState::Running));
    world.end(&task.id, TaskState::Complete);
    world.settle();
    assert_eq!(
        phase(&world, &id),
        ContainerPhase::Restarting,
        "the new policy applies"
    );
}

#[test]
fn auto_remove_ignores_a_task_that_only_prepared_the_files() {
    let (mut world, nodes) = with_nodes(&["a"]);
    let mut spec = container("box", &nodes[0], RestartCondition::None);
    spec.lifecycle.is_removed_at_end = true;
    let id = create(&mut world, spec);
    change(&mut world, &id, START);
    world.settle();
    change(&mut world, &id, Change::Stop(StopOptions::default()));
    world.run_workers();
    assert_eq!(phase(&world, &id), ContainerPhase::Created);
    assert_eq!(tasks(&world, &id).len(), 1);
    change(&mut world, &id, START);
    world.run_workers();
    let task = tasks(&world, &id).pop().unwrap();
    world.end(&task.id, TaskState::Complete);
    world.pass(Duration::from_secs(5));
    assert!(world.view().service(&id).is_none());
}

#[test]
fn container_stays_on_node_and_is_removed_with_it() {
    let (mut world, nodes) = with_nodes(&["a", "b"]);
    let id = create(&mut world, container("box", &nodes[0], RestartCondition::Any));
    change(&mut world, &id, START);
    world.run_workers();
    world.workers.get_mut(&nodes[0]).unwrap().silent = true;
    world.pass(Duration::from_secs(120));
    let now = tasks(&world, &id);
    assert_eq!((now.len(), now[0].desired), (1, DesiredState::Running));
    let request = Request::RemoveNode {
        reference: nodes[0].to_string(),
        force: true,
    };
    world.request(&request).unwrap();
    world.run_workers();
    assert!(world.view().service(&id).is_none() && tasks(&world, &id).is_empty());
}

#[test]
fn picks_eligible_node_unless_pinned() {
    let (mut world, nodes) = with_nodes(&["a", "b"]);
    let drain = |world: &mut World, node: &NodeId| {
        let found = world.view().node(node).unwrap().clone();
        let spec = NodeSpec {
            availability: Availability::Drain,
            ..found.spec.clone()
        };
        let request = Request::UpdateNode {
            reference: node.to_string(),
            version: found.meta.version,
            spec,
        };
        world.request(&request).unwrap();
    };
    drain(&mut world, &nodes[0]);
    for (any_node, expect) in [(true, &nodes[1]), (false, &nodes[0])] {
        let spec = container("box", &nodes[0], RestartCondition::None);
        let Ok(Response::Container { id, .. }) = world.request(&Request::CreateContainer { spec, any_node })
        else {
            panic!("refused")
        };
        let standalone = world.view().service(&id).unwrap().spec.own.clone();
        assert_eq!(&standalone.unwrap().node, expect);
    }
}

#[test]
fn a_container_shares_namespaces_by_id_across_a_rename() {
    let (mut world, nodes) = with_nodes(&["a"]);
    let owner = create(&mut world, container("owner", &nodes[0], RestartCondition::None));
    let mut spec = container("sharer", &nodes[0], RestartCondition::None);
    spec.task.container.pid_service = Some(container_id(&owner));
    let sharer = create(&mut world, spec);
    change(&mut world, &sharer, START);
    world.run_workers();
    assert_eq!(phase(&world, &sharer), ContainerPhase::Created);
    change(&mut world, &owner, START);
    world.run_workers();
    change(
        &mut world,
        &owner,
        Change::Rename(format!("{}_", "x".repeat(300))),
    );
    world.run_workers();
    assert_eq!(phase(&world, &sharer), ContainerPhase::Running);
    let shared = tasks(&world, &sharer).pop().unwrap().network_container.clone();
    assert_eq!(shared, tasks(&world, &owner).pop().unwrap().status.container);
}

#[test]
fn an_update_changes_only_the_given_limits() {
    use shoal_core::model::{CpuNanos, LiveLimits};
    let (mut world, nodes) = with_nodes(&["a"]);
    let mut spec = container("box", &nodes[0], RestartCondition::None);
    spec.task.container.limits.cpu = Some(CpuNanos(500_000_000));
    spec.task.container.limits.pids = Some(32);
    spec.task.container.cpu_shares = Some(512);
    let id = create(&mut world, spec);
    let mut limits = LiveLimits::default();
    limits.limits.pids = Some(0);
    limits.cgroup.cpu_quota = Some(20_000);
    let update = ContainerUpdate {
        restart: None,
        limits: limits.clone(),
    };
    change(&mut world, &id, Change::Update(Box::new(update)));
    limits.cpu_shares = Some(512);
    assert_eq!(
        LiveLimits::of(&world.view().service(&id).unwrap().spec.task.container),
        limits
    );
}
