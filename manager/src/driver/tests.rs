//! Tests of the driver with a real disk: acknowledged writes are durable, and sessions and subscribers
//! receive their messages.

use super::*;
use crate::storage::{StorageOwner, WrappingKey};
use raft::eraftpb::HardState;
use shoal_core::{
    model::{
        Availability, Bytes, Cluster, ClusterId, ClusterSpec, ClusterStatus, ContainerSpec, CpuNanos, IdGen,
        Labels, Meta, Mode, Node, NodeDescription, NodeEncryption, NodeId, NodeSpec, NodeState, NodeStatus,
        Platform, PublicKey, Resources, Role, ServiceSpec, Task, TaskSpec, TaskState, TaskStatus, Timestamp,
    },
    plan::dispatcher::TaskReport,
    request::Request,
};
use shoal_machine::{CorePlanning, MemberChange, PersistBatch, ProtobufCodec};
use std::{path::Path, time::Duration};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(20);

fn open(dir: &Path) -> (DriverHandle, JoinHandle<DriverExit>) {
    let owner = StorageOwner {
        cluster: "c".repeat(25),
        member: 1,
    };
    let storage = Storage::open(dir, owner, &WrappingKey::from_node_key(b"key")).unwrap();
    start(DriverConfig {
        outbox: Outbox::default(),
        machine: MachineConfig::new(1, 7, IdGen::from_number(7)),
        first_voters: vec![1],
        codec: || Box::new(ProtobufCodec),
        planning: Box::new(CorePlanning::new()),
        storage,
        workers: Handle::current(),
    })
    .unwrap()
}

fn node_id() -> NodeId {
    NodeId::mint(&mut IdGen::from_number(2))
}

fn bootstrap() -> Request {
    let cluster = Cluster {
        id: ClusterId::mint(&mut IdGen::from_number(1)),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        status: ClusterStatus::default(),
    };
    let node = Node {
        id: node_id(),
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
    };
    Request::Bootstrap {
        cluster: Box::new(cluster),
        node: Box::new(node),
    }
}

fn service(name: &str) -> Request {
    let container = ContainerSpec {
        image: "image:1".to_owned(),
        image_digest: Some(format!("sha256:{}", "a".repeat(64))),
        ..ContainerSpec::default()
    };
    let spec = ServiceSpec {
        name: name.to_owned(),
        labels: Labels::new(),
        mode: Mode::Replicated { replicas: 1 },
        task: TaskSpec {
            container,
            ..TaskSpec::default()
        },
        ports: Vec::new(),
        ..ServiceSpec::default()
    };
    Request::CreateService { spec }
}

fn description() -> NodeDescription {
    NodeDescription {
        hostname: "one".to_owned(),
        platform: Platform {
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
        },
        resources: Resources {
            cpu: CpuNanos(2_000_000_000),
            memory: Bytes(1 << 30),
        },
        encryption: Some(NodeEncryption {
            key: PublicKey([7; 32]),
            next_key: None,
            userspace: false,
        }),
        model_version: shoal_core::store::ENTRY_VERSION,
        ..NodeDescription::default()
    }
}

async fn wait_until_leader(handle: &DriverHandle) {
    let mut leader = handle.leader();
    timeout(TIMEOUT, leader.wait_for(|state| state.established))
        .await
        .unwrap()
        .unwrap();
}

async fn stop(handle: DriverHandle, task: JoinHandle<DriverExit>) {
    handle.stop().await;
    assert!(matches!(
        task.await.unwrap(),
        DriverExit::Stopped(StopReason::Requested)
    ));
}

#[tokio::test]
async fn acknowledged_writes_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    handle.propose_unattended(bootstrap(), None).await.unwrap();
    handle.propose_unattended(service("web"), None).await.unwrap();
    let rejected = handle.propose_unattended(service("web"), None).await.unwrap_err();
    assert!(
        matches!(rejected, WriteError::Propose(ProposeError::Refused(_))),
        "{rejected}"
    );
    // Drop the driver without a clean shutdown.
    task.abort();
    drop((handle, task.await));
    let (handle, task) = timeout(TIMEOUT, reopen(dir.path())).await.unwrap();
    wait_until_leader(&handle).await;
    assert!(handle.view().service_by_name("web").is_some());
    stop(handle, task).await;
}

/// Reopens the log, retrying because the writer thread may hold the file slightly longer than the task lives.
async fn reopen(dir: &Path) -> (DriverHandle, JoinHandle<DriverExit>) {
    let owner = || StorageOwner {
        cluster: "c".repeat(25),
        member: 1,
    };
    loop {
        if Storage::open(dir, owner(), &WrappingKey::from_node_key(b"key")).is_ok() {
            return open(dir);
        }
        tokio::task::yield_now().await;
    }
}

/// Waits for the next assignments with tasks and returns the tasks.
async fn wait_for_tasks(feed: &mut SessionFeed) -> Vec<Arc<Task>> {
    loop {
        if let SessionMessage::Assignments(_) = timeout(TIMEOUT, feed.next()).await.unwrap().unwrap() {
            let view = feed.handle().view();
            let tasks: Vec<_> = view.tasks_on_node(&node_id()).cloned().collect();
            if !tasks.is_empty() {
                return tasks;
            }
        }
    }
}

#[tokio::test]
async fn session_receives_assignments_and_report_acks() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    handle.propose_unattended(bootstrap(), None).await.unwrap();
    let mut feed = handle.open_session(node_id(), description()).await.unwrap();
    handle.propose_unattended(service("web"), None).await.unwrap();
    let tasks = wait_for_tasks(&mut feed).await;
    let status = TaskStatus {
        state: TaskState::Running,
        attempt: 0,
        message: "started".to_owned(),
        error: None,
        exit_code: None,
        container: None,
        pid: Some(1),
        started: None,
        at: Timestamp::ZERO,
        wall: WallTime(0),
        reason: None,
        oom_kills: 0,
        has_anonymous_volumes: false,
        listening: Default::default(),
    };
    let mut events = handle.subscribe(None).unwrap();
    feed.reports(
        1,
        vec![TaskReport {
            task: tasks[0].id.clone(),
            status,
            wait: None,
        }],
    )
    .await
    .unwrap();
    loop {
        match timeout(TIMEOUT, feed.next()).await.unwrap().unwrap() {
            SessionMessage::ReportsTaken { sequence: 1 } => break,
            SessionMessage::ReportsTaken { .. }
            | SessionMessage::Assignments(_)
            | SessionMessage::Opening(_) => {}
        }
    }
    let view = handle.view();
    assert_eq!(view.task(&tasks[0].id).unwrap().status.state, TaskState::Running);
    let batch = timeout(TIMEOUT, events.live.next()).await.unwrap().unwrap();
    assert!(batch.iter().all(|event| event.index > events.view.index()));
    stop(handle, task).await;
}

#[tokio::test]
async fn second_session_replaces_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    handle.propose_unattended(bootstrap(), None).await.unwrap();
    let mut first = handle.open_session(node_id(), description()).await.unwrap();
    let mut second = handle.open_session(node_id(), description()).await.unwrap();
    while timeout(TIMEOUT, first.next()).await.unwrap().is_some() {}
    first.close(true).await;
    handle.propose_unattended(service("web"), None).await.unwrap();
    assert_eq!(wait_for_tasks(&mut second).await.len(), 1);
    stop(handle, task).await;
}

#[tokio::test]
async fn sole_manager_reads_immediately_and_stays_voter() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    handle.propose_unattended(bootstrap(), None).await.unwrap();
    handle.propose_unattended(service("web"), None).await.unwrap();
    let view = handle.read_index().await.unwrap();
    assert!(view.service_by_name("web").is_some());
    let members = handle.members().await.unwrap().unwrap();
    assert!(members.len() == 1 && members[0].is_leader && members[0].is_responsive);
    let rejected = [
        handle.change_members(MemberChange::AddLearner(1), true).await,
        handle.transfer_leadership(None).await,
    ];
    for rejected in rejected {
        assert!(
            matches!(rejected, Err(WriteError::Propose(ProposeError::Members(_)))),
            "{rejected:?}"
        );
    }
    handle.propose_unattended(service("db"), None).await.unwrap();
    stop(handle, task).await;
}

#[tokio::test]
async fn subscriber_resumes_from_its_index() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    handle.propose_unattended(bootstrap(), None).await.unwrap();
    let start_index = handle.view().index();
    for name in ["a", "b"] {
        handle.propose_unattended(service(name), None).await.unwrap();
    }
    let resumed = handle.subscribe(Some(start_index)).unwrap();
    assert!(resumed.missed.iter().all(|event| event.index > start_index) && resumed.missed.len() >= 2);
    let nothing = handle.subscribe(Some(resumed.view.index())).unwrap();
    assert!(nothing.missed.is_empty());
    assert!(handle.subscribe(Some(u64::MAX)).is_err());
    stop(handle, task).await;
}

/// A batch that only advances the commit index must not cause a disk transaction of its own. It is written
/// with the next synced batch, or when the log is closed.
#[tokio::test]
async fn unsynced_batch_is_written_with_next_batch_or_on_close() {
    let dir = tempfile::tempdir().unwrap();
    let storage = || {
        let owner = StorageOwner {
            cluster: "c".repeat(25),
            member: 1,
        };
        Storage::open(dir.path(), owner, &WrappingKey::from_node_key(b"key")).unwrap()
    };
    let batch = |number, commit, sync| PersistBatch {
        number,
        hard_state: Some(HardState {
            term: 1,
            vote: 1,
            commit,
        }),
        sync,
        ..PersistBatch::default()
    };
    let mut disk = DiskWriter::start(storage(), || Box::new(ProtobufCodec), ManagerMetrics::default());
    disk.write(batch(1, 5, false));
    assert!(matches!(disk.next().await, DiskEvent::Deferred { last: 1 }));
    disk.write(batch(2, 6, true));
    assert!(matches!(disk.next().await, DiskEvent::Written { last: 2 }));
    disk.write(batch(3, 7, false));
    assert!(matches!(disk.next().await, DiskEvent::Deferred { last: 3 }));
    disk.close().await;
    assert_eq!(storage().restore().unwrap().hard_state.commit, 7);
}

#[tokio::test]
async fn commits_writes_while_the_shared_runtime_is_blocked() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    let write = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap();
        runtime.block_on(async { timeout(TIMEOUT, handle.propose_unattended(bootstrap(), None)).await })
    };
    // Joining the thread blocks this test's only runtime thread.
    let written = std::thread::scope(|scope| scope.spawn(write).join());
    written.unwrap().unwrap().unwrap();
    stop(handle, task).await;
}

#[tokio::test]
async fn worker_feed_is_not_woken_by_other_objects() {
    use futures::FutureExt as _;
    let dir = tempfile::tempdir().unwrap();
    let (handle, task) = open(dir.path());
    wait_until_leader(&handle).await;
    handle.propose_unattended(bootstrap(), None).await.unwrap();
    let worker = NodeId::mint(&mut IdGen::from_number(3));
    let mut feeds = [node_id(), worker].map(|node| handle.subscribe_node(&node, None).unwrap().live);
    handle.propose_unattended(service("web"), None).await.unwrap();
    let woken = feeds.each_mut().map(|feed| feed.next().now_or_never().is_some());
    assert_eq!(woken, [true, false], "only managers record the cluster's events");
    stop(handle, task).await;
}
