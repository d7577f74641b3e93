//! Tests of the log and snapshots on a real disk: data round-trips, and only the right owner and key can read
//! it.

use super::*;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use std::path::PathBuf;
use tempfile::TempDir;

fn owner(member: u64) -> StorageOwner {
    StorageOwner {
        cluster: "c".repeat(25),
        member,
    }
}

fn wrapping() -> WrappingKey {
    WrappingKey::from_node_key(b"a private key")
}

fn open(dir: &Path) -> Storage {
    Storage::open(dir, owner(1), &wrapping()).unwrap()
}

fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        data: format!("secret {index}/{term}").into_bytes(),
        ..Entry::default()
    }
}

fn batch(entries: Vec<Entry>) -> PersistBatch {
    PersistBatch {
        entries,
        sync: true,
        ..PersistBatch::default()
    }
}

fn members() -> ConfState {
    ConfState {
        voters: vec![1, 2],
        learners: vec![3],
        ..ConfState::default()
    }
}

fn saved(index: u64, term: u64) -> SavedSnapshot {
    SavedSnapshot {
        index,
        term,
        conf_state: members(),
        data: vec![7; 100_000],
    }
}

fn positions(restore: &DiskState) -> Vec<(u64, u64)> {
    restore
        .entries
        .iter()
        .map(|entry| (entry.index, entry.term))
        .collect()
}

#[test]
fn restores_written_data() {
    let dir = TempDir::new().unwrap();
    let mut storage = open(dir.path());
    assert_eq!(storage.restore().unwrap(), DiskState::default());
    let hard_state = HardState {
        term: 3,
        vote: 2,
        commit: 2,
    };
    let first = PersistBatch {
        hard_state: Some(hard_state.clone()),
        conf_state: Some(members()),
        ..batch(vec![entry(1, 1), entry(2, 1), entry(3, 2)])
    };
    // The second batch overwrites from index 3, as a new leader's entries do.
    storage
        .write(&[first, batch(vec![entry(3, 3), entry(4, 3)])])
        .unwrap();
    drop(storage);
    let found = open(dir.path()).restore().unwrap();
    assert_eq!(
        (found.hard_state, found.conf_state.clone()),
        (hard_state, members())
    );
    assert_eq!(
        found.entries,
        [entry(1, 1), entry(2, 1), entry(3, 3), entry(4, 3)]
    );
}

#[test]
fn compacts_log_after_snapshot() {
    let dir = TempDir::new().unwrap();
    let mut storage = open(dir.path());
    storage
        .write(&[batch((1..=9).map(|index| entry(index, 1)).collect())])
        .unwrap();
    for index in [3, 4, 6] {
        storage.save_snapshot(&saved(index, 1)).unwrap();
    }
    storage
        .write(&[PersistBatch {
            compact_to: Some(5),
            ..batch(Vec::new())
        }])
        .unwrap();
    let found = reopen(storage, dir.path());
    assert_eq!(positions(&found), [(6, 1), (7, 1), (8, 1), (9, 1)]);
    assert_eq!(found.snapshot, Some(saved(6, 1)));
    assert_eq!(fs::read_dir(dir.path().join("snapshots")).unwrap().count(), 2);
}

#[test]
fn snapshot_retention_survives_restart() {
    let dir = TempDir::new().unwrap();
    let save = |storage: &mut Storage, index| {
        storage.save_snapshot(&saved(index, 1)).unwrap();
        fs::read_dir(dir.path().join("snapshots")).unwrap().count()
    };
    let mut storage = open(dir.path());
    storage.keep_old_snapshots(3);
    assert_eq!(
        [1, 2, 3, 4, 5].map(|index| save(&mut storage, index)),
        [1, 2, 3, 4, 4]
    );
    drop(storage);
    let mut storage = open(dir.path());
    assert_eq!(save(&mut storage, 6), 4);
    storage.keep_old_snapshots(0);
    assert_eq!(save(&mut storage, 7), 2);
}

fn reopen(storage: Storage, dir: &Path) -> DiskState {
    drop(storage);
    open(dir).restore().unwrap()
}

#[test]
fn received_snapshot_replaces_log() {
    let dir = TempDir::new().unwrap();
    let mut storage = open(dir.path());
    storage.write(&[batch(vec![entry(1, 1), entry(2, 1)])]).unwrap();
    let metadata = SnapshotMetadata {
        conf_state: Some(members()),
        index: 8,
        term: 4,
    };
    let snapshot = Snapshot {
        data: b"state".to_vec(),
        metadata: Some(metadata),
    };
    storage
        .write(&[PersistBatch {
            snapshot: Some(snapshot),
            ..batch(vec![entry(9, 4)])
        }])
        .unwrap();
    let found = reopen(storage, dir.path());
    assert_eq!(positions(&found), [(9, 4)]);
    assert_eq!(
        found.snapshot.map(|snapshot| (snapshot.index, snapshot.data)),
        Some((8, b"state".to_vec()))
    );
    assert_eq!(found.conf_state, members());
}

#[test]
fn stores_no_plaintext() {
    let dir = TempDir::new().unwrap();
    let mut storage = open(dir.path());
    storage.write(&[batch(vec![entry(1, 1)])]).unwrap();
    storage
        .save_snapshot(&SavedSnapshot {
            data: b"secret state".to_vec(),
            ..saved(1, 1)
        })
        .unwrap();
    drop(storage);
    for path in files(dir.path()) {
        let bytes = fs::read(&path).unwrap();
        assert!(
            !bytes.windows(6).any(|window| window == b"secret"),
            "{}",
            path.display()
        );
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let (dirs, mut found): (Vec<_>, Vec<_>) = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .partition(|path| path.is_dir());
    found.extend(dirs.iter().flat_map(|dir| files(dir)));
    found
}

#[test]
fn rejects_other_cluster_member_or_key() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()));
    let other_cluster = StorageOwner {
        cluster: "d".repeat(25),
        member: 1,
    };
    for (owner, wrapping) in [
        (other_cluster, wrapping()),
        (owner(2), wrapping()),
        (owner(1), WrappingKey::from_node_key(b"another private key")),
    ] {
        let error = Storage::open(dir.path(), owner, &wrapping).unwrap_err();
        assert!(matches!(error, StorageError::Foreign { .. }), "{error}");
    }
    Storage::rewrap(
        dir.path(),
        owner(1),
        &wrapping(),
        &WrappingKey::from_node_key(b"new"),
    )
    .unwrap();
    Storage::open(dir.path(), owner(1), &WrappingKey::from_node_key(b"new")).unwrap();
}

#[test]
fn sealed_record_is_bound_to_kind_and_index() {
    let dir = TempDir::new().unwrap();
    let key = DataKey::load_or_create(&dir.path().join("key"), owner(1), &wrapping()).unwrap();
    let sealed = key.seal(sealing::BlobKind::Entry(7), b"text");
    let path = dir.path();
    assert_eq!(
        key.open(sealing::BlobKind::Entry(7), &sealed, path).unwrap(),
        b"text"
    );
    assert!(key.open(sealing::BlobKind::Entry(8), &sealed, path).is_err());
    assert!(key.open(sealing::BlobKind::Snapshot(7), &sealed, path).is_err());
    for flipped in 0..sealed.len() {
        let mut damaged = sealed.clone();
        damaged[flipped] ^= 1;
        assert!(
            key.open(sealing::BlobKind::Entry(7), &damaged, path).is_err(),
            "byte {flipped}"
        );
    }
}

#[test]
fn reports_damaged_snapshot_instead_of_skipping() {
    let dir = TempDir::new().unwrap();
    let mut storage = open(dir.path());
    storage.save_snapshot(&saved(1, 1)).unwrap();
    storage.save_snapshot(&saved(2, 1)).unwrap();
    let path = dir.path().join("snapshots/00000000000000000002.snapshot");
    let mut bytes = fs::read(&path).unwrap();
    bytes.truncate(1000);
    fs::write(&path, bytes).unwrap();
    let error = storage.restore().unwrap_err();
    assert!(
        error.to_string().contains("00000000000000000002.snapshot"),
        "{error}"
    );
}

#[test]
fn removes_temp_files_on_open() {
    let dir = TempDir::new().unwrap();
    drop(open(dir.path()));
    let half = dir.path().join("snapshots/00000000000000000009.tmp");
    fs::write(&half, b"half").unwrap();
    assert_eq!(open(dir.path()).restore().unwrap().snapshot, None);
    assert!(!half.exists());
}
