//! Property tests of the store over random histories: applying is deterministic, indexes and digest equal a
//! full recompute, snapshots are immutable, fencing holds, and exports round-trip.

use super::{digest::HashSum, *};
use crate::model::*;
use proptest::prelude::*;
use std::time::Duration;

const POOL: usize = 6;

fn id<T: std::str::FromStr>(n: usize) -> T
where
    T::Err: std::fmt::Debug,
{
    format!("{n:025}").parse().unwrap()
}

/// Returns attachments whose address numbers collide with those of other objects. The planner never produces
/// such collisions, but the index must handle them.
fn attachments(flavour: usize) -> Vec<Attachment> {
    let number = |flavour: usize| u32::try_from(flavour % 5).unwrap();
    let attachment = |network: usize, number| Attachment {
        network: id(network % 2),
        number,
        addresses: Addresses::default(),
    };
    match flavour % 3 {
        0 => Vec::new(),
        1 => vec![attachment(flavour, number(flavour))],
        _ => vec![attachment(0, number(flavour)), attachment(1, number(flavour + 1))],
    }
}

fn network(n: usize, flavour: usize) -> Network {
    Network {
        id: id(n),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: format!("network-{}", flavour % POOL),
            ..NetworkSpec::default()
        },
        stack: None,
        status: NetworkStatus {
            removed: flavour.is_multiple_of(4),
            ..NetworkStatus::default()
        },
    }
}

fn port(flavour: usize) -> PublishedPort {
    PublishedPort {
        published_last: 0,
        target: 80,
        published: u16::try_from(flavour % 4).unwrap(),
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    }
}

fn service(n: usize, flavour: usize) -> Service {
    Service {
        release: Default::default(),
        pending: None,
        id: id(n),
        meta: Meta::default(),
        spec: ServiceSpec {
            name: format!("service-{}", (n + flavour) % POOL),
            labels: Labels::new(),
            mode: Mode::Replicated {
                replicas: u32::try_from(flavour).unwrap(),
            },
            task: TaskSpec::default(),
            ports: Vec::new(),
            ..ServiceSpec::default()
        },
        revision: 1,
        stack: flavour.is_multiple_of(2).then(|| id(flavour % POOL)),
        endpoint: ServiceEndpoint {
            networks: attachments(flavour)
                .into_iter()
                .map(|attachment| ResolvedNetworkUse {
                    network: attachment.network,
                    aliases: Vec::new(),
                    addresses: Default::default(),
                })
                .collect(),
            vips: attachments(flavour + 1),
            ports: vec![port(flavour); flavour % 3],
            reserved: attachments(flavour + 2),
        },
        update: None,
        awaits_dependencies: false,
        payloads: Vec::new(),
        previous_revision: None,
        volume_nodes: Default::default(),
        removal: None,
        previous_spec: None,
        automation: Default::default(),
    }
}

fn task(n: usize, flavour: usize) -> Task {
    Task {
        id: id(n),
        meta: Meta::default(),
        service: id(flavour % POOL),
        revision: 1,
        slot: if flavour.is_multiple_of(5) {
            Slot::Node(id(flavour % POOL))
        } else {
            Slot::Replica(u32::try_from(flavour % 3).unwrap())
        },
        node: (!flavour.is_multiple_of(3)).then(|| id(flavour % POOL)),
        attachments: attachments(flavour),
        generic: Default::default(),
        desired: DesiredState::Running,
        status: TaskStatus {
            state: if flavour.is_multiple_of(4) {
                TaskState::Shutdown
            } else {
                TaskState::New
            },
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
        network_container: None,
        sequence: 1,
        restarts: RestartHistory::default(),
        wait: None,
        stop: Default::default(),
        run: 0,
        dismissed: false,
        is_provisional: false,
    }
}

fn node(n: usize, flavour: usize) -> Node {
    Node {
        id: id(n),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: flavour.to_string(),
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

fn put(kind: usize, n: usize, flavour: usize) -> Change {
    match kind {
        0 => node(n, flavour).into(),
        1 => service(n, flavour).into(),
        2 => Revision {
            key: RevisionKey {
                service: id(n),
                number: u64::try_from(flavour % 3).unwrap(),
            },
            meta: Meta::default(),
            task: TaskSpec::default(),
            ports: Vec::new(),
            networks: Vec::new(),
            payloads: Vec::new(),
            docker_spec: String::new(),
            publish_from: Vec::new(),
            outcome: Default::default(),
            completion: None,
        }
        .into(),
        3 => Stack {
            origin: None,
            id: id(n),
            meta: Meta::default(),
            spec: StackSpec {
                name: format!("stack-{}", flavour % POOL),
                ..StackSpec::default()
            },
            revision: 1,
            history: Vec::new(),
            deployed: Default::default(),
            maintenance: None,
            deployed_at: None,
        }
        .into(),
        4 => Cluster {
            id: id(n),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            status: ClusterStatus::default(),
        }
        .into(),
        5 => network(n, flavour).into(),
        _ => task(n, flavour).into(),
    }
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let change = (0..9_usize, 0..POOL, 0..60_usize, any::<bool>()).prop_map(|(kind, n, flavour, delete)| {
        let put = put(kind, n, flavour);
        if delete && flavour % 2 == 0 {
            Change::Delete(put.key())
        } else {
            put
        }
    });
    proptest::collection::vec(change, 0..6)
}

/// An entry's changes, its request id if any, and a fault: 1 is a wrong term, 2 a wrong `planned_after`, 3 a
/// higher epoch, 4 a format that is too new. Other values mean no fault.
type Step = (Vec<Change>, Option<usize>, u8);

fn history() -> impl Strategy<Value = Vec<Step>> {
    proptest::collection::vec((changes(), proptest::option::of(0..12_usize), 0..6_u8), 0..40)
}

fn entry(store: &Store, index: u64, (changes, request, broken): &Step) -> (u64, Entry) {
    let fresh = Entry {
        epoch: store.view().epoch(),
        // Upgrade the entry format partway through.
        min_version: if index < 20 { 2 } else { ENTRY_VERSION },
        term: 3,
        planned_after: store.view().last_effective_index(),
        at: Timestamp::ZERO.after(Duration::from_secs(60 * index)),
        wall: WallTime(i64::try_from(index).unwrap()),
        request: request.map(id),
        check: None,
        changes: changes.clone(),
    };
    match broken {
        1 => (4, fresh),
        2 => (
            3,
            Entry {
                planned_after: fresh.planned_after + 1,
                ..fresh
            },
        ),
        3 => (
            3,
            Entry {
                epoch: fresh.epoch + 1,
                ..fresh
            },
        ),
        4 => (
            3,
            Entry {
                min_version: ENTRY_VERSION + 1,
                ..fresh
            },
        ),
        _ => (3, fresh),
    }
}

fn check_derived(store: &Store) {
    assert!(
        *store.view() == store.view().reindexed(),
        "indexes differ from a full recompute"
    );
    assert_eq!(store.digest(), HashSum::of(store.view()).finish(store.view()));
}

proptest! {
    #[test]
    fn histories_keep_every_property(history in history()) {
        let mut left = Store::new();
        let mut right = Store::new();
        let mut snapshots = Vec::new();
        for (step, index) in history.iter().zip(1..) {
            let (raft_term, entry) = entry(&left, index, step);
            let before = (left.snapshot(), left.digest());
            snapshots.push((before.0.clone(), before.0.reindexed()));
            let applied = left.apply(index, raft_term, entry.clone());
            prop_assert_eq!(&applied, &right.apply(index, raft_term, entry));
            prop_assert_eq!(left.digest(), right.digest());
            check_derived(&left);
            match (step.2, &applied) {
                (1, _) => prop_assert_eq!(&applied, &ApplyOutcome::Dropped(DropReason::TermDiffers)),
                (2, _) => prop_assert_eq!(&applied, &ApplyOutcome::Dropped(DropReason::PlannedAfterDiffers)),
                (4, _) => {
                    let stays_as_it_was = *left.view() == before.0;
                    let too_new = matches!(applied, ApplyOutcome::TooNew { .. });
                    prop_assert!(too_new && stays_as_it_was);
                }
                (_, ApplyOutcome::Applied(events)) => {
                    prop_assert!(events.iter().all(|event| event.index == index));
                    prop_assert_eq!(left.view().last_effective_index(), index);
                }
                (_, ApplyOutcome::Dropped(reason)) => prop_assert_eq!(*reason, DropReason::RequestSeen),
                (_, ApplyOutcome::TooNew { .. }) => prop_assert!(false, "an entry of this version is not too new"),
            }
            if matches!(applied, ApplyOutcome::Dropped(_)) {
                prop_assert_eq!(left.digest(), before.1);
            }
        }
        for (snapshot, recomputed) in snapshots {
            prop_assert!(snapshot == recomputed, "a snapshot changed after it was taken");
        }
        let back = Store::import(left.export()).unwrap();
        prop_assert!(back.view() == left.view());
        prop_assert_eq!(back.digest(), left.digest());
    }

    #[test]
    fn events_carry_old_and_new(history in history()) {
        let mut store = Store::new();
        for (step, index) in history.iter().zip(1..) {
            let (raft_term, entry) = entry(&store, index, step);
            let mut replay = store.snapshot();
            if let ApplyOutcome::Applied(events) = store.apply(index, raft_term, entry) {
                for event in events {
                    let key = event.object.key();
                    match event.kind {
                        EventKind::Created => prop_assert!(replay.get(&key).is_none()),
                        EventKind::Updated => prop_assert_eq!(replay.get(&key), event.old.clone()),
                        EventKind::Removed => {
                            prop_assert_eq!(replay.get(&key), Some(event.object.clone()));
                        }
                    }
                    let change = match event.kind {
                        EventKind::Removed => Change::Delete(key),
                        EventKind::Created | EventKind::Updated => Change::Put(event.object.clone()),
                    };
                    let replayed = Entry { changes: vec![change], epoch: replay.epoch(), term: 3,
                        planned_after: replay.last_effective_index(), wall: event.wall, ..Entry::default() };
                    replay.apply(index, 3, replayed);
                }
                let same: Vec<_> = store.view().objects().map(|object| object.key()).collect();
                prop_assert_eq!(replay.objects().map(|object| object.key()).collect::<Vec<_>>(), same);
            }
        }
    }
}

#[test]
fn reads_by_name_slot_node_and_stack() {
    let mut store = Store::new();
    let changes = vec![
        put(1, 1, 2),
        put(1, 2, 3),
        put(6, 1, 1),
        put(6, 2, 1),
        put(6, 3, 7),
        put(6, 4, 2),
    ];
    let entry = Entry {
        term: 1,
        changes,
        ..Entry::default()
    };
    assert!(matches!(store.apply(1, 1, entry), ApplyOutcome::Applied(events) if events.len() == 6));
    let view = store.snapshot();
    assert_eq!(view.service_by_name("service-3").unwrap().id, id(1));
    assert!(view.service_by_name("service-0").is_none());
    assert_eq!(view.services_of_stack(&id(2)).count(), 1);
    assert_eq!(view.tasks_of_service(&id(1)).count(), 3);
    assert_eq!(view.tasks_of_slot(&id(1), &Slot::Replica(1)).count(), 3);
    assert_eq!(view.tasks_on_node(&id(1)).count(), 3);
    assert_eq!(view.tasks_on_node(&id(2)).count(), 1);
}

/// Applies an entry with only a request id, using `n` as both the id and the index.
fn apply_request(store: &mut Store, n: usize, min_version: u32, at: Duration) {
    let index = u64::try_from(n).unwrap();
    let entry = Entry {
        min_version,
        term: 1,
        planned_after: store.view().last_effective_index(),
        at: Timestamp::ZERO.after(at),
        request: Some(id(n)),
        ..Entry::default()
    };
    assert!(matches!(store.apply(index, 1, entry), ApplyOutcome::Applied(_)));
}

#[test]
fn keeps_timed_requests_for_ten_minutes() {
    let mut store = Store::new();
    let many = 2 * MAX_UNTIMED_REQUESTS;
    for n in 1..=many {
        apply_request(&mut store, n, 3, Duration::from_secs(u64::from(n > 10)));
    }
    assert_eq!(store.view().request_count(), many);
    apply_request(&mut store, many + 1, 3, REQUEST_RETENTION);
    assert!(store.view().request_outcome(&id(10)).is_none());
    assert_eq!(store.view().request_count(), many + 1 - 10);
    check_derived(&store);
    apply_request(
        &mut store,
        many + 2,
        3,
        REQUEST_RETENTION + Duration::from_secs(1),
    );
    assert_eq!(store.view().request_count(), 2);
    check_derived(&store);
}

/// Entries of format 2 give requests no timestamp, so a fixed number of them is kept. All members must keep
/// the same ones.
#[test]
fn keeps_fixed_number_of_untimed_requests() {
    let mut store = Store::new();
    let extra = 10;
    for n in 1..=MAX_UNTIMED_REQUESTS + extra {
        apply_request(
            &mut store,
            n,
            2,
            Duration::from_secs(3600 * u64::try_from(n).unwrap()),
        );
    }
    assert_eq!(store.view().request_count(), MAX_UNTIMED_REQUESTS);
    assert!(store.view().request_outcome(&id(extra)).is_none());
    assert!(store.view().request_outcome(&id(extra + 1)).is_some());
    check_derived(&store);
    // After an upgrade, requests without a timestamp expire together with the first request that has one.
    let next = MAX_UNTIMED_REQUESTS + extra + 1;
    let upgraded = Duration::from_secs(3600 * 10_000);
    apply_request(&mut store, next, 3, upgraded);
    assert_eq!(store.view().request_count(), MAX_UNTIMED_REQUESTS + 1);
    apply_request(&mut store, next + 1, 3, upgraded + REQUEST_RETENTION);
    assert_eq!(store.view().request_count(), 1);
    check_derived(&store);
}

#[test]
fn import_rejects_damaged_snapshot() {
    let mut store = Store::new();
    store.apply(
        1,
        1,
        Entry {
            term: 1,
            changes: vec![put(6, 1, 1), put(6, 2, 1)],
            ..Entry::default()
        },
    );
    let mut export = store.export();
    export.objects.pop();
    assert!(matches!(
        Store::import(export),
        Err(ImportError::DigestDiffers { index: 1, .. })
    ));
}
