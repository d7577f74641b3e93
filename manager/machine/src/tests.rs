//! Tests of a single member whose disk syncs on demand.

mod backlog;
mod members;
mod settings;
mod upgrade;

use super::*;
use shoal_core::{
    model::*,
    plan::dispatcher::TaskReport,
    request::{Request, Response},
    store::{DropReason, Store},
};
use std::collections::BTreeSet;

struct Harness {
    machine: StateMachine,
    now: Now,
    disk: RestoredState,
    unsynced: Vec<PersistBatch>,
    outputs: Vec<Output>,
    ids: IdGen,
}

fn config() -> MachineConfig {
    MachineConfig {
        snapshot_every_entries: Some(40),
        snapshot_pause: Duration::ZERO,
        digest_every: 4,
        ..MachineConfig::new(7, 1, IdGen::from_number(1))
    }
}

fn machine(restored: RestoredState) -> StateMachine {
    machine_with(config(), restored)
}

fn machine_with(config: MachineConfig, restored: RestoredState) -> StateMachine {
    StateMachine::new(
        config,
        Box::new(ProtobufCodec),
        Box::new(CorePlanning::new()),
        restored,
    )
    .unwrap()
}

impl Harness {
    fn new() -> Self {
        let mut disk = RestoredState::default();
        disk.conf_state.voters = vec![7];
        Self {
            machine: machine(disk.clone()),
            now: Now::default(),
            disk,
            unsynced: Vec::new(),
            outputs: Vec::new(),
            ids: IdGen::from_number(3),
        }
    }

    fn step(&mut self, input: Input) {
        self.now.mono_ns += 1_000_000;
        for output in self.machine.step(input, self.now) {
            match output {
                Output::Persist(batch) => self.unsynced.push(*batch),
                Output::SaveSnapshot(job) => {
                    self.disk.snapshot = Some(RestoredSnapshot {
                        index: job.index,
                        term: job.term,
                        bytes: 0,
                        store: job.store,
                    });
                    self.outputs.push(Output::Resync);
                }
                Output::EncodeSnapshot(job) => {
                    self.step(Input::SnapshotEncoded(Box::new(job.encode(&ProtobufCodec))));
                }
                other => self.outputs.push(other),
            }
        }
    }

    /// Persists all pending writes.
    fn sync(&mut self) {
        while !self.unsynced.is_empty() {
            for batch in std::mem::take(&mut self.unsynced) {
                let number = batch.number;
                self.write(batch);
                self.step(Input::Persisted { number });
            }
        }
    }

    fn write(&mut self, batch: PersistBatch) {
        if let Some(first) = batch.entries.first() {
            self.disk.entries.retain(|entry| entry.index < first.index);
        }
        self.disk.entries.extend(batch.entries);
        if let Some(hard_state) = batch.hard_state {
            self.disk.hard_state = hard_state;
        }
        if let Some(to) = batch.compact_to {
            self.disk.entries.retain(|entry| entry.index > to);
        }
    }

    fn settle(&mut self) {
        self.step(Input::Tick);
        self.sync();
    }

    fn propose(&mut self, token: u64, request: Request, id: Option<RequestId>) {
        self.step(Input::Propose {
            token: Token(token),
            request: Box::new(request),
            id,
        });
    }

    fn reply(&mut self, token: u64) -> Option<Result<Response, ProposeError>> {
        let is_reply = |output: &Output| matches!(output, Output::Reply { token: replied, .. } if *replied == Token(token));
        let position = self.outputs.iter().position(is_reply)?;
        match self.outputs.remove(position) {
            Output::Reply { result, .. } => Some(result),
            _ => None,
        }
    }

    fn bootstrap(&mut self) -> NodeId {
        let node = node(&mut self.ids);
        let id = node.id.clone();
        let mut spec = ClusterSpec::default();
        spec.pools.v6 = Some("fd12:3456:789a::/48".parse().unwrap());
        let cluster = Cluster {
            id: ClusterId::mint(&mut self.ids),
            meta: Meta::default(),
            spec,
            status: ClusterStatus::default(),
        };
        self.settle();
        self.propose(
            1,
            Request::Bootstrap {
                cluster: Box::new(cluster),
                node: Box::new(node),
            },
            None,
        );
        self.sync();
        assert!(matches!(self.reply(1), Some(Ok(_))));
        self.step(Input::SessionOpened {
            node: id.clone(),
            description: node_description(),
        });
        self.sync();
        id
    }
}

/// Returns a description with an encryption key, which a node needs for tasks in encrypted networks.
fn node_description() -> Box<NodeDescription> {
    Box::new(NodeDescription {
        encryption: Some(NodeEncryption {
            key: PublicKey([7; 32]),
            next_key: None,
            userspace: false,
        }),
        model_version: shoal_core::store::ENTRY_VERSION,
        ..NodeDescription::default()
    })
}

fn node(ids: &mut IdGen) -> Node {
    Node {
        id: NodeId::mint(ids),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Manager,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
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

fn create(name: &str, replicas: u32) -> Request {
    let container = ContainerSpec {
        image: "busybox".to_owned(),
        ..ContainerSpec::default()
    };
    Request::CreateService {
        spec: ServiceSpec {
            name: name.to_owned(),
            labels: Labels::new(),
            mode: Mode::Replicated { replicas },
            task: TaskSpec {
                container,
                ..TaskSpec::default()
            },
            ports: Vec::new(),
            ..ServiceSpec::default()
        },
    }
}

#[test]
fn sole_voter_leads_immediately_and_replies_after_sync() {
    let mut harness = Harness::new();
    harness.step(Input::Tick);
    assert!(harness.machine.is_leader() && !harness.machine.is_established());
    harness.sync();
    assert!(harness.machine.is_established());
    harness.propose(5, create("web", 2), None);
    assert!(harness.reply(5).is_none() && harness.machine.view().service_count() == 0);
    harness.sync();
    assert!(matches!(harness.reply(5), Some(Ok(Response::Service { .. }))));
    assert!(harness.machine.view().service_by_name("web").is_some());
}

#[test]
fn publishes_events_before_replying() {
    let mut harness = Harness::new();
    harness.bootstrap();
    harness.outputs.clear();
    harness.propose(5, create("web", 2), None);
    harness.propose(6, create("db", 2), None);
    harness.sync();
    // Each reply must follow the event for its service, since readers see only published state.
    let mut published = Vec::new();
    for output in &harness.outputs {
        match output {
            Output::Events(events) => published.extend(events.iter().map(|event| event.object.key())),
            Output::Reply { result, .. } => {
                let Ok(Response::Service { id, .. }) = result else {
                    panic!("{result:?}");
                };
                let key = shoal_core::store::ObjectKey::Service(id.clone());
                assert!(
                    published.contains(&key),
                    "replied before the change was published"
                );
            }
            _ => {}
        }
    }
    assert!(harness.reply(5).is_some() && harness.reply(6).is_some());
}

#[test]
fn request_tasks_and_assignment_share_one_sync() {
    let mut harness = Harness::new();
    let node = harness.bootstrap();
    harness.outputs.clear();
    harness.propose(5, create("web", 3), None);
    let last = harness
        .unsynced
        .iter()
        .map(|batch| batch.entries.len())
        .sum::<usize>();
    assert!(last >= 2, "request and plan are written together");
    harness.sync();
    assert_eq!(harness.machine.view().tasks_on_node(&node).count(), 3);
    let assigned = harness.outputs.iter().find_map(|output| match output {
        Output::Assignments { assignments, .. } => Some(assignments.tasks.len()),
        _ => None,
    });
    assert_eq!(assigned, Some(3));
}

#[test]
fn acknowledges_reports_once_durable_and_keeps_the_latest() {
    let mut harness = Harness::new();
    let node = harness.bootstrap();
    harness.propose(5, create("web", 1), None);
    harness.sync();
    let task = Task::clone(harness.machine.view().tasks().next().unwrap());
    let report = |state| TaskReport {
        task: task.id.clone(),
        status: TaskStatus {
            state,
            ..task.status.clone()
        },
        wait: None,
    };
    harness.outputs.clear();
    let reports = vec![report(TaskState::Accepted), report(TaskState::Running)];
    harness.step(Input::Reports {
        node,
        sequence: 9,
        reports,
    });
    let acknowledged = |harness: &Harness| {
        harness
            .outputs
            .iter()
            .any(|output| matches!(output, Output::ReportsTaken { sequence: 9, .. }))
    };
    assert!(!acknowledged(&harness));
    harness.sync();
    assert!(acknowledged(&harness));
    assert_eq!(
        harness.machine.view().task(&task.id).unwrap().status.state,
        TaskState::Running
    );
}

#[test]
fn deduplicates_request_ids() {
    let mut harness = Harness::new();
    harness.bootstrap();
    let id = RequestId::mint(&mut harness.ids);
    harness.propose(5, create("web", 1), Some(id.clone()));
    harness.propose(6, create("web", 1), Some(id.clone()));
    harness.sync();
    harness.propose(7, create("web", 1), Some(id));
    harness.sync();
    let mut created = |token| match harness.reply(token) {
        Some(Ok(Response::Service { id, .. })) => id,
        other => panic!("{other:?}"),
    };
    let first = created(5);
    assert_eq!([created(6), created(7)], [first.clone(), first]);
    assert_eq!(harness.machine.view().service_count(), 1);
}

#[test]
fn deduplicates_requests_despite_clock_skew() {
    const HOUR: i64 = 3_600_000_000_000;
    for offset in [-HOUR, HOUR] {
        let mut harness = Harness::new();
        harness.bootstrap();
        harness.now.wall = WallTime(1_800_000_000_000_000_000);
        let id = RequestId::mint_at(&mut harness.ids, WallTime(harness.now.wall.0 + offset));
        for token in [5, 6] {
            harness.propose(token, create("web", 1), Some(id.clone()));
            harness.sync();
            assert!(matches!(harness.reply(token), Some(Ok(Response::Service { .. }))));
        }
        assert_eq!(harness.machine.view().service_count(), 1);
    }
}

/// An id is rejected once it is older than its retention (ten minutes) plus the allowed clock skew (an hour).
#[test]
fn rejects_request_id_that_may_have_expired() {
    const MINUTE: u64 = 60_000_000_000;
    let mut harness = Harness::new();
    harness.bootstrap();
    let start = 1_800_000_000_000_000_000;
    harness.now.wall = WallTime(start);
    let id = RequestId::mint_at(&mut harness.ids, WallTime(start));
    let untimed = RequestId::mint(&mut harness.ids);
    harness.propose(5, create("web", 1), Some(id.clone()));
    harness.propose(6, create("db", 1), Some(untimed));
    harness.sync();
    for (token, minutes) in [(7, 9), (8, 62)] {
        harness.now.mono_ns += minutes * MINUTE;
        harness.now.wall.0 += i64::try_from(minutes * MINUTE).unwrap();
        // Send another request first, because old request ids expire only when a new one is applied.
        let other = RequestId::mint(&mut harness.ids);
        harness.propose(100 + token, create(&format!("other-{token}"), 1), Some(other));
        harness.sync();
        harness.propose(token, create("web", 1), Some(id.clone()));
        harness.sync();
    }
    let mut created = |token| match harness.reply(token) {
        Some(Ok(Response::Service { id, .. })) => id,
        other => panic!("{other:?}"),
    };
    assert_eq!(created(5), created(7), "nine minutes later");
    let Some(Err(ProposeError::Refused(refusal))) = harness.reply(8) else {
        panic!("the request was not rejected after 71 minutes")
    };
    assert!(refusal.to_string().contains("4260 s ago"), "{refusal}");
    assert_eq!(harness.machine.view().service_count(), 4);
}

/// Report sequence numbers restart in each session, so an old acknowledgement could match new reports.
#[test]
fn late_ack_does_not_confirm_reports_of_next_session() {
    let mut harness = Harness::new();
    let node = harness.bootstrap();
    harness.propose(5, create("web", 1), None);
    harness.sync();
    let task = Task::clone(harness.machine.view().tasks().next().unwrap());
    let report = |sequence, state| Input::Reports {
        node: node.clone(),
        sequence,
        reports: vec![TaskReport {
            task: task.id.clone(),
            status: TaskStatus {
                state,
                ..task.status.clone()
            },
            wait: None,
        }],
    };
    let acknowledged = |harness: &mut Harness| {
        let acknowledged = |output: &Output| match output {
            Output::ReportsTaken { sequence, .. } => Some(*sequence),
            _ => None,
        };
        let sequences: Vec<u64> = harness.outputs.iter().filter_map(acknowledged).collect();
        harness.outputs.clear();
        sequences
    };
    harness.step(report(3, TaskState::Accepted));
    harness.step(Input::SessionOpened {
        node: node.clone(),
        description: node_description(),
    });
    harness.sync();
    assert_eq!(
        acknowledged(&mut harness),
        [0_u64; 0],
        "the acknowledgement belongs to the old session"
    );
    harness.step(report(1, TaskState::Running));
    harness.sync();
    assert_eq!(acknowledged(&mut harness), [1]);
}

#[test]
fn rejection_waits_for_in_flight_entries() {
    let mut harness = Harness::new();
    harness.bootstrap();
    harness.propose(5, create("web", 1), None);
    harness.propose(6, create("web", 1), None);
    assert!(harness.reply(6).is_none());
    harness.sync();
    assert!(matches!(harness.reply(5), Some(Ok(_))));
    assert!(matches!(harness.reply(6), Some(Err(ProposeError::Refused(_)))));
}

#[test]
fn rejects_oversized_transaction() {
    let mut harness = Harness::new();
    harness.bootstrap();
    let Request::CreateService { mut spec } = create("web", 1) else {
        unreachable!()
    };
    spec.task
        .container
        .env
        .insert("A".to_owned(), "x".repeat(60 << 10));
    let services = (0..80)
        .map(|number| {
            let name = format!("large_web-{number}");
            (format!("web-{number}"), ServiceSpec { name, ..spec.clone() })
        })
        .collect();
    let spec = StackSpec {
        name: "large".to_owned(),
        services,
        networks: std::collections::BTreeMap::new(),
        ..StackSpec::default()
    };
    harness.propose(5, Request::DeployStack { spec, prune: false }, None);
    harness.sync();
    let Some(Err(ProposeError::Refused(refusal))) = harness.reply(5) else {
        panic!("taken")
    };
    assert!(
        refusal.to_string().contains(&MAX_USER_ENTRY_BYTES.to_string()),
        "{refusal}"
    );
}

#[test]
fn drops_unfenced_entry_and_keeps_planning() {
    let mut harness = Harness::new();
    harness.bootstrap();
    let stale = harness
        .disk
        .entries
        .iter()
        .rfind(|entry| !entry.data.is_empty())
        .unwrap()
        .data
        .clone();
    harness.machine.propose_raw(stale).unwrap();
    harness.propose(5, create("web", 2), None);
    harness.sync();
    let dropped = |output: &Output| {
        matches!(
            output,
            Output::Dropped {
                reason: DropReason::PlannedAfterDiffers,
                ..
            }
        )
    };
    assert!(harness.outputs.iter().any(dropped));
    assert!(matches!(harness.reply(5), Some(Ok(_))));
    harness.settle();
    assert_eq!(harness.machine.view().task_count(), 2);
}

#[test]
fn acknowledged_writes_survive_restart_and_log_is_compacted() {
    let mut harness = Harness::new();
    harness.bootstrap();
    for number in 0..100 {
        harness.propose(number, create(&format!("web-{number}"), 1), None);
        harness.sync();
        if let Some(snapshot) = &harness.disk.snapshot {
            let index = snapshot.index;
            harness.step(Input::SnapshotSaved { index, bytes: 0 });
            harness.sync();
        }
    }
    assert!(harness.disk.entries.len() < 200, "{}", harness.disk.entries.len());
    let digest = harness.machine.digest();
    let before = harness.machine.view();
    harness.machine = machine(harness.disk.clone());
    harness.settle();
    assert_eq!(harness.machine.view().service_count(), 100);
    assert_eq!(
        harness.machine.view().last_effective_index(),
        before.last_effective_index()
    );
    assert_eq!(harness.machine.digest(), digest);
    assert_eq!(
        Store::import(harness.disk.snapshot.unwrap().store.export())
            .unwrap()
            .view()
            .cluster(),
        before.cluster()
    );
}

/// Returns a config that triggers a snapshot at 64 KiB of log, regardless of the entry count.
fn config_by_bytes() -> MachineConfig {
    MachineConfig {
        snapshot_every_entries: Some(10_000),
        snapshot_every_bytes: 64 << 10,
        snapshot_pause: Duration::ZERO,
        ..config()
    }
}

fn create_large_service(harness: &mut Harness, number: u64) {
    let Request::CreateService { mut spec } = create(&format!("web-{number}"), 1) else {
        panic!("no service");
    };
    spec.labels.insert("large".to_owned(), "x".repeat(8 << 10));
    harness.propose(number, Request::CreateService { spec }, None);
    harness.sync();
}

/// Creates 100 services of 8 KiB each and reports every snapshot as `bytes` long. Returns the number of
/// snapshots and the peak log size.
fn create_large_services(harness: &mut Harness, bytes: usize) -> (usize, usize) {
    harness.machine = machine_with(config_by_bytes(), harness.disk.clone());
    harness.bootstrap();
    let mut saved = BTreeSet::new();
    let mut peak = 0;
    for number in 0..100 {
        create_large_service(harness, number);
        if let Some(snapshot) = &mut harness.disk.snapshot
            && saved.insert(snapshot.index)
        {
            snapshot.bytes = bytes;
            let index = snapshot.index;
            harness.step(Input::SnapshotSaved { index, bytes });
            harness.sync();
        }
        let log_bytes: usize = harness.disk.entries.iter().map(|entry| entry.data.len()).sum();
        peak = peak.max(log_bytes);
    }
    (saved.len(), peak)
}

#[test]
fn compacts_large_entries_by_size() {
    let mut harness = Harness::new();
    let (snapshots, peak) = create_large_services(&mut harness, 0);
    assert!((15..=22).contains(&snapshots), "{snapshots}");
    assert!((32 << 10..80 << 10).contains(&peak), "{peak}");
    assert!(
        harness
            .disk
            .entries
            .iter()
            .any(|entry| entry.index <= harness.disk.snapshot.as_ref().unwrap().index)
    );
    harness.machine = machine(harness.disk.clone());
    harness.settle();
    assert_eq!(harness.machine.view().service_count(), 100);
}

#[test]
fn busy_member_pauses_between_snapshots() {
    let mut harness = Harness::new();
    let config = MachineConfig {
        snapshot_pause: Duration::from_secs(10),
        ..config_by_bytes()
    };
    harness.machine = machine_with(config, harness.disk.clone());
    harness.bootstrap();
    // Write enough to trigger a snapshot. None is taken until `snapshot_pause` has passed.
    for number in 0..20 {
        create_large_service(&mut harness, number);
    }
    assert!(harness.disk.snapshot.is_none());
    harness.now.mono_ns += 10_000_000_000;
    harness.settle();
    let index = harness.disk.snapshot.as_ref().unwrap().index;
    harness.step(Input::SnapshotSaved { index, bytes: 0 });
    // Once the log reaches its size limit, a snapshot is taken even during the pause.
    for number in 20..100 {
        create_large_service(&mut harness, number);
    }
    assert!(harness.disk.snapshot.unwrap().index > index);
}

#[test]
fn snapshots_large_state_less_often() {
    let (snapshots, _) = create_large_services(&mut Harness::new(), 192 << 10);
    assert!((7..=9).contains(&snapshots), "{snapshots}");
    // The log is bounded regardless of the state's size.
    let mut harness = Harness::new();
    let (snapshots, _) = create_large_services(&mut harness, 1 << 30);
    assert!((2..=4).contains(&snapshots), "{snapshots}");
    // A restart does not trigger another snapshot.
    let last = harness.disk.snapshot.as_ref().unwrap().index;
    harness.machine = machine_with(config_by_bytes(), harness.disk.clone());
    harness.settle();
    for number in 100..112 {
        create_large_service(&mut harness, number);
    }
    assert_eq!(harness.machine.view().service_count(), 112);
    assert_eq!(harness.disk.snapshot.unwrap().index, last);
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed() {
    let mut harness = Harness::new();
    harness.bootstrap();
    harness.step(Input::Disk { full: true });
    harness.propose(5, create("web", 1), None);
    assert_eq!(harness.reply(5), Some(Err(ProposeError::DiskFull)));
    harness.step(Input::Disk { full: false });
    harness.propose(6, create("web", 1), None);
    harness.sync();
    assert!(matches!(harness.reply(6), Some(Ok(_))));
}

#[test]
fn newer_entry_version_stops_the_member() {
    let mut harness = Harness::new();
    harness.bootstrap();
    let entry = shoal_core::store::Entry {
        min_version: 99,
        ..Default::default()
    };
    let data = ProtobufCodec.encode_entry(&entry);
    harness.machine.propose_raw(data).unwrap();
    harness.settle();
    let stopped = |output: &Output| {
        matches!(
            output,
            Output::Stopped(StopReason::TooOld { min_version: 99, .. })
        )
    };
    assert!(harness.outputs.iter().any(stopped));
    assert!(harness.machine.step(Input::Tick, harness.now).is_empty());
}
