//! Tests of which nodes receive which network table entries, and when. After every step the accumulated diffs
//! are compared with the full tables, here and in the planning property tests.

use super::status;
use crate::{
    model::*,
    plan::dispatcher::*,
    store::{ApplyOutcome, Change, Entry, Event, ObjectKey, Store, check},
};
use std::collections::BTreeMap;

struct World {
    store: Store,
    sessions: Sessions,
    ids: IdGen,
    held: BTreeMap<NodeId, (Position, NetworkTables)>,
    index: u64,
    ingress: NetworkId,
}

impl World {
    fn new() -> Self {
        let mut ids = IdGen::from_number(1);
        let mut world = Self {
            store: Store::new(),
            sessions: Sessions::new(),
            ingress: NetworkId::mint(&mut ids),
            ids,
            held: BTreeMap::new(),
            index: 0,
        };
        let ingress = network(&world.ingress, INGRESS, 0);
        world.apply(vec![ingress.into()]);
        world
    }

    fn store(&mut self, changes: Vec<Change>) -> Vec<Event> {
        self.index += 1;
        let entry = Entry {
            min_version: 1,
            term: 1,
            planned_after: self.store.view().last_effective_index(),
            changes,
            ..Entry::default()
        };
        let ApplyOutcome::Applied(events) = self.store.apply(self.index, 1, entry) else {
            panic!("dropped");
        };
        events
    }

    /// Delivers the events and returns each node's diff as a sorted summary such as `+web`, `-web`.
    fn dispatch_events(&mut self, events: &[Event]) -> BTreeMap<NodeId, Vec<String>> {
        let view = self.store.snapshot();
        let mut diffs = BTreeMap::new();
        for (node, assignments) in self.sessions.handle(&view, events) {
            let (position, tables) = self.held.get_mut(&node).unwrap();
            assert_eq!(assignments.prev, Some(*position));
            *position = assignments.position;
            let before = tables.clone();
            tables.apply(&assignments.tables);
            diffs.insert(node, summarize(&before, &assignments.tables));
        }
        for (node, (_, tables)) in &self.held {
            assert_eq!(check::tables(&view, node, tables), Vec::<String>::new());
        }
        diffs
    }

    fn apply(&mut self, changes: Vec<Change>) -> BTreeMap<NodeId, Vec<String>> {
        let events = self.store(changes);
        self.dispatch_events(&events)
    }

    fn open(&mut self) -> NodeId {
        let id = NodeId::mint(&mut self.ids);
        self.apply(vec![node(&id, "", NodeState::Ready).into()]);
        let node = id;
        let full = self.sessions.open(&self.store.snapshot(), &node).full();
        let mut tables = NetworkTables::default();
        tables.apply(&full.tables);
        self.held.insert(node.clone(), (full.position, tables));
        node
    }

    fn network(&mut self, name: &str, n: u8) -> NetworkId {
        let id = NetworkId::mint(&mut self.ids);
        self.apply(vec![network(&id, name, n).into()]);
        id
    }

    fn service(&mut self, name: &str, networks: &[&NetworkId], published: Option<u16>) -> Service {
        let service = Service {
            pending: None,
            release: Default::default(),
            id: ServiceId::mint(&mut self.ids),
            meta: Meta::default(),
            spec: ServiceSpec {
                name: name.to_owned(),
                labels: Labels::new(),
                mode: Mode::Replicated { replicas: 1 },
                task: TaskSpec::default(),
                ports: Vec::new(),
                ..ServiceSpec::default()
            },
            revision: 1,
            stack: None,
            endpoint: ServiceEndpoint {
                networks: networks
                    .iter()
                    .map(|network| ResolvedNetworkUse {
                        network: (*network).clone(),
                        aliases: Vec::new(),
                        addresses: Default::default(),
                    })
                    .collect(),
                vips: Vec::new(),
                ports: published.map(port).into_iter().collect(),
                reserved: Vec::new(),
            },
            update: None,
            awaits_dependencies: false,
            payloads: Vec::new(),
            previous_revision: None,
            volume_nodes: Default::default(),
            removal: None,
            previous_spec: None,
            automation: Default::default(),
        };
        self.apply(vec![revision(&service).into(), service.clone().into()]);
        service
    }

    /// Creates a newly assigned task of the service.
    fn task(&mut self, service: &Service, node: &NodeId) -> Task {
        let networks = service.endpoint.networks.iter();
        let task = Task {
            id: TaskId::mint(&mut self.ids),
            meta: Meta::default(),
            service: service.id.clone(),
            revision: 1,
            slot: Slot::Replica(1),
            node: Some(node.clone()),
            attachments: networks.map(|used| self.attachment(&used.network)).collect(),
            generic: Default::default(),
            desired: DesiredState::Running,
            status: status(TaskState::Assigned, 0),
            not_before: None,
            network_container: None,
            sequence: 1,
            restarts: RestartHistory::default(),
            wait: None,
            stop: Default::default(),
            run: 0,
            dismissed: false,
            is_provisional: false,
        };
        self.apply(vec![task.clone().into()]);
        task
    }

    fn attachment(&self, network: &NetworkId) -> Attachment {
        let number = self.store.view().free_number(network, 1);
        let of = self.store.view().network(network).unwrap();
        Attachment {
            network: network.clone(),
            number,
            addresses: crate::plan::allocator::addresses(of, number),
        }
    }

    fn set_state(&mut self, task: &mut Task, state: TaskState) -> BTreeMap<NodeId, Vec<String>> {
        task.status.state = state;
        self.apply(vec![task.clone().into()])
    }
}

fn revision(service: &Service) -> Revision {
    Revision {
        key: RevisionKey {
            service: service.id.clone(),
            number: service.revision,
        },
        meta: Meta::default(),
        task: TaskSpec::default(),
        ports: service.endpoint.ports.clone(),
        networks: service.endpoint.networks.clone(),
        payloads: Vec::new(),
        docker_spec: String::new(),
        publish_from: Vec::new(),
        outcome: Default::default(),
        completion: None,
    }
}

fn network(id: &NetworkId, name: &str, n: u8) -> Network {
    Network {
        id: id.clone(),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: name.to_owned(),
            ingress: name == INGRESS,
            ..NetworkSpec::default()
        },
        stack: None,
        status: NetworkStatus {
            v4: Some(format!("10.{n}.0.0/16").parse().unwrap()),
            ..NetworkStatus::default()
        },
    }
}

fn port(published: u16) -> PublishedPort {
    PublishedPort {
        published_last: 0,
        target: 80,
        published,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    }
}

fn summarize(before: &NetworkTables, diff: &TablesDiff) -> Vec<String> {
    let mut words = Vec::new();
    for (id, network) in &diff.networks {
        words.push(match network {
            Some(network) => format!("+{}", network.name),
            None => format!("-{}", before.networks[id].name),
        });
    }
    for (id, service) in &diff.services {
        words.push(match service {
            Some(service) => format!("+{}", service.name),
            None => format!("-{}", before.services[id].name),
        });
    }
    for (id, endpoint) in &diff.endpoints {
        words.push(match endpoint {
            Some(endpoint) if endpoint.draining => "~endpoint".to_owned(),
            Some(_) => "+endpoint".to_owned(),
            None => {
                assert!(before.endpoints.contains_key(id), "removed an unknown endpoint");
                "-endpoint".to_owned()
            }
        });
    }
    words.sort();
    words
}

fn node_diff(node: &NodeId, words: &[&str]) -> (NodeId, Vec<String>) {
    (
        node.clone(),
        words.iter().map(|word| (*word).to_owned()).collect(),
    )
}

#[test]
fn endpoint_is_listed_while_running_and_drains_before_removal() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let here = world.open();
    let there = world.open();
    let elsewhere = world.open();
    let mut first = world.task(&web, &here);
    world.set_state(&mut first, TaskState::Running);
    let mut second = world.task(&web, &there);
    for state in [TaskState::Preparing, TaskState::Ready, TaskState::Starting] {
        assert_eq!(world.set_state(&mut second, state), BTreeMap::new(), "{state:?}");
    }
    let both = |word: &str| BTreeMap::from([node_diff(&here, &[word]), node_diff(&there, &[word])]);
    assert_eq!(
        world.set_state(&mut second, TaskState::Running),
        both("+endpoint")
    );
    second.desired = DesiredState::Shutdown;
    assert_eq!(world.apply(vec![second.clone().into()]), both("~endpoint"));
    let diffs = world.set_state(&mut second, TaskState::Shutdown);
    assert_eq!(diffs[&here], ["-endpoint"]);
    assert_eq!(
        diffs[&there],
        ["-endpoint", "-endpoint", "-front", "-web"],
        "the node has no task left in the network"
    );
    assert_eq!(world.held[&elsewhere].1.endpoints, BTreeMap::new());
}

#[test]
fn node_has_network_only_while_it_has_tasks_there() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let back = world.network("back", 2);
    let web = world.service("web", &[&front], None);
    let db = world.service("db", &[&front, &back], None);
    let here = world.open();
    let there = world.open();
    let mut task = world.task(&db, &here);
    world.set_state(&mut task, TaskState::Running);
    assert_eq!(world.held[&there].1.services, BTreeMap::new());
    let events = world.store(vec![]);
    assert_eq!(world.dispatch_events(&events), BTreeMap::new());
    let mut other = world.task(&web, &there);
    let names = |world: &World, node: &NodeId| -> Vec<String> {
        let tables = &world.held[node].1;
        let networks = tables.networks.values().map(|network| network.name.clone());
        let services = tables.services.values().map(|service| service.name.clone());
        let mut names: Vec<_> = networks.chain(services).collect();
        names.sort();
        names
    };
    assert_eq!(names(&world, &there), ["db", "front", "ingress", "web"]);
    assert_eq!(names(&world, &here), ["back", "db", "front", "ingress", "web"]);
    assert_eq!(world.held[&there].1.endpoints.len(), 1);
    world.set_state(&mut other, TaskState::Failed);
    assert_eq!(names(&world, &there), ["ingress"]);
    let deleted = Change::Delete(ObjectKey::Task(task.id.clone()));
    let diffs = world.apply(vec![deleted]);
    assert_eq!(diffs[&here], ["-back", "-db", "-endpoint", "-front", "-web"]);
}

#[test]
fn published_services_reach_every_node() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let here = world.open();
    let there = world.open();
    let mut web = world.service("web", &[&front], Some(8080));
    assert_eq!(world.held[&there].1.services.len(), 1);
    let mut task = world.task(&web, &here);
    assert_eq!(
        world.set_state(&mut task, TaskState::Running)[&there],
        ["+endpoint"]
    );
    web.endpoint.ports.clear();
    let diffs = world.apply(vec![web.clone().into()]);
    assert_eq!(
        diffs,
        BTreeMap::from([
            node_diff(&here, &["+web"]),
            node_diff(&there, &["-endpoint", "-web"])
        ])
    );
    web.endpoint.ports.push(port(8081));
    let diffs = world.apply(vec![web.clone().into()]);
    assert_eq!(diffs[&there], ["+endpoint", "+web"]);
    let diffs = world.apply(vec![Change::Delete(ObjectKey::Service(web.id.clone()))]);
    assert_eq!(diffs[&there], ["-endpoint", "-web"]);
    assert_eq!(
        diffs[&here],
        ["-web"],
        "the service's task still runs on this node"
    );
}

#[test]
fn old_task_lists_its_ports_when_service_ports_differ() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let back = world.network("back", 2);
    let mut web = world.service("web", &[&front], Some(8080));
    let guest = world.service("guest", &[&front], None);
    let here = world.open();
    let there = world.open();
    let mut old = world.task(&web, &here);
    world.set_state(&mut old, TaskState::Running);
    world.task(&guest, &there);
    let own = |world: &World| [&here, &there].map(|node| world.held[node].1.endpoints[&old.id].ports.clone());
    assert_eq!(own(&world), [None, None]);
    let update = |world: &mut World, web: &mut Service, change: &dyn Fn(&mut Service)| {
        web.revision += 1;
        change(web);
        world.apply(vec![revision(web).into(), web.clone().into()])
    };
    let both = |words: &[&str]| BTreeMap::from([node_diff(&here, words), node_diff(&there, words)]);
    let diffs = update(&mut world, &mut web, &|web| web.endpoint.ports[0].target = 81);
    assert_eq!(diffs, both(&["+endpoint", "+web"]));
    let kept = Some(vec![port(8080)]);
    assert_eq!(own(&world), [kept.clone(), kept.clone()]);
    // Nodes in a network that the service has left can still reach the old task there.
    update(&mut world, &mut web, &|web| {
        web.endpoint.networks[0].network = back.clone();
    });
    let diffs = update(&mut world, &mut web, &|web| web.endpoint.ports.clear());
    assert_eq!(diffs[&there], ["-web"]);
    assert_eq!(own(&world), [kept.clone(), kept]);
    let diffs = update(&mut world, &mut web, &|web| web.endpoint.ports.push(port(8080)));
    assert_eq!(diffs, both(&["+endpoint", "+web"]));
    assert_eq!(own(&world), [None, None]);
    update(&mut world, &mut web, &|web| web.endpoint.ports[0].target = 81);
    let diffs = world.apply(vec![Change::Delete(ObjectKey::Service(web.id.clone()))]);
    assert_eq!(diffs, both(&["+endpoint", "-web"]));
}

#[test]
fn sends_pools_added_later() {
    let mut world = World::new();
    let mut cluster = Cluster {
        id: ClusterId::mint(&mut world.ids),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        status: ClusterStatus::default(),
    };
    world.apply(vec![cluster.clone().into()]);
    let here = world.open();
    cluster.spec.pools.v6 = Some("fd12:3456:789a::/48".parse().unwrap());
    let diffs = world.apply(vec![cluster.clone().into()]);
    assert_eq!(diffs, BTreeMap::from([node_diff(&here, &[])]));
    assert_eq!(world.held[&here].1.pools.len(), 2);
    assert_eq!(world.held[&here].1.data_path_port, Some(2378));
    cluster.spec.name = "other".to_owned();
    assert_eq!(world.apply(vec![cluster.into()]), BTreeMap::new());
}

#[test]
fn ingress_members_do_not_see_each_other() {
    let mut world = World::new();
    let ingress = world.ingress.clone();
    let here = world.open();
    let there = world.open();
    let one = world.service("one", &[&ingress], None);
    let two = world.service("two", &[&ingress], None);
    let mut first = world.task(&one, &here);
    let mut second = world.task(&two, &there);
    assert_eq!(
        world.set_state(&mut first, TaskState::Running),
        BTreeMap::from([node_diff(&here, &["+endpoint"])])
    );
    world.set_state(&mut second, TaskState::Running);
    for node in [&here, &there] {
        let tables = &world.held[node].1;
        assert_eq!((tables.services.len(), tables.endpoints.len()), (1, 1));
    }
}

#[test]
fn vip_change_sends_only_the_service() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let mut web = world.service("web", &[&front], None);
    let here = world.open();
    let mut task = world.task(&web, &here);
    world.set_state(&mut task, TaskState::Running);
    web.endpoint.vips = vec![world.attachment(&front)];
    let diffs = world.apply(vec![web.clone().into()]);
    assert_eq!(diffs, BTreeMap::from([node_diff(&here, &["+web"])]));
    // Changes that affect no table are not sent.
    web.spec.labels.insert("a".to_owned(), "b".to_owned());
    let mut network = Network::clone(world.store.view().network(&front).unwrap());
    network.status.last = 7;
    assert_eq!(world.apply(vec![web.into(), network.into()]), BTreeMap::new());
}

#[test]
fn ipv6_names_default_to_enabled() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let here = world.open();
    world.task(&web, &here);
    let answers = |world: &World| world.held[&here].1.networks[&front].ipv6_names;
    // Older versions stored no value.
    assert!(answers(&world));
    let mut network = Network::clone(world.store.view().network(&front).unwrap());
    for asked in [false, true] {
        network.spec.ipv6_names = Some(asked);
        let sent = world.apply(vec![network.clone().into()]);
        assert_eq!(sent, BTreeMap::from([node_diff(&here, &["+front"])]));
        assert_eq!(answers(&world), asked);
    }
}

#[test]
fn several_entries_are_one_diff() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let here = world.open();
    let there = world.open();
    let mut task = world.task(&web, &here);
    let mut other = world.task(&web, &there);
    let mut events = Vec::new();
    for (task, state) in [(&mut task, TaskState::Running), (&mut other, TaskState::Running)] {
        task.status.state = state;
        events.extend(world.store(vec![task.clone().into()]));
    }
    task.status.state = TaskState::Failed;
    events.extend(world.store(vec![task.clone().into()]));
    let diffs = world.dispatch_events(&events);
    assert_eq!(
        diffs[&there],
        ["+endpoint"],
        "a task that started and failed within one batch is never sent"
    );
    assert_eq!(diffs[&here], ["-front", "-web"]);
}

/// Creates a node object.
fn node(id: &NodeId, address: &str, state: NodeState) -> Node {
    Node {
        id: id.clone(),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: Some(NodeDescription {
            address: address.to_owned(),
            ..NodeDescription::default()
        }),
        status: NodeStatus {
            state,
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

#[test]
fn sends_encrypted_addresses_separately_and_node_keys() {
    let mut world = World::new();
    let plain = world.network("front", 1);
    let encrypted = world.network("back", 2);
    let mut back = Network::clone(world.store.view().network(&encrypted).unwrap());
    back.spec.options.insert(ENCRYPTED.to_owned(), String::new());
    world.apply(vec![back.into()]);
    let web = world.service("web", &[&plain, &encrypted], None);
    let here = world.open();
    let there = world.open();
    world.task(&web, &here);
    let task = world.task(&web, &there);
    let tables = &world.held[&here].1;
    let placement = &tables.places[&task.id];
    assert_eq!(placement.addresses, [task.attachments[0].addresses]);
    assert_eq!(placement.encrypted, [task.attachments[1].addresses]);
    assert!(tables.networks[&encrypted].encrypted && !tables.networks[&plain].encrypted);

    let mut with_key = node(&there, "192.0.2.7", NodeState::Ready);
    let key = PublicKey([7; 32]);
    let next_key = Some(PublicKey([8; 32]));
    let encryption = NodeEncryption {
        key,
        next_key,
        userspace: false,
    };
    with_key.description.as_mut().unwrap().encryption = Some(encryption);
    world.apply(vec![with_key.into()]);
    let tables = world.held[&here].1.nodes[&there];
    assert_eq!((tables.key, tables.next_key), (Some(key), next_key));
}

#[test]
fn placement_is_listed_from_assignment_until_exit() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let here = world.open();
    let there = world.open();
    let elsewhere = world.open();
    world.task(&web, &here);
    let task = world.task(&web, &there);
    let places = |world: &World| {
        [&here, &there, &elsewhere].map(|node| {
            let tables = &world.held[node].1;
            (
                tables.places.contains_key(&task.id),
                tables.endpoints.contains_key(&task.id),
            )
        })
    };
    let unknown = (false, false);
    assert_eq!(places(&world), [(true, false), (true, false), unknown]);
    let addresses = &world.held[&here].1.places[&task.id].addresses;
    assert_eq!(addresses, &[task.attachments[0].addresses]);
    let mut next = task.clone();
    world.set_state(&mut next, TaskState::Running);
    assert_eq!(places(&world), [(true, true), (true, true), unknown]);
    world.set_state(&mut next, TaskState::Failed);
    assert_eq!(places(&world), [unknown; 3]);
}

#[test]
fn tasks_of_a_node_that_is_down_leave_the_tables_of_all_others() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], Some(8080));
    let here = world.open();
    let there = world.open();
    let elsewhere = world.open();
    for id in [&here, &there] {
        world.apply(vec![node(id, "192.0.2.2", NodeState::Ready).into()]);
    }
    world.task(&web, &here);
    let mut task = world.task(&web, &there);
    world.set_state(&mut task, TaskState::Running);
    let knows = |world: &World| {
        [&here, &there, &elsewhere].map(|node| world.held[node].1.endpoints.contains_key(&task.id))
    };
    assert_eq!(knows(&world), [true; 3]);
    world.apply(vec![node(&there, "192.0.2.2", NodeState::Down).into()]);
    // The others keep their connections until the planner stops waiting for the node.
    let drains = [&here, &there, &elsewhere].map(|node| world.held[node].1.endpoints[&task.id].draining);
    assert_eq!(drains, [true, false, true]);
    assert_eq!(world.held[&here].1.places[&task.id].names, None);
    let wait = Some(crate::plan::waiting::wait(
        &task,
        WaitCode::NoReadyNode,
        reason_texts::NODE_DOWN,
        Timestamp::ZERO,
    ));
    world.apply(vec![Task { wait, ..task.clone() }.into()]);
    assert_eq!(
        knows(&world),
        [false, true, false],
        "the down node may only be partitioned"
    );
    assert!(!world.held[&here].1.places.contains_key(&task.id));
    // While the node is down, changes to its tasks are sent to no other node.
    let mut next = task.clone();
    next.desired = DesiredState::Shutdown;
    let diffs = world.apply(vec![next.into()]);
    assert_eq!(diffs, BTreeMap::from([node_diff(&there, &["~endpoint"])]));
    world.apply(vec![
        task.clone().into(),
        node(&there, "192.0.2.2", NodeState::Ready).into(),
    ]);
    assert_eq!(knows(&world), [true; 3]);
}

#[test]
fn every_node_receives_node_addresses() {
    let mut world = World::new();
    let here = world.open();
    let there = world.open();
    let diffs = world.apply(vec![node(&there, "192.0.2.3", NodeState::Ready).into()]);
    assert_eq!(
        diffs,
        BTreeMap::from([node_diff(&here, &[]), node_diff(&there, &[])])
    );
    let address = |world: &World| {
        world.held[&here]
            .1
            .nodes
            .get(&there)
            .map(|node| node.address.to_string())
    };
    assert_eq!(address(&world).as_deref(), Some("192.0.2.3"));
    // An unknown or down node stays in the table and is marked as down.
    for state in [NodeState::Unknown, NodeState::Ready, NodeState::Down] {
        world.apply(vec![node(&there, "192.0.2.3", state).into()]);
        assert_eq!(address(&world).as_deref(), Some("192.0.2.3"));
        assert_eq!(world.held[&here].1.nodes[&there].down, state != NodeState::Ready);
    }
    // A node that listens only locally has no entry.
    world.apply(vec![node(&there, "", NodeState::Ready).into()]);
    assert_eq!(address(&world), None);
}

#[test]
fn task_names_are_sent_on_assignment_and_follow_templates() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let mut web = world.service("web", &[&front], None);
    let mut templated = revision(&web);
    templated.task.container.hostname =
        Some("{{.Service.Name}}-{{.Task.Slot}}-{{.Node.Hostname}}".to_owned());
    templated.task.container.domainname = Some("corp.test".to_owned());
    (web.revision, templated.key.number) = (2, 2);
    world.apply(vec![templated.into(), web.clone().into()]);
    let here = world.open();
    let there = world.open();
    let rename = |world: &mut World, name: &str| {
        let mut renamed = node(&there, "", NodeState::Ready);
        name.clone_into(&mut renamed.description.as_mut().unwrap().hostname);
        world.apply(vec![renamed.into()]);
    };
    rename(&mut world, "n2");
    world.task(&web, &here);
    let mut task = world.task(&web, &there);
    task.revision = 2;
    world.set_state(&mut task, TaskState::Assigned);
    let id = task.id.clone();
    let names = |world: &World| {
        let [remote, local] = [&here, &there].map(|node| world.held[node].1.places[&id].names.clone());
        assert_eq!(remote, local);
        remote.unwrap()
    };
    assert_eq!(names(&world).hostnames, ["web-1-n2", "web-1-n2.corp.test"]);
    for format in [ContainerIdFormat::Current, ContainerIdFormat::Legacy] {
        let container = task_container_id(&id, 0, format);
        let is_predicted = names(&world).short_id == container[..12];
        assert_eq!(is_predicted, format == ContainerIdFormat::Current);
        task.status.container = Some(container.clone());
        world.set_state(&mut task, TaskState::Starting);
        assert_eq!(names(&world).short_id, container[..12]);
    }
    rename(&mut world, "n3");
    "site".clone_into(&mut web.spec.name);
    world.apply(vec![web.into()]);
    assert_eq!(names(&world).hostnames[0], "site-1-n3");
}
