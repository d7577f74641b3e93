//! Tests of starting from invalid data directories, after a crash, and on a disk that fills up.
//!
//! The last needs root to mount a small tmpfs.

mod multi_manager;

use super::*;
use crate::testing::{FakeImages, TEST_TIMEOUT, TestManager, issue, now};
use shoal_api::{
    convert::error_details,
    identity::Identity,
    v1::{self, ErrorCode, control_client::ControlClient},
};
use shoal_core::error_chain;
use shoal_core::model::{ContainerSpec, Labels, Mode, ServiceSpec, TaskSpec};
use std::{fs, path::Path, process::Command, time::Instant};
use tonic::transport::Channel;

async fn try_start(state: &Path, credentials: &Credentials) -> Result<Manager, StartError> {
    let config = ManagerConfig {
        data_program: Default::default(),
        dir: state.join("raft"),
        live: LiveCredentials::new(credentials).unwrap(),
        credentials: credentials.clone(),
        address: String::new(),
        managers: Vec::new(),
        version: "0.0.0-test".to_owned(),
        kernel: "test".to_owned(),
        is_development: false,
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    Manager::start(
        config,
        listener,
        Arc::new(FakeImages::default()),
        CancellationToken::new(),
    )
    .await
}

async fn control(manager: &TestManager, state: &Path) -> ControlClient<Channel> {
    let identity = Identity::admin(manager.cluster.clone(), "ann");
    let credentials = issue(&manager.root(state), &identity, now());
    ControlClient::new(manager.client(&credentials).await.unwrap())
}

fn create(name: &str, label_bytes: usize) -> v1::CreateServiceRequest {
    let spec = ServiceSpec {
        name: name.to_owned(),
        labels: Labels::from([("filling".to_owned(), "x".repeat(label_bytes))]),
        mode: Mode::Replicated { replicas: 0 },
        task: TaskSpec {
            container: ContainerSpec {
                image: "a".to_owned(),
                ..ContainerSpec::default()
            },
            ..TaskSpec::default()
        },
        ports: Vec::new(),
        ..ServiceSpec::default()
    };
    v1::CreateServiceRequest {
        spec: Some(spec.into()),
        ..v1::CreateServiceRequest::default()
    }
}

async fn names(control: &mut ControlClient<Channel>) -> Vec<String> {
    let mut list = control
        .list_services(v1::ListServicesRequest::default())
        .await
        .unwrap()
        .into_inner();
    let mut names = Vec::new();
    while let Some(batch) = list.message().await.unwrap() {
        names.extend(
            batch
                .services
                .into_iter()
                .map(|it| it.service.unwrap().spec.unwrap().name),
        );
    }
    names.sort();
    names
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test]
async fn rejects_second_manager_on_same_dir() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let error = error_chain(&try_start(state.path(), &manager.credentials).await.unwrap_err());
    assert!(
        error.contains("log.redb is in use") && error.contains("--state-dir"),
        "{error}"
    );
    manager.stop().await;
}

#[tokio::test]
async fn rejects_dir_of_another_cluster() {
    let ours = tempfile::tempdir().unwrap();
    let theirs = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(ours.path()).await;
    let other = TestManager::bootstrap(theirs.path()).await;
    let credentials = manager.credentials.clone();
    let cluster = manager.cluster.clone();
    // A certificate of this cluster for a key that did not wrap the directory's keys.
    let root = manager.root(ours.path());
    let identity = Identity::node(cluster, manager.node.clone(), shoal_core::model::Role::Manager);
    let other_key = issue(&root, &identity, now());
    manager.stop().await;
    other.stop().await;
    let error = error_chain(&try_start(theirs.path(), &credentials).await.unwrap_err());
    assert!(
        error.contains("member.json") && error.contains("belongs to cluster"),
        "{error}"
    );
    let error = error_chain(&try_start(ours.path(), &other_key).await.unwrap_err());
    assert!(
        error.contains("cannot be unsealed") && error.contains("key"),
        "{error}"
    );
}

#[tokio::test]
async fn reports_damaged_log() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut client = control(&manager, state.path()).await;
    client.create_service(create("web", 10_000)).await.unwrap();
    let credentials = manager.credentials.clone();
    manager.stop().await;
    let log = state.path().join("raft/log.redb");
    let original = fs::read(&log).unwrap();
    for (case, bytes) in [
        ("cut off", original[..original.len() / 3].to_vec()),
        ("empty", Vec::new()),
        ("foreign", b"not a database at all".repeat(1000)),
        ("empty of sense", vec![0; original.len()]),
        ("zeroed behind its head", {
            let mut bytes = original.clone();
            bytes[8192..].fill(0);
            bytes
        }),
        ("full of noise behind its head", {
            let mut bytes = original.clone();
            for (at, byte) in bytes.iter_mut().enumerate().skip(8192) {
                *byte ^= u8::try_from(at * 31 % 251).unwrap();
            }
            bytes
        }),
    ] {
        fs::write(&log, bytes).unwrap();
        let error = error_chain(&try_start(state.path(), &credentials).await.expect_err(case));
        assert!(error.contains("log.redb"), "{case}: {error}");
    }
    fs::remove_file(&log).unwrap();
    let error = error_chain(&try_start(state.path(), &credentials).await.expect_err("missing"));
    assert!(error.contains("log.redb") && error.contains("missing"), "{error}");
    assert!(!log.exists(), "a failed start created a new log");
    fs::write(&log, original).unwrap();
    let manager = TestManager::start(state.path(), credentials).await;
    let mut client = control(&manager, state.path()).await;
    assert_eq!(names(&mut client).await, ["web"]);
    manager.stop().await;
}

#[tokio::test]
async fn restarts_quickly_after_crash_without_data_loss() {
    let state = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let mut client = control(&manager, state.path()).await;
    let expect: Vec<String> = (0..50).map(|n| format!("web-{n:02}")).collect();
    for name in &expect {
        client.create_service(create(name, 1000)).await.unwrap();
    }
    // Simulate a kill by copying the files of a running manager.
    copy(&state.path().join("raft"), &crashed.path().join("raft"));
    let credentials = manager.credentials.clone();
    manager.stop().await;
    let started = Instant::now();
    let manager = TestManager::start(crashed.path(), credentials).await;
    let elapsed = started.elapsed();
    let mut client = control(&manager, crashed.path()).await;
    assert_eq!(names(&mut client).await, expect);
    // The goal is 150 ms for the whole daemon in a release build; this bound is for a debug build under load.
    assert!(elapsed < Duration::from_secs(5), "{elapsed:?}");
    println!("a crashed manager serves after {elapsed:?}");
    manager.stop().await;
}

#[tokio::test]
async fn recovers_from_crash_between_bootstrap_and_start() {
    let state = tempfile::tempdir().unwrap();
    let config = BootstrapConfig {
        containers: Default::default(),
        dir: state.path().join("raft"),
        spec: shoal_core::model::ClusterSpec {
            name: "test".to_owned(),
            ..Default::default()
        },
        address: String::new(),
        availability: shoal_core::model::Availability::Active,
        pools: crate::RequestedPools::default(),
        routes: Vec::new(),
    };
    // The first attempt is abandoned before its identity is stored, so the second starts over.
    let abandoned = Manager::bootstrap(config.clone()).await.unwrap();
    let kept = Manager::bootstrap(config.clone()).await.unwrap();
    assert_ne!(abandoned.cluster, kept.cluster);
    let manager = TestManager::start(state.path(), kept.credentials).await;
    assert_eq!(manager.cluster, kept.cluster);
    manager.stop().await;
    let error = error_chain(&Manager::bootstrap(config).await.unwrap_err());
    assert!(error.contains("already holds"), "{error}");
}

/// A small tmpfs that is unmounted on drop.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn new(mebibytes: u32) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let size = format!("size={mebibytes}m");
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(dir.path())
            .status()
            .unwrap();
        assert!(
            status.success(),
            "this test mounts a small tmpfs, for which it needs root"
        );
        Self(dir)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(self.0.path()).status());
    }
}

#[tokio::test]
async fn full_disk_rejects_writes_serves_reads_and_recovers() {
    let disk = SmallDisk::new(64);
    let state = disk.0.path().to_owned();
    let manager = TestManager::bootstrap(&state).await;
    let mut client = control(&manager, &state).await;
    client.create_service(create("before", 10)).await.unwrap();
    let filler = state.join("filling");
    drop(
        Command::new("dd")
            .args(["if=/dev/zero", "bs=64k"])
            .arg(format!("of={}", filler.display()))
            .output(),
    );

    let error = client.create_service(create("during", 10)).await.unwrap_err();
    let details = error_details(&error);
    assert_eq!(details.code(), ErrorCode::Disk, "{details:?}");
    assert!(details.message.contains(state.to_str().unwrap()), "{details:?}");
    assert_eq!(names(&mut client).await, ["before"], "reads are served");

    fs::remove_file(&filler).unwrap();
    let healed = async {
        while let Err(error) = client.create_service(create("after", 10)).await {
            assert_eq!(error_details(&error).code(), ErrorCode::Disk);
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TEST_TIMEOUT, healed).await.unwrap();
    assert_eq!(names(&mut client).await, ["after", "before"]);
    let credentials = manager.credentials.clone();
    manager.stop().await;

    // The manager also starts on a full disk and serves reads.
    drop(
        Command::new("dd")
            .args(["if=/dev/zero", "bs=64k"])
            .arg(format!("of={}", filler.display()))
            .output(),
    );
    let manager = TestManager::start(&state, credentials).await;
    let mut client = control(&manager, &state).await;
    assert_eq!(names(&mut client).await, ["after", "before"]);
    manager.stop().await;
}

#[tokio::test]
async fn every_leader_task_recovers_from_a_panic() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    let handle = manager.manager.handle().clone();
    let mut control = control(&manager, state.path()).await;
    let metrics = handle.metrics();
    let names = [
        "addresses",
        "alerts",
        "autoscaler",
        "certificates",
        "cluster-backups",
        "image-copies",
        "membership",
        "mirrors",
        "ordered-changes",
        "root-rotation",
        "volumes",
    ];
    for name in names {
        metrics.update_task(name, |results| results.must_panic = true);
    }
    // These changes wake the tasks that have no timer.
    control.create_service(create("web", 0)).await.unwrap();
    let rotation = shoal_core::request::Request::RotateJoinToken {
        role: shoal_core::model::Role::Worker,
    };
    handle.propose_unattended(rotation, None).await.unwrap();
    let has_recovered = |it: &driver::TaskResults| it.panics == 1 && it.last_success > it.last_error;
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !metrics.tasks().values().all(has_recovered) {
        assert!(Instant::now() < deadline, "{:?}", metrics.tasks());
        sleep(POLL_INTERVAL).await;
    }
    assert!(metrics.tasks().into_keys().eq(names));
    manager.stop().await;
}
