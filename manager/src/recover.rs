//! Making a cluster of one manager from what a lost majority has left.
//!
//! `cluster recover` calls this while no manager runs on the folder. The other managers are lost to the cluster: they become
//! workers, and must join again. A new epoch begins, so that workers and watchers take what the recovered cluster says for
//! newer than anything they heard before. The old folder is kept beside the new one.

use crate::{
    driver::wall_now,
    found::{self, FoundError, MEMBER_VERSION, Member},
    manager::{self, StartError},
    storage::{ClusterKey, LogStore, Owner, Storage, StorageError, WrappingKey},
};
use raft::eraftpb::{ConfState, Entry as RaftEntry, EntryType, HardState};
use shoal_api::identity::Credentials;
use shoal_core::{
    model::{Cluster, Node, NodeId, Role, WallTime},
    store::{Applied, Change, Entry, Store},
};
use shoal_machine::{
    Codec, CodecError, PersistBatch, ProtobufCodec, Restore, SavedSnapshot, SnapshotError, restore,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// What was recovered.
#[derive(Debug)]
pub struct Recovered {
    pub epoch: u64,
    /// Managers that were lost: workers now.
    pub demoted: Vec<NodeId>,
    /// The folder as it was before.
    pub old_folder: PathBuf,
}

/// Why nothing was recovered. The folder is as it was.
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
    #[error("the log ends before the cluster was founded: recover another manager, or found a new cluster")]
    Empty,
    #[error("node {node} is not in the state: recover with the identity that belongs to this folder")]
    NotThisNode { node: NodeId },
    #[error(transparent)]
    Write(#[from] FoundError),
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// The state that one manager has, as a cluster of which it is the only member.
#[derive(Debug)]
struct Survivor {
    snapshot: SavedSnapshot,
    epoch: u64,
    demoted: Vec<NodeId>,
}

/// Recovers the cluster in `folder`, `<state>/raft`, for the node of these credentials. Blocks while it reads and writes the
/// state. After a crash in the middle the folder is the old one or the new one, whole.
pub fn recover(folder: &Path, credentials: &Credentials) -> Result<Recovered, RecoverError> {
    let (cluster, node) = manager::own_identity(credentials)?;
    let mut opened = manager::open(folder, credentials, &cluster)?;
    let member = Member {
        version: MEMBER_VERSION,
        cluster,
        raft_id: found::new_raft_id(),
        joined: false,
    };
    let survivor = survive(opened.storage.restore()?, &node, member.raft_id, wall_now())?;
    // The new folder is made where the old one will be.
    let beside = folder.with_extension(format!("before-epoch-{}", survivor.epoch));
    remove(&beside)?;
    let wrapping = WrappingKey::from_node_key(credentials.key_pem.as_bytes());
    ClusterKey::copy(folder, &beside)?;
    let owner = Owner {
        cluster: member.cluster.to_string(),
        member: member.raft_id,
    };
    let mut storage = Storage::open(&beside, owner, &wrapping)?;
    write(&mut storage, &survivor.snapshot)?;
    found::write_member(&beside, &member)?;

    // Both logs are closed before their folders change places.
    drop((storage, opened));
    exchange(folder, &beside)?;
    Ok(Recovered {
        epoch: survivor.epoch,
        demoted: survivor.demoted,
        old_folder: beside,
    })
}

/// Everything in the log counts, committed or not: the others may have acknowledged what this manager never heard to be
/// committed.
fn survive(found: Restore, node: &NodeId, raft_id: u64, wall: WallTime) -> Result<Survivor, RecoverError> {
    let restored = restore(found, &[], &ProtobufCodec)?;
    let (mut index, mut term) = (0, restored.hard_state.term);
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
    let (managers, demoted) = members(&store, node, raft_id)?;
    let (index, term) = (index + 1, term + 1);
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
    Ok(Survivor {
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
        Applied::Took(_) | Applied::Dropped(_) => Ok(()),
        Applied::TooNew { min_version } => Err(RecoverError::TooNew { index, min_version }),
    }
}

/// The managers' nodes as they are from now on, and those that are managers no longer.
fn members(store: &Store, this: &NodeId, raft_id: u64) -> Result<(Vec<Node>, Vec<NodeId>), RecoverError> {
    let (mut changed, mut demoted) = (Vec::new(), Vec::new());
    let managers = store.view().nodes().filter(|node| node.manager.is_some());
    for node in managers {
        let mut node = Node::clone(node);
        if node.id == *this {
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
        return Err(RecoverError::NotThisNode { node: this.clone() });
    }
    Ok((changed, demoted))
}

fn write(storage: &mut Storage, snapshot: &SavedSnapshot) -> Result<(), StorageError> {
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

fn exchange(folder: &Path, beside: &Path) -> Result<(), RecoverError> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    let failed = |source| RecoverError::Io {
        action: "put the recovered folder in the place of",
        path: folder.to_owned(),
        source,
    };
    renameat_with(CWD, beside, CWD, folder, RenameFlags::EXCHANGE).map_err(|error| failed(error.into()))?;
    let parent = folder.parent().unwrap_or(Path::new("/"));
    let synced = fs::File::open(parent).and_then(|parent| parent.sync_all());
    synced.map_err(failed)
}

fn remove(folder: &Path) -> Result<(), RecoverError> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", folder)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> RecoverError + 'a {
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
            },
            manager: Some(ManagerStatus {
                raft_id: number,
                address: String::new(),
                entry_version: 0,
            }),
            key_digest: None,
        }
    }

    /// The log of member 2 of three: it never heard that its last entry was committed.
    #[test]
    fn what_only_the_lost_managers_knew_to_be_committed_is_kept() {
        let cluster = Cluster {
            id: ClusterId::mint(&mut IdGen::from_number(9)),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            status: ClusterStatus::default(),
        };
        let managers = [1, 2, 3].map(manager);
        let mut founding: Vec<Change> = managers.iter().cloned().map(Change::from).collect();
        founding.push(cluster.into());
        let renamed = Node {
            spec: NodeSpec {
                availability: Availability::Drain,
                ..managers[1].spec.clone()
            },
            ..managers[1].clone()
        };
        let transactions = [(2, 0, founding), (3, 2, vec![renamed.into()])];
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
        let found = || Restore {
            hard_state: HardState {
                term: 6,
                vote: 3,
                commit: 2,
            },
            entries: entries.to_vec(),
            ..Restore::default()
        };
        let survivor = survive(found(), &managers[1].id, 77, WallTime(5)).unwrap();
        assert_eq!(survivor.demoted.len(), 2);
        assert_eq!((survivor.snapshot.index, survivor.snapshot.term), (4, 7));
        assert_eq!(survivor.snapshot.conf_state.voters, [77]);
        let export = ProtobufCodec.decode_snapshot(&survivor.snapshot.data).unwrap();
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
        let refused = survive(found(), &stranger, 77, WallTime(5)).unwrap_err();
        assert!(matches!(refused, RecoverError::NotThisNode { .. }), "{refused}");
    }

    #[tokio::test]
    async fn a_recovered_cluster_has_everything_in_a_new_epoch() {
        let state = tempfile::tempdir().unwrap();
        let folder = state.path().join("raft");
        let manager = TestManager::found(state.path()).await;
        let credentials = manager.credentials.clone();
        let handle = manager.manager.handle().clone();
        handle.propose(service("web"), None).await.unwrap();
        let before = handle.view();
        let in_use = recover(&folder, &credentials).unwrap_err();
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
            let recovered = recover(&folder, &credentials).unwrap();
            assert_eq!((recovered.epoch, recovered.demoted.len()), (epoch, 0));
            assert!(recovered.old_folder.join("log.redb").exists());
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
                .propose(service(&format!("later-{epoch}")), None)
                .await
                .unwrap();
            manager.stop().await;
            drop(handle);
        }
    }
}
