//! Recovers a single-manager cluster after a permanent loss of quorum.
//!
//! `cluster recover` calls this while no manager is using the directory. The other managers are demoted to
//! workers and must rejoin. A new epoch begins, so workers and watchers treat the recovered state as newer
//! than anything they have seen. The old directory is kept next to the new one.

use crate::{
    bootstrap::{self, BootstrapError, MEMBER_VERSION, MemberInfo},
    driver::wall_now,
    manager::{self, StartError},
    storage::{ClusterKey, LogStore, Storage, StorageError, StorageOwner, WrappingKey},
};
use raft::eraftpb::{ConfState, Entry as RaftEntry, EntryType, HardState};
use shoal_api::identity::Credentials;
use shoal_core::{
    model::{Cluster, Node, NodeId, Role, WallTime},
    store::{ApplyOutcome, Change, Entry, Store},
};
use shoal_machine::{
    Codec, CodecError, DiskState, PersistBatch, ProtobufCodec, SavedSnapshot, SnapshotError, restore,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The result of a recovery.
#[derive(Debug)]
pub struct RecoveryOutcome {
    pub epoch: u64,
    /// The lost managers, which are now workers.
    pub demoted: Vec<NodeId>,
    /// The location of the previous data directory.
    pub old_dir: PathBuf,
}

/// The reason why recovery failed. The directory is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Open(#[from] StartError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("entry {index} of the log cannot be read")]
    Entry {
        index: u64,
        #[source]
        source: CodecError,
    },
    #[error("entry {index} of the log needs version {min_version} of the format: upgrade shoald first")]
    TooNew { index: u64, min_version: u32 },
    #[error(
        "the log ends before the cluster was bootstrapped: recover another manager, or create a new cluster"
    )]
    Empty,
    #[error("node {node} is not in the state: recover with the identity that belongs to this directory")]
    NotThisNode { node: NodeId },
    #[error(transparent)]
    Write(#[from] BootstrapError),
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// One manager's state, converted to a cluster in which it is the only member.
#[derive(Debug)]
struct RecoveredState {
    snapshot: SavedSnapshot,
    epoch: u64,
    demoted: Vec<NodeId>,
}

/// Recovers the cluster in `dir` (`<state>/raft`) for the node with these credentials. Blocks on disk I/O. A
/// crash leaves either the complete old directory or the complete new one.
pub fn recover(dir: &Path, credentials: &Credentials) -> Result<RecoveryOutcome, RecoverError> {
    let (cluster, node) = manager::own_identity(credentials)?;
    let mut opened = manager::open(dir, credentials, &cluster)?;
    let member = MemberInfo {
        version: MEMBER_VERSION,
        cluster,
        raft_id: bootstrap::new_raft_id(),
        joined: false,
    };
    let recovered_state =
        build_recovered_state(opened.storage.restore()?, &node, member.raft_id, wall_now())?;
    // Build the new directory under the backup's name. After the two are swapped, the old one is there.
    let staging = dir.with_extension(format!("before-epoch-{}", recovered_state.epoch));
    remove_dir(&staging)?;
    let wrapping = WrappingKey::from_node_key(credentials.key_pem.as_bytes());
    ClusterKey::copy(dir, &staging)?;
    let owner = StorageOwner {
        cluster: member.cluster.to_string(),
        member: member.raft_id,
    };
    let mut storage = Storage::open(&staging, owner, &wrapping)?;
    write_snapshot(&mut storage, &recovered_state.snapshot)?;
    bootstrap::write_member(&staging, &member)?;

    // Close both logs before swapping their directories.
    drop((storage, opened));
    swap_dirs(dir, &staging)?;
    Ok(RecoveryOutcome {
        epoch: recovered_state.epoch,
        demoted: recovered_state.demoted,
        old_dir: staging,
    })
}

/// Builds the recovered state from the whole log, including uncommitted entries: the others may have
/// acknowledged entries that this manager never learned were committed.
fn build_recovered_state(
    disk: DiskState,
    node: &NodeId,
    raft_id: u64,
    wall: WallTime,
) -> Result<RecoveredState, RecoverError> {
    let restored = restore(disk, &[], &ProtobufCodec)?;
    let mut index = 0;
    let mut term = restored.hard_state.term;
    let mut store = Store::new();
    if let Some(snapshot) = restored.snapshot {
        (index, store) = (snapshot.index, snapshot.store);
    }
    for entry in &restored.entries {
        apply(&mut store, entry)?;
        (index, term) = (entry.index, term.max(entry.term));
    }
    let cluster = store.view().cluster().ok_or(RecoverError::Empty)?;
    let mut cluster = Cluster::clone(cluster);
    let epoch = store.view().epoch() + 1;
    cluster.status.epoch = epoch;
    let (managers, demoted) = demote_other_managers(&store, node, raft_id)?;
    let index = index + 1;
    let term = term + 1;
    let entry = Entry {
        epoch,
        min_version: store.view().version(),
        term,
        planned_after: store.view().last_effective_index(),
        at: store.view().now(),
        wall,
        changes: managers
            .into_iter()
            .map(Change::from)
            .chain([cluster.into()])
            .collect(),
        ..Entry::default()
    };
    store.apply(index, term, entry);
    let snapshot = SavedSnapshot {
        index,
        term,
        conf_state: ConfState {
            voters: vec![raft_id],
            ..ConfState::default()
        },
        data: ProtobufCodec.encode_snapshot(&store.export()),
    };
    Ok(RecoveredState {
        snapshot,
        epoch,
        demoted,
    })
}

fn apply(store: &mut Store, entry: &RaftEntry) -> Result<(), RecoverError> {
    let index = entry.index;
    if entry.get_entry_type() != EntryType::EntryNormal || entry.data.is_empty() {
        store.skip(index);
        return Ok(());
    }
    let transaction = ProtobufCodec
        .decode_entry(&entry.data)
        .map_err(|source| RecoverError::Entry { index, source })?;
    match store.apply(index, entry.term, transaction) {
        ApplyOutcome::Applied(_) | ApplyOutcome::Dropped(_) => Ok(()),
        ApplyOutcome::TooNew { min_version } => Err(RecoverError::TooNew { index, min_version }),
    }
}

/// Returns the updated manager nodes and the ids of those that are demoted.
fn demote_other_managers(
    store: &Store,
    own_node: &NodeId,
    raft_id: u64,
) -> Result<(Vec<Node>, Vec<NodeId>), RecoverError> {
    let mut changed = Vec::new();
    let mut demoted = Vec::new();
    let managers = store.view().nodes().filter(|node| node.manager.is_some());
    for node in managers {
        let mut node = Node::clone(node);
        if node.id == *own_node {
            if let Some(manager) = &mut node.manager {
                manager.raft_id = raft_id;
            }
        } else {
            node.manager = None;
            node.spec.role = Role::Worker;
            demoted.push(node.id.clone());
        }
        changed.push(node);
    }
    if changed.len() == demoted.len() {
        return Err(RecoverError::NotThisNode {
            node: own_node.clone(),
        });
    }
    Ok((changed, demoted))
}

pub(crate) fn write_snapshot(storage: &mut Storage, snapshot: &SavedSnapshot) -> Result<(), StorageError> {
    storage.save_snapshot(snapshot)?;
    storage.write(&[PersistBatch {
        hard_state: Some(HardState {
            term: snapshot.term,
            vote: 0,
            commit: snapshot.index,
        }),
        conf_state: Some(snapshot.conf_state.clone()),
        sync: true,
        ..PersistBatch::default()
    }])
}

fn swap_dirs(dir: &Path, staging: &Path) -> Result<(), RecoverError> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let swap_error = |source| RecoverError::Io {
        action: "swap the recovered directory with",
        path: dir.to_owned(),
        source,
    };
    renameat_with(CWD, staging, CWD, dir, RenameFlags::EXCHANGE).map_err(|error| swap_error(error.into()))?;
    let parent = dir.parent().unwrap_or(Path::new("/"));
    let synced = fs::File::open(parent).and_then(|parent| parent.sync_all());
    synced.map_err(swap_error)
}

fn remove_dir(dir: &Path) -> Result<(), RecoverError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", dir)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> RecoverError + 'a {
    move |source| RecoverError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestManager;
    use shoal_core::{
        model::{
            Availability, ClusterId, ClusterSpec, ClusterStatus, ContainerSpec, IdGen, Labels, ManagerStatus,
            Meta, Mode, NodeSpec, NodeState, NodeStatus, ServiceSpec, TaskSpec, Timestamp,
        },
        request::Request,
    };

    fn service(name: &str) -> Request {
        let container = ContainerSpec {
            image: "image".to_owned(),
            ..ContainerSpec::default()
        };
        let spec = ServiceSpec {
            name: name.to_owned(),
            labels: Labels::new(),
            mode: Mode::Replicated { replicas: 0 },
            task: TaskSpec {
                container,
                ..TaskSpec::default()
            },
            ports: Vec::new(),
            ..ServiceSpec::default()
        };
        Request::CreateService { spec }
    }

    fn manager(number: u64) -> Node {
        Node {
            id: NodeId::mint(&mut IdGen::from_number(number)),
            meta: Meta::default(),
            spec: NodeSpec {
                labels: Labels::new(),
                role: Role::Manager,
                availability: Availability::Active,
            },
            description: None,
            status: NodeStatus {
                state: NodeState::Ready,
                message: String::new(),
                since: WallTime(0),
                at: Timestamp::ZERO,
                avoided: false,
                awaits_managers: false,
            },
            manager: Some(ManagerStatus {
                raft_id: number,
                address: String::new(),
                entry_version: 0,
            }),
            key_digest: None,
            root_step: 0,
        }
    }

    /// Uses the log of member 2 of three, which never learned that its last entry was committed.
    #[test]
    fn keeps_entries_not_known_to_be_committed() {
        let cluster = Cluster {
            id: ClusterId::mint(&mut IdGen::from_number(9)),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            status: ClusterStatus::default(),
        };
        let managers = [1, 2, 3].map(manager);
        let mut initial: Vec<Change> = managers.iter().cloned().map(Change::from).collect();
        initial.push(cluster.into());
        let renamed = Node {
            spec: NodeSpec {
                availability: Availability::Drain,
                ..managers[1].spec.clone()
            },
            ..managers[1].clone()
        };
        let transactions = [(2, 0, initial), (3, 2, vec![renamed.into()])];
        let entries = transactions.map(|(index, planned_after, changes)| RaftEntry {
            index,
            term: 4,
            data: ProtobufCodec.encode_entry(&Entry {
                min_version: 2,
                term: 4,
                planned_after,
                changes,
                ..Entry::default()
            }),
            ..RaftEntry::default()
        });
        let disk = || DiskState {
            hard_state: HardState {
                term: 6,
                vote: 3,
                commit: 2,
            },
            entries: entries.to_vec(),
            ..DiskState::default()
        };
        let recovered_state = build_recovered_state(disk(), &managers[1].id, 77, WallTime(5)).unwrap();
        assert_eq!(recovered_state.demoted.len(), 2);
        assert_eq!(
            (recovered_state.snapshot.index, recovered_state.snapshot.term),
            (4, 7)
        );
        assert_eq!(recovered_state.snapshot.conf_state.voters, [77]);
        let export = ProtobufCodec
            .decode_snapshot(&recovered_state.snapshot.data)
            .unwrap();
        let store = Store::import(export).unwrap();
        for node in store.view().nodes() {
            let own = node.id == managers[1].id;
            assert_eq!(
                node.manager.as_ref().map(|manager| manager.raft_id),
                own.then_some(77)
            );
            assert_eq!(node.spec.role == Role::Manager, own);
            assert_eq!(node.spec.availability == Availability::Drain, own);
        }
        let stranger = manager(8).id;
        let error = build_recovered_state(disk(), &stranger, 77, WallTime(5)).unwrap_err();
        assert!(matches!(error, RecoverError::NotThisNode { .. }), "{error}");
    }

    #[tokio::test]
    async fn recovered_cluster_keeps_state_in_new_epoch() {
        let state = tempfile::tempdir().unwrap();
        let dir = state.path().join("raft");
        let manager = TestManager::bootstrap(state.path()).await;
        let credentials = manager.credentials.clone();
        let handle = manager.manager.handle().clone();
        handle.propose_unattended(service("web"), None).await.unwrap();
        let before = handle.view();
        let in_use = recover(&dir, &credentials).unwrap_err();
        assert!(
            matches!(
                in_use,
                RecoverError::Open(StartError::Storage(StorageError::InUse { .. }))
            ),
            "{in_use}"
        );
        manager.stop().await;
        drop(handle);

        for epoch in 1..=2 {
            let recovered = recover(&dir, &credentials).unwrap();
            assert_eq!((recovered.epoch, recovered.demoted.len()), (epoch, 0));
            assert!(recovered.old_dir.join("log.redb").exists());
            let manager = TestManager::start(state.path(), credentials.clone()).await;
            let handle = manager.manager.handle().clone();
            let view = handle.view();
            assert!(view.epoch() == epoch && view.index() > before.index());
            assert_eq!(view.cluster().unwrap().status.epoch, epoch);
            assert!(view.service_by_name("web").is_some());
            let status =
                |view: &shoal_core::store::StoreView| view.node(&manager.node).unwrap().manager.clone();
            assert_ne!(status(&view).unwrap().raft_id, status(&before).unwrap().raft_id);
            handle
                .propose_unattended(service(&format!("later-{epoch}")), None)
                .await
                .unwrap();
            manager.stop().await;
            drop(handle);
        }
    }
}
