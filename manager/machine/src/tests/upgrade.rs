//! Tests of upgrading a log that was written before networks were supported.
//!
//! The leader adds the missing objects once and leaves existing ones unchanged.

use super::*;
use raft::eraftpb::Entry as RaftEntry;
use shoal_core::store::{Change, Entry};

/// The first log index. Index 1 represents the initial membership.
const FIRST_INDEX: u64 = 2;

/// Returns a one-entry log in format version 1: a cluster with a node and a service, but no network.
fn log_without_networks(ids: &mut IdGen) -> RestoredState {
    old_log(ids, Vec::new())
}

/// Returns that log, with further changes in its entry.
fn old_log(ids: &mut IdGen, further: Vec<Change>) -> RestoredState {
    let cluster = Cluster {
        id: ClusterId::mint(ids),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        status: ClusterStatus::default(),
    };
    let Request::CreateService { mut spec } = create("old", 1) else {
        panic!("no service")
    };
    spec.task.container.network = NetworkMode::Host;
    let service = ServiceId::mint(ids);
    let revision = Revision {
        key: RevisionKey {
            service: service.clone(),
            number: 1,
        },
        meta: Meta::default(),
        task: spec.task.clone(),
        ports: Vec::new(),
        networks: Vec::new(),
        payloads: Vec::new(),
        docker_spec: String::new(),
        publish_from: Vec::new(),
        outcome: Default::default(),
        completion: None,
    };
    let service = Service {
        release: Default::default(),
        pending: None,
        id: service,
        meta: Meta::default(),
        spec,
        revision: 1,
        stack: None,
        endpoint: ServiceEndpoint::default(),
        update: None,
        awaits_dependencies: false,
        payloads: Vec::new(),
        previous_revision: None,
        volume_nodes: Default::default(),
        removal: None,
        previous_spec: None,
        automation: Default::default(),
    };
    let mut entry = Entry {
        min_version: 1,
        term: 1,
        changes: vec![
            Change::from(cluster),
            node(ids).into(),
            revision.into(),
            service.into(),
        ],
        ..Entry::default()
    };
    entry.changes.extend(further);
    let mut disk = RestoredState::default();
    disk.conf_state.voters = vec![7];
    disk.hard_state.term = 1;
    disk.hard_state.commit = FIRST_INDEX;
    disk.entries = vec![RaftEntry {
        index: FIRST_INDEX,
        term: 1,
        data: ProtobufCodec.encode_entry(&entry),
        ..RaftEntry::default()
    }];
    disk
}

#[test]
fn leader_adds_missing_ingress_network() {
    let mut harness = Harness::new();
    harness.disk = log_without_networks(&mut harness.ids);
    harness.machine = machine(harness.disk.clone());
    assert!(harness.machine.view().networks().next().is_none());
    harness.settle();
    let view = harness.machine.view();
    let ingress = view
        .network_by_name("ingress")
        .expect("the ingress network is added")
        .clone();
    assert!(ingress.spec.ingress && ingress.status.v4.is_some());
    let old = view.service_by_name("old").unwrap();
    assert_eq!(view.tasks_of_service(&old.id).count(), 1, "planned as before");
    let tasks = view.tasks_of_service(&old.id);
    assert!(tasks.into_iter().all(|task| task.attachments.is_empty()));

    harness.propose(5, create("new", 1), None);
    harness.sync();
    let view = harness.machine.view();
    let new = view.service_by_name("new").unwrap();
    let mut tasks = view.tasks_of_service(&new.id);
    assert_eq!(tasks.next().unwrap().attachments[0].network, ingress.id);

    let pools = harness.machine.view().cluster().unwrap().spec.pools.clone();
    harness.machine = machine(harness.disk.clone());
    harness.settle();
    let view = harness.machine.view();
    assert_eq!(view.networks().count(), 1, "the network is added only once");
    assert_eq!(
        view.cluster().unwrap().spec.pools,
        pools,
        "the pools are added only once"
    );
}

#[test]
fn leader_adds_missing_ipv6_pool() {
    let mut harness = Harness::new();
    harness.disk = log_without_networks(&mut harness.ids);
    harness.machine = machine(harness.disk.clone());
    harness.settle();
    let view = harness.machine.view();
    let spec = &view.cluster().unwrap().spec;
    assert_eq!(shoal_core::request::validate::cluster(spec), []);
    let pool = spec.pools.v6.expect("an IPv6 pool is generated");
    let request = Request::CreateNetwork {
        spec: NetworkSpec {
            name: "front".to_owned(),
            ipv6: true,
            ..NetworkSpec::default()
        },
    };
    harness.propose(5, request, None);
    harness.sync();
    let view = harness.machine.view();
    for name in [INGRESS, "front"] {
        let range = view.network_by_name(name).expect(name).status.v6;
        assert!(
            range.is_some_and(|range| pool.contains(&range)),
            "{name}: {range:?}"
        );
    }
}

#[test]
fn upgrade_waits_for_bootstrap_and_runs_once() {
    let mut harness = Harness::new();
    harness.settle();
    assert_eq!(harness.machine.view().networks().count(), 0);
    harness.bootstrap();
    assert_eq!(harness.machine.view().networks().count(), 1);
    harness.machine = machine(harness.disk.clone());
    harness.settle();
    assert_eq!(harness.machine.view().networks().count(), 1);
}

#[test]
fn an_older_store_is_raised_only_once_every_manager_can_read_it() {
    use shoal_core::{
        model::{ManagerStatus, Role},
        store::format::PREVIOUS_RELEASE,
    };
    let mut harness = Harness::new();
    let status = |entry_version| ManagerStatus {
        raft_id: 8,
        address: "10.0.0.8:2377".to_owned(),
        entry_version,
    };
    let mut other = node(&mut harness.ids);
    other.spec.role = Role::Manager;
    other.manager = Some(status(PREVIOUS_RELEASE - 1));
    harness.disk = old_log(&mut harness.ids, vec![other.clone().into()]);
    harness.machine = machine(harness.disk.clone());
    harness.settle();
    harness.propose(5, create("new", 1), None);
    harness.sync();
    let view = harness.machine.view();
    assert_eq!(
        (view.version(), view.services().count(), view.task_count()),
        (1, 1, 0)
    );
    let refusal = harness.machine.check_managers(&view).unwrap_err();
    assert!(
        refusal.message.contains("upgrade every node to 0.4 first"),
        "{refusal}"
    );

    let announce = Request::Announce {
        node: other.id,
        manager: status(PREVIOUS_RELEASE),
        key_digest: [0; 32],
    };
    harness.propose(6, announce, None);
    harness.settle();
    let view = harness.machine.view();
    assert_eq!((view.version(), view.task_count()), (PREVIOUS_RELEASE, 1));
}
