//! Tests that data directories written by older versions open completely and keep working.

use crate::{
    bootstrap::MemberInfo,
    storage::{ClusterKey, LogStore, Storage, StorageOwner, WrappingKey},
};
use shoal_core::{
    model::{ClusterSpec, IdGen, TaskState},
    plan::dispatcher::tables_for,
    store::{StoreView, format::PREVIOUS_RELEASE},
};
use shoal_machine::{CorePlanning, Input, MachineConfig, Now, Output, ProtobufCodec, StateMachine, restore};
use std::{fs, path::Path};
use tempfile::TempDir;

/// Runs the directory's only member until it has applied its log and written an entry of its own.
fn run(dir: &Path) -> StoreView {
    let member: MemberInfo = serde_json::from_slice(&fs::read(dir.join("member.json")).unwrap()).unwrap();
    let wrapping = WrappingKey::from_node_key(&fs::read(dir.join("node-key.pem")).unwrap());
    let owner = StorageOwner {
        cluster: member.cluster.to_string(),
        member: member.raft_id,
    };
    let mut storage = Storage::open(dir, owner, &wrapping).unwrap();
    let restored = restore(storage.restore().unwrap(), &[member.raft_id], &ProtobufCodec).unwrap();
    let config = MachineConfig::new(member.raft_id, 1, IdGen::from_number(1));
    let planning = Box::new(CorePlanning::new());
    let mut machine = StateMachine::new(config, Box::new(ProtobufCodec), planning, restored).unwrap();
    for tick in 0..400 {
        let now = Now {
            mono_ns: tick * 50_000_000,
            ..Now::default()
        };
        let mut inputs = vec![Input::Tick];
        while let Some(input) = inputs.pop() {
            for output in machine.step(input, now) {
                match output {
                    Output::Persist(batch) => {
                        let number = batch.number;
                        storage.write(&[*batch]).unwrap();
                        inputs.push(Input::Persisted { number });
                    }
                    Output::Stopped(reason) => panic!("{reason}"),
                    _ => {}
                }
            }
        }
    }
    machine.view()
}

fn copy_of(dir: &str) -> TempDir {
    let state = tempfile::tempdir().unwrap();
    let written = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests").join(dir);
    for file in fs::read_dir(written).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), state.path().join(file.file_name())).unwrap();
    }
    state
}

/// The fixture has one node with a stack, networks, tasks in several states and a recorded request id.
#[test]
fn opens_dir_of_entry_version_2() {
    let state = copy_of("version-2");
    let view = run(state.path());
    let cluster = view.cluster().unwrap();
    let services: Vec<&str> = view
        .services()
        .map(|service| service.spec.name.as_str())
        .collect();
    assert_eq!(services, ["kept_store", "every", "kept_web"]);
    let networks: Vec<&str> = view
        .networks()
        .map(|network| network.spec.name.as_str())
        .collect();
    assert_eq!(networks, ["kept_front", "kept_back", "ingress"]);
    let node = view.nodes().next().unwrap();
    let tables = tables_for(&view, &node.id);
    assert_eq!(tables.networks.len(), 3);
    assert!(
        tables.networks.values().all(|network| network.ipv6_names),
        "DNS still returns IPv6 addresses"
    );
    let running = view
        .tasks()
        .filter(|task| task.status.state == TaskState::Running);
    assert_eq!((running.count(), view.task_count()), (5, 6));
    assert_eq!(view.request_count(), 4);
    assert_eq!(
        view.version(),
        PREVIOUS_RELEASE,
        "new entries use the last release's format"
    );
    let wrapping = WrappingKey::from_node_key(&fs::read(state.path().join("node-key.pem")).unwrap());
    let key = ClusterKey::load_or_create(state.path(), cluster.id.as_str(), &wrapping).unwrap();
    let root = key.open(&cluster.status.sealed_root_key).unwrap();
    assert!(root.starts_with(b"-----BEGIN"));
}

/// The fixture has one node with a stack, a secret and an encrypted network, written by commit 6672a1e.
#[test]
fn opens_dir_of_entry_version_10_with_default_settings() {
    let state = copy_of("version-10");
    let view = run(state.path());
    let cluster = view.cluster().unwrap();
    let expected = ClusterSpec {
        pools: cluster.spec.pools.clone(),
        ..ClusterSpec::default()
    };
    assert_eq!(cluster.spec, expected);
    assert!(cluster.status.unlock_key.is_empty());
    let stacks: Vec<_> = view.stacks().map(|stack| stack.spec.name.as_str()).collect();
    assert_eq!(stacks, ["kept"]);
    let services: Vec<_> = view.services().collect();
    assert_eq!(services.len(), 1);
    assert_eq!(services[0].spec.name, "kept_web");
    assert_eq!(services[0].spec.task.container.payloads.len(), 1);
    let secrets: Vec<_> = view.payloads().map(|secret| secret.spec.name.as_str()).collect();
    assert_eq!(secrets, ["kept_password"]);
    assert!(view.network_by_name("kept_back").unwrap().spec.is_encrypted());
    let running = view
        .tasks()
        .filter(|task| task.status.state == TaskState::Running);
    assert_eq!(running.count(), 2);
    assert_eq!(view.version(), PREVIOUS_RELEASE);
    let wrapping = WrappingKey::from_node_key(&fs::read(state.path().join("node-key.pem")).unwrap());
    let key = ClusterKey::load_or_create(state.path(), cluster.id.as_str(), &wrapping).unwrap();
    let root = key.open(&cluster.status.sealed_root_key).unwrap();
    assert!(root.starts_with(b"-----BEGIN"));
}

/// The fixture has one node with a stack of two revisions and a stopped container, written by the release of
/// commit 78e668e8.
#[test]
fn opens_dir_of_entry_version_11() {
    let state = copy_of("version-11");
    let view = run(state.path());
    let mut services: Vec<_> = view
        .services()
        .map(|service| service.spec.name.as_str())
        .collect();
    services.sort_unstable();
    assert_eq!(services, ["kept_setup", "kept_store", "kept_web", "stopped"]);
    let mut payloads: Vec<_> = view
        .payloads()
        .map(|payload| payload.spec.name.as_str())
        .collect();
    payloads.sort_unstable();
    assert_eq!(payloads, ["kept_site", "kept_token"]);
    assert!(view.network_by_name("kept_front").unwrap().spec.is_encrypted());
    assert!(!view.network_by_name("kept_back").unwrap().spec.is_encrypted());
    let running = view
        .tasks()
        .filter(|task| task.status.state == TaskState::Running);
    assert_eq!(running.count(), 4);
    assert_eq!(view.version(), PREVIOUS_RELEASE);
}
