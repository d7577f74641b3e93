//! What a member starts with, computed from what is on its disk.
//!
//! The driver calls this with what its storage read, the simulator with what its simulated disk kept, so that both
//! restart members alike. It is pure: it reads no file and writes none.

use crate::{Codec, CodecError, Restored, RestoredSnapshot};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use shoal_core::store::{ImportError, Store};
use std::fmt;

/// What a member finds on its disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Restore {
    pub hard_state: HardState,
    /// The members as of the last snapshot that another member sent.
    pub conf_state: ConfState,
    /// The newest.
    pub snapshot: Option<SavedSnapshot>,
    /// Ascending. Some may be in the snapshot already.
    pub entries: Vec<Entry>,
}

/// A snapshot of the state, encoded by the caller.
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

/// Why a member cannot start from its newest snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("the snapshot at index {index} cannot be read")]
    Decode {
        index: u64,
        #[source]
        source: CodecError,
    },
    #[error("the snapshot at index {index} does not hold together")]
    Import {
        index: u64,
        #[source]
        source: ImportError,
    },
}

/// Turns what was found on a disk into what `Machine::new` takes.
///
/// The members are those of the newest snapshot; later changes of members are in the log, and the machine applies them
/// again. `first_voters` counts only where the disk names no members at all: in a log that is still complete.
pub fn restore(found: Restore, first_voters: &[u64], codec: &dyn Codec) -> Result<Restored, SnapshotError> {
    let mut restored = Restored {
        hard_state: found.hard_state,
        conf_state: found.conf_state,
        snapshot: None,
        entries: found.entries,
    };
    if let Some(saved) = found.snapshot {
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

/// Keeps the entries that follow the snapshot. A log that had another entry in the place of the snapshot's last one may have
/// more of that history after it: their terms are older, since every leader of the snapshot's term or a later one had that
/// entry. What lies before proves nothing: a crash may leave the snapshot's file beside an old log, to which the next start
/// adds.
fn drop_covered(entries: &mut Vec<Entry>, snapshot: &SavedSnapshot) {
    entries.retain(|entry| entry.index > snapshot.index && entry.term >= snapshot.term);
}

fn read_snapshot(saved: &SavedSnapshot, codec: &dyn Codec) -> Result<RestoredSnapshot, SnapshotError> {
    let index = saved.index;
    let export = codec
        .decode_snapshot(&saved.data)
        .map_err(|source| SnapshotError::Decode { index, source })?;
    let mut store = Store::import(export).map_err(|source| SnapshotError::Import { index, source })?;
    // The state may have been exported before an entry without changes was passed.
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
    fn members_come_from_the_newest_snapshot_and_from_the_founding_only_without_one() {
        let record = members(&[1, 2]);
        for (snapshot, record, expected) in [
            (None, ConfState::default(), [1].as_slice()),
            (None, record.clone(), &[1, 2]),
            (Some(snapshot(5, 2, &[1, 2, 3])), ConfState::default(), &[1, 2, 3]),
            (Some(snapshot(5, 2, &[1, 2, 3])), record, &[1, 2, 3]),
        ] {
            let found = Restore {
                // The commit is past the snapshot, as in a member that was stopped in order.
                hard_state: HardState {
                    term: 2,
                    vote: 1,
                    commit: 7,
                },
                conf_state: record,
                snapshot,
                entries: entries(&[(6, 2), (7, 2)]),
            };
            let restored = restore(found, &[1], &ProtobufCodec).unwrap();
            assert_eq!(restored.conf_state.voters, expected);
        }
    }

    #[test]
    fn the_log_goes_on_after_the_snapshot_unless_it_is_of_another_history() {
        for (log, expected) in [
            // The log lacks the snapshot's entry, or has another in its place: what follows is not its history.
            (entries(&[(4, 1), (5, 1), (6, 1)]), vec![]),
            // The log has it: what follows belongs to it.
            (entries(&[(4, 1), (5, 2), (6, 2)]), entries(&[(6, 2)])),
            // The log begins after it.
            (entries(&[(6, 2), (7, 2)]), entries(&[(6, 2), (7, 2)])),
            // A start with the snapshot and an old log has added to that log, and whoever acknowledged it must have it.
            (entries(&[(3, 1), (6, 2), (7, 3)]), entries(&[(6, 2), (7, 3)])),
            (entries(&[(4, 1), (5, 1), (6, 3)]), entries(&[(6, 3)])),
        ] {
            let found = Restore {
                snapshot: Some(snapshot(5, 2, &[1])),
                entries: log,
                ..Restore::default()
            };
            let restored = restore(found, &[], &ProtobufCodec).unwrap();
            assert_eq!(restored.entries, expected);
            assert_eq!((restored.hard_state.commit, restored.hard_state.term), (5, 2));
            assert_eq!(restored.snapshot.unwrap().store.view().index(), 5);
        }
    }

    #[test]
    fn a_snapshot_that_does_not_parse_is_named() {
        let found = Restore {
            snapshot: Some(SavedSnapshot {
                data: b"nothing".to_vec(),
                ..snapshot(5, 2, &[1])
            }),
            ..Restore::default()
        };
        let error = restore(found, &[1], &ProtobufCodec).unwrap_err();
        assert!(error.to_string().contains("index 5"), "{error}");
    }
}
