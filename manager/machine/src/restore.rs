//! Computes a member's starting state from the contents of its disk.
//!
//! Both the driver and the simulator use this, so they restart members the same way. It performs no I/O.

use crate::{Codec, CodecError, RestoredSnapshot, RestoredState};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use shoal_core::store::{ImportError, Store};
use std::fmt;

/// The contents of a member's disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DiskState {
    pub hard_state: HardState,
    /// The membership as of the last snapshot received from another member.
    pub conf_state: ConfState,
    /// The newest snapshot.
    pub snapshot: Option<SavedSnapshot>,
    /// In ascending order. Some may already be covered by the snapshot.
    pub entries: Vec<Entry>,
}

/// An encoded snapshot of the state.
#[derive(Clone, PartialEq)]
pub struct SavedSnapshot {
    pub index: u64,
    pub term: u64,
    pub conf_state: ConfState,
    pub data: Vec<u8>,
}

impl SavedSnapshot {
    pub fn from_raft(snapshot: &Snapshot) -> Self {
        let metadata = snapshot.get_metadata();
        Self {
            index: metadata.index,
            term: metadata.term,
            conf_state: metadata.get_conf_state().clone(),
            data: snapshot.data.clone(),
        }
    }
}

impl fmt::Debug for SavedSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "SavedSnapshot(index {}, term {}, {} bytes)",
            self.index,
            self.term,
            self.data.len()
        )
    }
}

/// The reason why a member cannot start from its newest snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot at index {index} cannot be read")]
    Decode {
        index: u64,
        #[source]
        source: CodecError,
    },
    #[error("the snapshot at index {index} is inconsistent")]
    Import {
        index: u64,
        #[source]
        source: ImportError,
    },
}

/// Converts the contents of a disk into the input of `StateMachine::new`.
///
/// The membership comes from the newest snapshot. Later changes are in the log, and the state machine
/// reapplies them. `first_voters` is used only if the disk lists no members, in which case the log has never
/// been compacted.
pub fn restore(
    disk: DiskState,
    first_voters: &[u64],
    codec: &dyn Codec,
) -> Result<RestoredState, SnapshotError> {
    let mut restored = RestoredState {
        hard_state: disk.hard_state,
        conf_state: disk.conf_state,
        snapshot: None,
        entries: disk.entries,
    };
    if let Some(saved) = disk.snapshot {
        drop_covered(&mut restored.entries, &saved);
        if restored.hard_state.commit < saved.index {
            restored.hard_state.commit = saved.index;
            restored.hard_state.term = restored.hard_state.term.max(saved.term);
        }
        restored.snapshot = Some(read_snapshot(&saved, codec)?);
        restored.conf_state = saved.conf_state;
    } else if restored.conf_state.voters.is_empty() {
        restored.conf_state = ConfState {
            voters: first_voters.to_vec(),
            ..ConfState::default()
        };
    }
    Ok(restored)
}

/// Removes the log entries that the snapshot covers or has made stale.
///
/// An entry after the snapshot's index is stale if its term is older than the snapshot's: every leader of
/// that term or later had the snapshot's last entry. A conflict before the snapshot's index is no reason to
/// drop later entries, because a crash can leave the snapshot next to an old log, which the next start
/// appends to.
fn drop_covered(entries: &mut Vec<Entry>, snapshot: &SavedSnapshot) {
    entries.retain(|entry| entry.index > snapshot.index && entry.term >= snapshot.term);
}

fn read_snapshot(saved: &SavedSnapshot, codec: &dyn Codec) -> Result<RestoredSnapshot, SnapshotError> {
    let index = saved.index;
    let export = codec
        .decode_snapshot(&saved.data)
        .map_err(|source| SnapshotError::Decode { index, source })?;
    let mut store = Store::import(export).map_err(|source| SnapshotError::Import { index, source })?;
    // Advance the store to the snapshot's index. The export's own index may be lower if the last entries
    // changed nothing.
    store.skip(index);
    Ok(RestoredSnapshot {
        index,
        term: saved.term,
        bytes: saved.data.len(),
        store,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProtobufCodec;

    fn members(voters: &[u64]) -> ConfState {
        ConfState {
            voters: voters.to_vec(),
            ..ConfState::default()
        }
    }

    fn entries(positions: &[(u64, u64)]) -> Vec<Entry> {
        let entry = |&(index, term): &(u64, u64)| Entry {
            index,
            term,
            ..Entry::default()
        };
        positions.iter().map(entry).collect()
    }

    fn snapshot(index: u64, term: u64, voters: &[u64]) -> SavedSnapshot {
        let mut store = Store::new();
        store.skip(index);
        SavedSnapshot {
            index,
            term,
            conf_state: members(voters),
            data: ProtobufCodec.encode_snapshot(&store.export()),
        }
    }

    #[test]
    fn members_come_from_snapshot_or_initial_voters() {
        let record = members(&[1, 2]);
        for (snapshot, record, expected) in [
            (None, ConfState::default(), [1].as_slice()),
            (None, record.clone(), &[1, 2]),
            (Some(snapshot(5, 2, &[1, 2, 3])), ConfState::default(), &[1, 2, 3]),
            (Some(snapshot(5, 2, &[1, 2, 3])), record, &[1, 2, 3]),
        ] {
            let disk = DiskState {
                // The commit index is past the snapshot, as after a clean shutdown.
                hard_state: HardState {
                    term: 2,
                    vote: 1,
                    commit: 7,
                },
                conf_state: record,
                snapshot,
                entries: entries(&[(6, 2), (7, 2)]),
            };
            let restored = restore(disk, &[1], &ProtobufCodec).unwrap();
            assert_eq!(restored.conf_state.voters, expected);
        }
    }

    #[test]
    fn keeps_only_entries_that_continue_the_snapshot() {
        for (log, expected) in [
            // The log conflicts with the snapshot's last entry, so the following entries are stale.
            (entries(&[(4, 1), (5, 1), (6, 1)]), vec![]),
            // The log contains the snapshot's last entry, so the following entries are valid.
            (entries(&[(4, 1), (5, 2), (6, 2)]), entries(&[(6, 2)])),
            // The log starts after the snapshot.
            (entries(&[(6, 2), (7, 2)]), entries(&[(6, 2), (7, 2)])),
            // The member restarted with the snapshot and an old log, and then appended and acknowledged new
            // entries. Those must be kept.
            (entries(&[(3, 1), (6, 2), (7, 3)]), entries(&[(6, 2), (7, 3)])),
            (entries(&[(4, 1), (5, 1), (6, 3)]), entries(&[(6, 3)])),
        ] {
            let disk = DiskState {
                snapshot: Some(snapshot(5, 2, &[1])),
                entries: log,
                ..DiskState::default()
            };
            let restored = restore(disk, &[], &ProtobufCodec).unwrap();
            assert_eq!(restored.entries, expected);
            assert_eq!((restored.hard_state.commit, restored.hard_state.term), (5, 2));
            assert_eq!(restored.snapshot.unwrap().store.view().index(), 5);
        }
    }

    #[test]
    fn undecodable_snapshot_error_names_its_index() {
        let disk = DiskState {
            snapshot: Some(SavedSnapshot {
                data: b"nothing".to_vec(),
                ..snapshot(5, 2, &[1])
            }),
            ..DiskState::default()
        };
        let error = restore(disk, &[1], &ProtobufCodec).unwrap_err();
        assert!(error.to_string().contains("index 5"), "{error}");
    }
}
