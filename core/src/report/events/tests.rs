//! Tests of the events for task lifecycles and updates, and of event filters.

use super::*;
use crate::{
    model::{
        DesiredState, IdGen, Meta, Mode, Node, NodeId, NodeSpec, NodeState, NodeStatus, RestartHistory, Role,
        Service, ServiceEndpoint, ServiceId, ServiceSpec, Slot, StandaloneSpec, Task, TaskId, TaskReason,
        TaskState, TaskStatus, Timestamp,
    },
    store::{ApplyOutcome, Change, Entry, Event, ObjectKey, Store},
};

/// A store that derives events from its changes.
struct World {
    store: Store,
    index: u64,
    removed: RemovedOwners,
}

impl World {
    fn apply(&mut self, changes: Vec<Change>) -> Vec<ClusterEvent> {
        let before = self.store.snapshot();
        let changes = self.commit(changes);
        from_changes(&changes, &before, &self.store.snapshot(), &mut self.removed)
    }

    fn commit(&mut self, changes: Vec<Change>) -> Vec<Event> {
        let before = self.store.snapshot();
        self.index += 1;
        let entry = Entry {
            min_version: 1,
            term: 1,
            planned_after: before.last_effective_index(),
            wall: WallTime(7),
            changes,
            ..Entry::default()
        };
        let ApplyOutcome::Applied(changes) = self.store.apply(self.index, 1, entry) else {
            panic!("dropped");
        };
        changes
    }

    /// Applies a change and returns one line per event: `TYPE NAME ACTION (attributes)`.
    fn event_lines(&mut self, change: impl Into<Change>) -> Vec<String> {
        let line = |event: &ClusterEvent| {
            let attributes: Vec<String> = event
                .attributes
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            format!(
                "{} {} {} ({})",
                event.object.subject.name(),
                event.object.name,
                event.action.name(),
                attributes.join(", ")
            )
        };
        self.apply(vec![change.into()]).iter().map(line).collect()
    }
}

fn service(ids: &mut IdGen) -> Service {
    Service {
        pending: None,
        release: Default::default(),
        id: ServiceId::mint(ids),
        meta: Meta::default(),
        spec: ServiceSpec {
            name: "web".to_owned(),
            labels: Labels::from([("tier".to_owned(), "front".to_owned())]),
            ..ServiceSpec::default()
        },
        revision: 1,
        stack: None,
        endpoint: ServiceEndpoint::default(),
        update: None,
        payloads: Vec::new(),
        awaits_dependencies: false,
        previous_revision: None,
        volume_nodes: Default::default(),
        removal: None,
        previous_spec: None,
        automation: Default::default(),
    }
}

fn node(ids: &mut IdGen) -> Node {
    Node {
        id: NodeId::mint(ids),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Worker,
            availability: crate::model::Availability::Active,
        },
        description: Some(crate::model::NodeDescription {
            hostname: "host".to_owned(),
            ..Default::default()
        }),
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    }
}

fn task(ids: &mut IdGen, service: &Service, node: &Node) -> Task {
    Task {
        id: TaskId::mint(ids),
        meta: Meta::default(),
        service: service.id.clone(),
        revision: 1,
        slot: Slot::Replica(2),
        node: Some(node.id.clone()),
        attachments: Vec::new(),
        desired: DesiredState::Running,
        status: TaskStatus {
            state: TaskState::Assigned,
            attempt: 0,
            message: String::new(),
            error: None,
            exit_code: None,
            container: None,
            pid: None,
            at: Timestamp::ZERO,
            wall: WallTime(0),
            started: None,
            reason: None,
            oom_kills: 0,
            has_anonymous_volumes: false,
            listening: Default::default(),
        },
        not_before: None,
        sequence: 1,
        restarts: RestartHistory::default(),
        wait: None,
        stop: Default::default(),
        run: 0,
        dismissed: false,
        is_provisional: false,
        generic: Default::default(),
        network_container: None,
    }
}

fn world() -> (World, Service, Node, Task) {
    let ids = &mut IdGen::from_number(1);
    let service = service(ids);
    let node = node(ids);
    let task = task(ids, &service, &node);
    let mut world = World {
        store: Store::new(),
        index: 0,
        removed: RemovedOwners::default(),
    };
    assert_eq!(world.event_lines(service.clone()), ["service web create ()"]);
    assert_eq!(world.event_lines(node.clone()), ["node host create ()"]);
    assert_eq!(world.event_lines(task.clone()), ["task web.2 create ()"]);
    (world, service, node, task)
}

#[test]
fn task_lifecycle_events() {
    let (mut world, service, _, mut task) = world();
    let mut step = |change: &dyn Fn(&mut TaskStatus), expect: &[&str]| {
        change(&mut task.status);
        assert_eq!(world.event_lines(task.clone()), expect);
    };
    step(&|status| status.state = TaskState::Preparing, &[]);
    let up = |status: &mut TaskStatus| {
        status.state = TaskState::Starting;
        status.pid = Some(9);
    };
    step(&up, &["task web.2 start ()"]);
    let running = |status: &mut TaskStatus| status.state = TaskState::Running;
    step(&running, &["task web.2 health_status: healthy ()"]);
    step(&|status| status.message = "started".to_owned(), &[]);
    let failing = |status: &mut TaskStatus| {
        status.error = Some("unhealthy: no answer".to_owned());
        status.reason = Some(TaskReason::Unhealthy);
    };
    step(
        &failing,
        &["task web.2 health_status: unhealthy (error=unhealthy: no answer)"],
    );
    let ended = |status: &mut TaskStatus| {
        status.state = TaskState::Failed;
        status.exit_code = Some(143);
    };
    step(
        &ended,
        &["task web.2 die (error=unhealthy: no answer, exitCode=143, state=failed)"],
    );
    // A partitioned node restarted the task and reports it later.
    let again = |status: &mut TaskStatus| {
        status.attempt = 1;
        status.state = TaskState::Running;
        status.error = None;
        status.reason = None;
        status.exit_code = None;
    };
    step(&again, &["task web.2 restart ()"]);
    let killed = |status: &mut TaskStatus| {
        status.state = TaskState::Failed;
        status.exit_code = Some(137);
        status.reason = Some(TaskReason::OutOfMemory);
        status.error = Some("out of memory: the kernel killed a process".to_owned());
    };
    let die = "task web.2 die (error=out of memory: the kernel killed a process, exitCode=137, state=failed)";
    step(&killed, &["task web.2 oom ()", die]);
    // The task keeps its name when its service is deleted in the same entry.
    let gone = [ObjectKey::Service(service.id), ObjectKey::Task(task.id)];
    let events = world.apply(gone.map(Change::Delete).into());
    let names: Vec<&str> = events.iter().map(|event| event.object.name.as_str()).collect();
    assert_eq!(names, ["web", "web.2"]);
    assert!(events.iter().all(|event| event.action == EventAction::Remove));
    assert_eq!(events[1].display_attributes()["node"], "host");
}

#[test]
fn task_keeps_name_of_removed_service() {
    let (mut world, service, _, mut task) = world();
    task.status.state = TaskState::Running;
    world.event_lines(task.clone());
    world.event_lines(Change::Delete(ObjectKey::Service(service.id)));
    let last = world.event_lines(Change::Delete(ObjectKey::Task(task.id)));
    assert_eq!(last, ["task web.2 die ()", "task web.2 remove ()"]);
    assert!(world.removed.services.is_empty());
}

#[test]
fn update_events_list_changed_values() {
    let (mut world, mut service, mut node, _) = world();
    service.awaits_dependencies = true;
    assert!(world.event_lines(service.clone()).is_empty());
    service.spec.mode = Mode::Replicated { replicas: 3 };
    assert_eq!(
        world.event_lines(service),
        ["service web update (replicas.new=3, replicas.old=1)"]
    );
    node.status.state = NodeState::Down;
    assert_eq!(
        world.event_lines(node),
        ["node host update (state.new=down, state.old=ready)"]
    );
}

#[test]
fn filters() {
    let (mut world, service, node, mut task) = world();
    task.status.state = TaskState::Failed;
    let event = world.apply(vec![task.into()]).remove(0);
    let pairs = |text: &str| -> Vec<(String, String)> {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    };
    let short = &service.id.as_str()[..12];
    for (text, expect) in [
        ("", true),
        ("type=task", true),
        ("type=service", false),
        ("type=service type=task event=die", true),
        ("type=task event=create", false),
        ("service=web", true),
        (&format!("service={short}"), true),
        ("service=db", false),
        ("task=web.2", true),
        ("node=host service=web", true),
        (&format!("node={}", node.id), true),
        ("label=tier", true),
        ("label=tier=front", true),
        ("label=tier=back", false),
    ] {
        let filter = EventFilter::new(pairs(text)).unwrap();
        assert_eq!(filter.matches(&event), expect, "{text}");
    }
    for text in ["type=container", "event=explode", "colour=red", "service="] {
        assert!(EventFilter::new(pairs(text)).is_err(), "{text}");
    }
    let many = vec![("type".to_owned(), "task".to_owned()); 101];
    assert_eq!(EventFilter::new(many), Err(FilterError::TooMany { found: 101 }));
}

fn standalone(service: &mut Service, node: &Node) {
    service.spec.own = Some(StandaloneSpec {
        node: node.id.clone(),
        listed: false,
        unless_stopped: false,
        earlier_tasks: 0,
        awaits_client: false,
        created_with: String::new(),
        node_scoped: false,
    });
}

#[test]
fn standalone_container_is_healthy_only_when_it_says_so() {
    let (mut world, mut service, node, mut task) = world();
    standalone(&mut service, &node);
    world.event_lines(service);
    task.status.pid = Some(9);
    for (state, reason, expect) in [
        (TaskState::Starting, None, &["task web.2 start ()"][..]),
        (TaskState::Running, None, &[]),
        (
            TaskState::Running,
            Some(TaskReason::CheckFailing),
            &["task web.2 health_status: unhealthy ()"],
        ),
        (
            TaskState::Running,
            Some(TaskReason::CheckPassing),
            &["task web.2 health_status: healthy ()"],
        ),
        (TaskState::Running, Some(TaskReason::Paused), &[]),
    ] {
        task.status.state = state;
        task.status.reason = reason;
        assert_eq!(world.event_lines(task.clone()), expect, "{reason:?}");
    }
}

impl World {
    /// Applies changes and describes those that concern each of the nodes.
    fn node_changes(&mut self, changes: Vec<Change>, nodes: [&Node; 2]) -> [String; 2] {
        let entry = self.commit(changes);
        let view = self.store.snapshot();
        let line = |change: NodeChange| match change {
            NodeChange::Container(what, service) => format!("{what:?} {}", service.spec.name),
            NodeChange::Object(event) => format!("{} {} {:?}", event.kind, event.action, event.attributes),
        };
        nodes.map(|node| {
            changes_for_node(&entry, &view, &node.id)
                .into_iter()
                .map(line)
                .collect()
        })
    }
}

#[test]
fn nodes_get_their_own_containers_and_only_managers_get_services() {
    let (mut world, mut web, worker, _) = world();
    let ids = &mut IdGen::from_number(2);
    let mut manager = node(ids);
    let mut own = service(ids);
    manager.spec.role = Role::Manager;
    own.spec.name = "own".to_owned();
    standalone(&mut own, &worker);
    let mut run = task(ids, &own, &worker);
    let mut apply = |changes: Vec<Change>| world.node_changes(changes, [&worker, &manager]);
    assert_eq!(
        apply(vec![manager.clone().into()]),
        ["", r#"node create {"name": "host"}"#]
    );
    web.spec.mode = Mode::Replicated { replicas: 3 };
    let scaled = r#"service update {"name": "web", "replicas.new": "3", "replicas.old": "1"}"#;
    assert_eq!(apply(vec![web.into()]), ["", scaled]);
    assert_eq!(
        apply(vec![own.clone().into(), run.clone().into()]),
        ["Created own", ""]
    );
    own.spec.name = "new".to_owned();
    assert_eq!(apply(vec![own.clone().into()]), ["Renamed new", ""]);
    own.spec.task.container.cpu_shares = Some(2);
    assert_eq!(apply(vec![own.clone().into()]), ["Updated new", ""]);
    own.spec.own.as_mut().unwrap().earlier_tasks = 1;
    assert_eq!(apply(vec![own.clone().into()]), ["", ""], "a start stops no task");
    own.spec.own.as_mut().unwrap().earlier_tasks = 2;
    run.desired = DesiredState::Shutdown;
    assert_eq!(
        apply(vec![own.clone().into(), run.into()]),
        ["Restarting new", ""]
    );
    assert_eq!(
        apply(vec![Change::Delete(ObjectKey::Service(own.id))]),
        ["Removed new", ""]
    );
}

#[test]
fn each_eviction_from_a_trash_is_one_event() {
    let mut world = World {
        store: Store::new(),
        index: 0,
        removed: RemovedOwners::default(),
    };
    let mut node = node(&mut IdGen::from_number(1));
    world.event_lines(node.clone());
    let mut report = |evicted: &[(&str, &str)]| {
        let evicted = evicted
            .iter()
            .map(|(id, name)| ((*id).to_owned(), (*name).to_owned()));
        node.description.as_mut().unwrap().evicted_volumes = evicted.collect();
        world.event_lines(node.clone())
    };
    assert_eq!(report(&[("b2", "data")]), ["volume data evict (deleted=b2)"]);
    assert_eq!(
        report(&[("a1", "data"), ("b2", "data")]),
        ["volume data evict (deleted=a1)"]
    );
    assert_eq!(report(&[]), [""; 0]);
}
