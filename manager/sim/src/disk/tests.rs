//! Checks that the simulated disk and the real storage agree after any sequence of writes, shutdowns and
//! kills.

use super::{Rng, *};
use proptest::prelude::*;
use raft::eraftpb::{ConfState, HardState, Snapshot, SnapshotMetadata};
use shoal_manager::storage::{LogStore as _, Storage, StorageOwner, WrappingKey};
use std::{fs, path::Path};
use tempfile::TempDir;

#[derive(Clone, Debug)]
enum Step {
    /// Appends entries, starting `back` entries before the end of the log.
    Append {
        back: u64,
        count: u64,
        sync: bool,
    },
    /// Advances only the commit index, which needs no sync.
    Commit,
    Compact,
    /// Saves a snapshot at a committed index.
    Save,
    /// Installs a leader's snapshot from beyond the end of the log.
    Install {
        ahead: u64,
    },
    Close,
    Kill,
}

fn step() -> impl Strategy<Value = Step> {
    let append = (0..3_u64, 1..4_u64, any::<bool>());
    prop_oneof![
        4 => append.prop_map(|(back, count, sync)| Step::Append { back, count, sync }),
        3 => Just(Step::Commit),
        1 => Just(Step::Compact),
        2 => Just(Step::Save),
        1 => (1..4_u64).prop_map(|ahead| Step::Install { ahead }),
        1 => Just(Step::Close),
        2 => Just(Step::Kill),
    ]
}

/// Writes the same data to a real and a simulated disk.
struct Pair {
    dir: TempDir,
    copies: u64,
    real: Option<Storage>,
    simulated: Disk,
    number: u64,
    term: u64,
    last: u64,
    commit: u64,
    saved: u64,
}

impl Pair {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let real = Some(open(&dir.path().join("0")));
        Self {
            dir,
            copies: 0,
            real,
            simulated: Disk::default(),
            number: 0,
            term: 1,
            last: 0,
            commit: 0,
            saved: 0,
        }
    }

    fn write(&mut self, batch: PersistBatch) {
        self.number += 1;
        let number = self.number;
        let batch = PersistBatch { number, ..batch };
        let real = self.real.as_mut().unwrap();
        real.write(std::slice::from_ref(&batch)).unwrap();
        self.simulated.write(batch);
        self.simulated.complete_writes(number);
    }

    fn hard_state(&self) -> Option<HardState> {
        let term = self.term;
        let commit = self.commit;
        Some(HardState {
            term,
            vote: 1,
            commit,
        })
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Append { back, count, sync } => {
                let first = self.last.saturating_sub(back).max(self.commit) + 1;
                self.term += u64::from(first <= self.last);
                self.last = first + count - 1;
                let entries = (first..=self.last).map(|index| entry(index, self.term)).collect();
                let hard_state = self.hard_state();
                self.write(PersistBatch {
                    entries,
                    hard_state,
                    sync,
                    ..PersistBatch::default()
                });
            }
            Step::Commit => {
                self.commit = self.last;
                let hard_state = self.hard_state();
                self.write(PersistBatch {
                    hard_state,
                    ..PersistBatch::default()
                });
            }
            Step::Compact => {
                let compact_to = Some(self.saved);
                self.write(PersistBatch {
                    compact_to,
                    ..PersistBatch::default()
                });
            }
            Step::Save if self.commit > self.saved => self.save(),
            Step::Save => {}
            Step::Install { ahead } => self.install(ahead),
            Step::Close => {
                self.real = None;
                self.simulated.close();
                self.reopen();
            }
            Step::Kill => self.kill(),
        }
    }

    fn save(&mut self) {
        self.saved = self.commit;
        let job = SnapshotJob {
            index: self.saved,
            term: self.term,
            conf_state: members(self.saved),
            store: shoal_core::store::Store::default(),
        };
        self.simulated.save_snapshot(&job);
        let saved = self.simulated.durable.snapshot.clone().unwrap();
        self.real.as_mut().unwrap().save_snapshot(&saved).unwrap();
    }

    fn install(&mut self, ahead: u64) {
        self.last += ahead;
        (self.commit, self.saved) = (self.last, self.last);
        let metadata = SnapshotMetadata {
            conf_state: Some(members(self.last)),
            index: self.last,
            term: self.term,
        };
        let data = b"state".to_vec();
        let hard_state = self.hard_state();
        let conf_state = metadata.conf_state.clone();
        let snapshot = Some(Snapshot {
            data,
            metadata: Some(metadata),
        });
        self.write(PersistBatch {
            snapshot,
            conf_state,
            hard_state,
            sync: true,
            ..PersistBatch::default()
        });
    }

    /// Simulates a kill by copying the files while they are still open.
    fn kill(&mut self) {
        let from = self.dir.path().join(self.copies.to_string());
        self.copies += 1;
        copy(&from, &self.dir.path().join(self.copies.to_string()));
        self.simulated.crash(&mut Rng::new(0), &mut Counters::default());
        self.reopen();
    }

    fn reopen(&mut self) {
        let dir = self.dir.path().join(self.copies.to_string());
        self.real = Some(open(&dir));
        let restore = self.simulated.restore();
        self.last = restore.entries.last().map_or(0, |entry| entry.index);
        self.last = self
            .last
            .max(restore.snapshot.as_ref().map_or(0, |saved| saved.index));
        self.commit = restore.hard_state.commit;
    }
}

fn open(dir: &Path) -> Storage {
    let owner = StorageOwner {
        cluster: "c".repeat(25),
        member: 1,
    };
    Storage::open(dir, owner, &WrappingKey::from_node_key(b"a private key")).unwrap()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(from, to).unwrap();
        }
    }
}

fn entry(index: u64, term: u64) -> Entry {
    let data = format!("{index} of term {term}").into_bytes();
    Entry {
        index,
        term,
        data,
        ..Entry::default()
    }
}

/// Returns a different membership for each index, so that picking the wrong one is detected.
fn members(index: u64) -> ConfState {
    ConfState {
        voters: vec![1, index + 1],
        ..ConfState::default()
    }
}

proptest! {
    // Run few cases, because each step syncs a real file.
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn both_disks_give_the_same(steps in prop::collection::vec(step(), 1..25)) {
        let mut pair = Pair::new();
        for step in steps.iter().chain([&Step::Kill]) {
            pair.apply(step);
            let found = pair.real.as_mut().unwrap().restore().unwrap();
            if matches!(step, Step::Close | Step::Kill) {
                prop_assert_eq!(found, pair.simulated.restore());
            }
        }
    }
}
