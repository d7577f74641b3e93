//! Who is told what of networks, and when. That diffs add up to the whole is asked after every step, here and in the
//! histories of planning.

use super::status;
use crate::{
    check,
    dispatcher::*,
    model::*,
    store::{Applied, Change, Entry, Event, ObjectKey, Store},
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
        let Applied::Took(events) = self.store.apply(self.index, 1, entry) else {
            panic!("dropped");
        };
        events
    }

    /// The diffs that the events lead to, in words: `+web`, `-web`, sorted, by node.
    fn hear(&mut self, events: &[Event]) -> BTreeMap<NodeId, Vec<String>> {
        let view = self.store.snapshot();
        let mut said = BTreeMap::new();
        for (node, assignments) in self.sessions.handle(&view, events) {
            let (position, tables) = self.held.get_mut(&node).unwrap();
            assert_eq!(assignments.prev, Some(*position));
            *position = assignments.position;
            let before = tables.clone();
            tables.apply(&assignments.tables);
            said.insert(node, words(&before, &assignments.tables));
        }
        for (node, (_, tables)) in &self.held {
            assert_eq!(check::tables(&view, node, tables), Vec::<String>::new());
        }
        said
    }

    fn apply(&mut self, changes: Vec<Change>) -> BTreeMap<NodeId, Vec<String>> {
        let events = self.store(changes);
        self.hear(&events)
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
                    .map(|network| ResolvedUse {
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
        };
        self.apply(vec![revision(&service).into(), service.clone().into()]);
        service
    }

    /// A task of the service that was just assigned.
    fn task(&mut self, service: &Service, node: &NodeId) -> Task {
        let networks = service.endpoint.networks.iter();
        let task = Task {
            id: TaskId::mint(&mut self.ids),
            meta: Meta::default(),
            service: service.id.clone(),
            revision: 1,
            slot: Slot::Replica(1),
            node: Some(node.clone()),
            attachments: networks.map(|used| self.place(&used.network)).collect(),
            generic: Default::default(),
            desired: DesiredState::Running,
            status: status(TaskState::Assigned, 0),
            not_before: None,
            network_container: None,
            sequence: 1,
            restarts: Restarts::default(),
            wait: None,
            stop: Default::default(),
        };
        self.apply(vec![task.clone().into()]);
        task
    }

    fn place(&self, network: &NetworkId) -> Attachment {
        let number = self.store.view().free_number(network, 1);
        let of = self.store.view().network(network).unwrap();
        Attachment {
            network: network.clone(),
            number,
            addresses: crate::allocator::addresses(of, number),
        }
    }

    fn move_on(&mut self, task: &mut Task, state: TaskState) -> BTreeMap<NodeId, Vec<String>> {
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

fn words(before: &NetworkTables, diff: &TablesDiff) -> Vec<String> {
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
                assert!(before.endpoints.contains_key(id), "it was not there");
                "-endpoint".to_owned()
            }
        });
    }
    words.sort();
    words
}

fn said(node: &NodeId, words: &[&str]) -> (NodeId, Vec<String>) {
    (
        node.clone(),
        words.iter().map(|word| (*word).to_owned()).collect(),
    )
}

#[test]
fn an_endpoint_is_known_while_it_runs_and_drains_before_it_ends() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let (here, there, elsewhere) = (world.open(), world.open(), world.open());
    let mut first = world.task(&web, &here);
    world.move_on(&mut first, TaskState::Running);
    let mut second = world.task(&web, &there);
    for state in [TaskState::Preparing, TaskState::Ready, TaskState::Starting] {
        assert_eq!(world.move_on(&mut second, state), BTreeMap::new(), "{state:?}");
    }
    let both = |word: &str| BTreeMap::from([said(&here, &[word]), said(&there, &[word])]);
    assert_eq!(world.move_on(&mut second, TaskState::Running), both("+endpoint"));
    second.desired = DesiredState::Shutdown;
    assert_eq!(world.apply(vec![second.clone().into()]), both("~endpoint"));
    let told = world.move_on(&mut second, TaskState::Shutdown);
    assert_eq!(told[&here], ["-endpoint"]);
    assert_eq!(
        told[&there],
        ["-endpoint", "-endpoint", "-front", "-web"],
        "it has no task in it"
    );
    assert_eq!(world.held[&elsewhere].1.endpoints, BTreeMap::new());
}

#[test]
fn a_node_knows_a_network_from_its_first_task_to_its_last() {
    let mut world = World::new();
    let (front, back) = (world.network("front", 1), world.network("back", 2));
    let web = world.service("web", &[&front], None);
    let db = world.service("db", &[&front, &back], None);
    let (here, there) = (world.open(), world.open());
    let mut task = world.task(&db, &here);
    world.move_on(&mut task, TaskState::Running);
    assert_eq!(world.held[&there].1.services, BTreeMap::new());
    let events = world.store(vec![]);
    assert_eq!(world.hear(&events), BTreeMap::new());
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
    world.move_on(&mut other, TaskState::Failed);
    assert_eq!(names(&world, &there), ["ingress"]);
    let deleted = Change::Delete(ObjectKey::Task(task.id.clone()));
    let told = world.apply(vec![deleted]);
    assert_eq!(told[&here], ["-back", "-db", "-endpoint", "-front", "-web"]);
}

#[test]
fn what_is_published_is_known_everywhere() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let (here, there) = (world.open(), world.open());
    let mut web = world.service("web", &[&front], Some(8080));
    assert_eq!(world.held[&there].1.services.len(), 1);
    let mut task = world.task(&web, &here);
    assert_eq!(
        world.move_on(&mut task, TaskState::Running)[&there],
        ["+endpoint"]
    );
    web.endpoint.ports.clear();
    let told = world.apply(vec![web.clone().into()]);
    assert_eq!(
        told,
        BTreeMap::from([said(&here, &["+web"]), said(&there, &["-endpoint", "-web"])])
    );
    web.endpoint.ports.push(port(8081));
    let told = world.apply(vec![web.clone().into()]);
    assert_eq!(told[&there], ["+endpoint", "+web"]);
    let told = world.apply(vec![Change::Delete(ObjectKey::Service(web.id.clone()))]);
    assert_eq!(told[&there], ["-endpoint", "-web"]);
    assert_eq!(
        told[&here],
        ["-web"],
        "its task runs there until it is told to stop"
    );
}

#[test]
fn an_older_task_says_which_ports_it_has_while_the_services_are_others() {
    let mut world = World::new();
    let (front, back) = (world.network("front", 1), world.network("back", 2));
    let mut web = world.service("web", &[&front], Some(8080));
    let guest = world.service("guest", &[&front], None);
    let (here, there) = (world.open(), world.open());
    let mut old = world.task(&web, &here);
    world.move_on(&mut old, TaskState::Running);
    world.task(&guest, &there);
    let own = |world: &World| [&here, &there].map(|node| world.held[node].1.endpoints[&old.id].ports.clone());
    assert_eq!(own(&world), [None, None]);
    let update = |world: &mut World, web: &mut Service, change: &dyn Fn(&mut Service)| {
        web.revision += 1;
        change(web);
        world.apply(vec![revision(web).into(), web.clone().into()])
    };
    let both = |words: &[&str]| BTreeMap::from([said(&here, words), said(&there, words)]);
    let told = update(&mut world, &mut web, &|web| web.endpoint.ports[0].target = 81);
    assert_eq!(told, both(&["+endpoint", "+web"]));
    let kept = Some(vec![port(8080)]);
    assert_eq!(own(&world), [kept.clone(), kept.clone()]);
    // The nodes of a network that the service has left still reach the task in it.
    update(&mut world, &mut web, &|web| {
        web.endpoint.networks[0].network = back.clone();
    });
    let told = update(&mut world, &mut web, &|web| web.endpoint.ports.clear());
    assert_eq!(told[&there], ["-web"]);
    assert_eq!(own(&world), [kept.clone(), kept]);
    let told = update(&mut world, &mut web, &|web| web.endpoint.ports.push(port(8080)));
    assert_eq!(told, both(&["+endpoint", "+web"]));
    assert_eq!(own(&world), [None, None]);
    update(&mut world, &mut web, &|web| web.endpoint.ports[0].target = 81);
    let told = world.apply(vec![Change::Delete(ObjectKey::Service(web.id.clone()))]);
    assert_eq!(told, both(&["+endpoint", "-web"]));
}

#[test]
fn pools_that_the_cluster_gets_later_are_told() {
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
    let told = world.apply(vec![cluster.clone().into()]);
    assert_eq!(told, BTreeMap::from([said(&here, &[])]));
    assert_eq!(world.held[&here].1.pools.len(), 2);
    assert_eq!(world.held[&here].1.data_path_port, Some(2378));
    cluster.spec.name = "other".to_owned();
    assert_eq!(world.apply(vec![cluster.into()]), BTreeMap::new());
}

#[test]
fn members_of_ingress_do_not_know_each_other() {
    let mut world = World::new();
    let ingress = world.ingress.clone();
    let (here, there) = (world.open(), world.open());
    let (one, two) = (
        world.service("one", &[&ingress], None),
        world.service("two", &[&ingress], None),
    );
    let (mut first, mut second) = (world.task(&one, &here), world.task(&two, &there));
    assert_eq!(
        world.move_on(&mut first, TaskState::Running),
        BTreeMap::from([said(&here, &["+endpoint"])])
    );
    world.move_on(&mut second, TaskState::Running);
    for node in [&here, &there] {
        let tables = &world.held[node].1;
        assert_eq!((tables.services.len(), tables.endpoints.len()), (1, 1));
    }
}

#[test]
fn a_change_of_a_services_own_address_is_sent_alone() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let mut web = world.service("web", &[&front], None);
    let here = world.open();
    let mut task = world.task(&web, &here);
    world.move_on(&mut task, TaskState::Running);
    web.endpoint.vips = vec![world.place(&front)];
    let told = world.apply(vec![web.clone().into()]);
    assert_eq!(told, BTreeMap::from([said(&here, &["+web"])]));
    // What concerns nobody's tables is not sent.
    web.spec.labels.insert("a".to_owned(), "b".to_owned());
    let mut network = Network::clone(world.store.view().network(&front).unwrap());
    network.status.last = 7;
    assert_eq!(world.apply(vec![web.into(), network.into()]), BTreeMap::new());
}

#[test]
fn a_network_answers_with_ipv6_unless_it_was_made_without() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let here = world.open();
    world.task(&web, &here);
    let answers = |world: &World| world.held[&here].1.networks[&front].ipv6_names;
    // As older versions stored it.
    assert!(answers(&world));
    let mut network = Network::clone(world.store.view().network(&front).unwrap());
    for asked in [false, true] {
        network.spec.ipv6_names = Some(asked);
        let sent = world.apply(vec![network.clone().into()]);
        assert_eq!(sent, BTreeMap::from([said(&here, &["+front"])]));
        assert_eq!(answers(&world), asked);
    }
}

#[test]
fn several_entries_are_one_diff() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let (here, there) = (world.open(), world.open());
    let mut task = world.task(&web, &here);
    let mut other = world.task(&web, &there);
    let mut events = Vec::new();
    for (task, state) in [(&mut task, TaskState::Running), (&mut other, TaskState::Running)] {
        task.status.state = state;
        events.extend(world.store(vec![task.clone().into()]));
    }
    task.status.state = TaskState::Failed;
    events.extend(world.store(vec![task.clone().into()]));
    let told = world.hear(&events);
    assert_eq!(
        told[&there],
        ["+endpoint"],
        "the one that ended at once was never there"
    );
    assert_eq!(told[&here], ["-front", "-web"]);
}

/// A node as its managers know it.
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
        },
        manager: None,
        key_digest: None,
    }
}

#[test]
fn addresses_in_encrypted_networks_are_told_apart_and_so_are_keys() {
    let mut world = World::new();
    let (plain, sealed) = (world.network("front", 1), world.network("back", 2));
    let mut back = Network::clone(world.store.view().network(&sealed).unwrap());
    back.spec.options.insert(ENCRYPTED.to_owned(), String::new());
    world.apply(vec![back.into()]);
    let web = world.service("web", &[&plain, &sealed], None);
    let (here, there) = (world.open(), world.open());
    world.task(&web, &here);
    let task = world.task(&web, &there);
    let known = &world.held[&here].1;
    let place = &known.places[&task.id];
    assert_eq!(place.addresses, [task.attachments[0].addresses]);
    assert_eq!(place.encrypted, [task.attachments[1].addresses]);
    assert!(known.networks[&sealed].encrypted && !known.networks[&plain].encrypted);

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
    let known = world.held[&here].1.nodes[&there];
    assert_eq!((known.key, known.next_key), (Some(key), next_key));
}

#[test]
fn where_a_task_lives_is_known_to_others_from_its_assignment_until_it_has_ended() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], None);
    let (here, there, elsewhere) = (world.open(), world.open(), world.open());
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
    world.move_on(&mut next, TaskState::Running);
    assert_eq!(places(&world), [(true, true), (true, true), unknown]);
    world.move_on(&mut next, TaskState::Failed);
    assert_eq!(places(&world), [unknown; 3]);
}

#[test]
fn tasks_of_a_node_that_is_down_leave_the_tables_of_all_others() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let web = world.service("web", &[&front], Some(8080));
    let (here, there, elsewhere) = (world.open(), world.open(), world.open());
    for id in [&here, &there] {
        world.apply(vec![node(id, "192.0.2.2", NodeState::Ready).into()]);
    }
    world.task(&web, &here);
    let mut task = world.task(&web, &there);
    world.move_on(&mut task, TaskState::Running);
    let knows = |world: &World| {
        [&here, &there, &elsewhere].map(|node| world.held[node].1.endpoints.contains_key(&task.id))
    };
    assert_eq!(knows(&world), [true; 3]);
    world.apply(vec![node(&there, "192.0.2.2", NodeState::Down).into()]);
    assert_eq!(knows(&world), [false, true, false], "it may only be cut off");
    assert!(!world.held[&here].1.places.contains_key(&task.id));
    // What happens meanwhile is told to nobody else.
    let mut next = task.clone();
    next.desired = DesiredState::Shutdown;
    let told = world.apply(vec![next.into()]);
    assert_eq!(told, BTreeMap::from([said(&there, &["~endpoint"])]));
    world.apply(vec![
        task.clone().into(),
        node(&there, "192.0.2.2", NodeState::Ready).into(),
    ]);
    assert_eq!(knows(&world), [true; 3]);
}

#[test]
fn every_node_knows_where_the_others_are_reached() {
    let mut world = World::new();
    let (here, there) = (world.open(), world.open());
    let told = world.apply(vec![node(&there, "192.0.2.3", NodeState::Ready).into()]);
    assert_eq!(told, BTreeMap::from([said(&here, &[]), said(&there, &[])]));
    let address = |world: &World| {
        world.held[&here]
            .1
            .nodes
            .get(&there)
            .map(|node| node.address.to_string())
    };
    assert_eq!(address(&world).as_deref(), Some("192.0.2.3"));
    // A node that is silent or down is still a member, and is marked.
    for state in [NodeState::Unknown, NodeState::Ready, NodeState::Down] {
        world.apply(vec![node(&there, "192.0.2.3", state).into()]);
        assert_eq!(address(&world).as_deref(), Some("192.0.2.3"));
        assert_eq!(world.held[&here].1.nodes[&there].down, state != NodeState::Ready);
    }
    // One that listens locally only has none.
    world.apply(vec![node(&there, "", NodeState::Ready).into()]);
    assert_eq!(address(&world), None);
}

#[test]
fn the_names_of_a_task_are_sent_with_its_assignment_and_follow_their_placeholders() {
    let mut world = World::new();
    let front = world.network("front", 1);
    let mut web = world.service("web", &[&front], None);
    let mut templated = revision(&web);
    templated.task.container.hostname =
        Some("{{.Service.Name}}-{{.Task.Slot}}-{{.Node.Hostname}}".to_owned());
    templated.task.container.domainname = Some("corp.test".to_owned());
    (web.revision, templated.key.number) = (2, 2);
    world.apply(vec![templated.into(), web.clone().into()]);
    let (here, there) = (world.open(), world.open());
    let rename = |world: &mut World, name: &str| {
        let mut renamed = node(&there, "", NodeState::Ready);
        name.clone_into(&mut renamed.description.as_mut().unwrap().hostname);
        world.apply(vec![renamed.into()]);
    };
    rename(&mut world, "n2");
    world.task(&web, &here);
    let mut task = world.task(&web, &there);
    task.revision = 2;
    world.move_on(&mut task, TaskState::Assigned);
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
        world.move_on(&mut task, TaskState::Starting);
        assert_eq!(names(&world).short_id, container[..12]);
    }
    rename(&mut world, "n3");
    "site".clone_into(&mut web.spec.name);
    world.apply(vec![web.into()]);
    assert_eq!(names(&world).hostnames[0], "site-1-n3");
}
