//! Tracks the receiver's copy of one directory, and derives the operations that bring it up to date.

use crate::{
    error::Result,
    progress,
    transfer::Operation,
    tree::{self, Blocks, Change, Entry, Inode, Kind, Pass, Phase, Root, find},
};
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Sends an operation on a path, with the data of a write.
type Emit<'a> = dyn Fn(&Path, Operation, &[u8]) -> Result<()> + Sync + 'a;

pub(super) struct Mirror {
    root: Arc<Root>,
    /// What the receiver has.
    sent: Listing,
}

#[derive(Default)]
struct Listing {
    entries: Vec<Entry>,
    /// One for each entry.
    states: Vec<State>,
}

#[derive(Default)]
struct State {
    /// The first path of the file, if this is a further hard link to it.
    link: Option<PathBuf>,
    blocks: Blocks,
    /// Whether the attributes have to be sent at the end of the round.
    is_dirty: bool,
    /// In the old listing: whether the receiver no longer has the entry, or the new listing has taken it over.
    is_handled: bool,
}

impl Mirror {
    pub(super) fn open(dir: &Path) -> Result<Self> {
        Ok(Self {
            root: Arc::new(Root::open(dir)?),
            sent: Listing::default(),
        })
    }

    /// Returns the disk space that a copy needs.
    pub(super) fn disk_space(&self) -> Result<u64> {
        let entries = tree::scan(&self.root, &[], Phase::Live)?.into_iter();
        let files = entries.map(|entry| (entry.stamp.inode, entry.allocated.min(entry.size())));
        Ok(files.collect::<HashMap<_, _>>().values().sum())
    }

    /// Runs one round, and returns the bytes that it has read.
    pub(super) fn update(&mut self, phase: Phase, emit: &Emit<'_>) -> Result<u64> {
        let mut old = std::mem::take(&mut self.sent);
        let mut new = Listing::new(tree::scan(&self.root, &old.entries, phase)?);
        let missing = new.take_over(&mut old);
        // Names that are needed for something else are freed first. The rest may still be the source of a rename.
        new.remove_from(&mut old, Listing::is_in_the_way, emit)?;
        new.create(&missing, &mut old, emit)?;
        new.remove_from(&mut old, |_, _| true, emit)?;
        drop(old);
        let bytes = new.send_content(&Pass::new(&self.root, phase), emit)?;
        for (entry, state) in new.entries.iter().zip(&new.states).rev() {
            if state.is_dirty && state.link.is_none() {
                emit(
                    &entry.path,
                    Operation::SetAttributes(entry.attributes.clone()),
                    &[],
                )?;
            }
        }
        self.sent = new;
        Ok(bytes)
    }
}

impl Listing {
    fn new(entries: Vec<Entry>) -> Self {
        let mut first_paths: HashMap<Inode, &Path> = HashMap::new();
        let states = entries.iter().map(|entry| {
            let first = entry
                .is_hard_linked()
                .then(|| *first_paths.entry(entry.stamp.inode).or_insert(&entry.path));
            State {
                link: first.filter(|first| *first != entry.path).map(Path::to_owned),
                is_dirty: true,
                ..State::default()
            }
        });
        let states = states.collect();
        Self { entries, states }
    }

    /// Takes over the entries that the receiver can keep. Returns the indexes of those that it lacks.
    fn take_over(&mut self, old: &mut Self) -> Vec<usize> {
        let mut missing = Vec::new();
        for (index, (entry, state)) in self.entries.iter().zip(&mut self.states).enumerate() {
            let previous = find(&old.entries, &entry.path).map(|at| (&old.entries[at], &mut old.states[at]));
            match previous {
                Some((old, kept)) if old.kind == entry.kind && kept.link == state.link => {
                    state.blocks = std::mem::take(&mut kept.blocks);
                    state.is_dirty = old.attributes != entry.attributes;
                    kept.is_handled = true;
                }
                // The receiver has created the top directory.
                _ if index == 0 => {}
                _ => missing.push(index),
            }
        }
        missing
    }

    /// Returns whether an obsolete entry has a name of this listing, or lies below a name that is no directory now.
    fn is_in_the_way(&self, path: &Path) -> bool {
        let mut listed = path
            .ancestors()
            .filter_map(|ancestor| find(&self.entries, ancestor));
        let nearest = listed.next().map(|index| &self.entries[index]);
        nearest.is_some_and(|entry| entry.path == path || entry.kind != Kind::Directory)
    }

    /// Removes the selected obsolete entries, each directory after its content.
    fn remove_from(
        &mut self,
        old: &mut Self,
        select: fn(&Self, &Path) -> bool,
        emit: &Emit<'_>,
    ) -> Result<()> {
        for (entry, state) in old.entries.iter().zip(&mut old.states).rev() {
            if !state.is_handled && select(self, &entry.path) {
                emit(&entry.path, Operation::Remove, &[])?;
                state.is_handled = true;
                self.mark_parent(&entry.path);
            }
        }
        Ok(())
    }

    /// Creates the missing entries. A file that has only been renamed keeps its content, like a recycled WAL segment.
    fn create(&mut self, missing: &[usize], old: &mut Self, emit: &Emit<'_>) -> Result<()> {
        let obsolete = old.entries.iter().zip(&mut old.states);
        let mut renamed: HashMap<_, _> = obsolete
            .filter(|(entry, state)| entry.is_file() && !state.is_handled && state.link.is_none())
            .map(|(entry, state)| (entry.stamp.inode, (entry, state)))
            .collect();
        for &index in missing {
            let entry = &self.entries[index];
            let state = &mut self.states[index];
            let path = entry.path.clone();
            let mut source = None;
            let operation = if let Some(first) = &state.link {
                Operation::LinkTo(first.into())
            } else if let Some((from, old_state)) = entry
                .is_file()
                .then(|| renamed.remove(&entry.stamp.inode))
                .flatten()
            {
                state.blocks = std::mem::take(&mut old_state.blocks);
                old_state.is_handled = true;
                source = Some(&from.path);
                Operation::RenameFrom(from.path.clone().into())
            } else {
                Operation::Create(entry.kind.clone())
            };
            emit(&path, operation, &[])?;
            source
                .into_iter()
                .chain([&path])
                .for_each(|path| self.mark_parent(path));
        }
        Ok(())
    }

    fn send_content(&mut self, pass: &Pass, emit: &Emit<'_>) -> Result<u64> {
        let mut stale: Vec<_> = self.entries.iter().zip(&mut self.states).collect();
        stale.retain(|(entry, state)| {
            entry.is_file() && state.link.is_none() && !state.blocks.is_current(entry)
        });
        let bytes = stale.iter().map(|(entry, _)| entry.size()).sum();
        progress::expect(bytes);
        stale.into_par_iter().try_for_each(|(entry, state)| {
            state.is_dirty = true;
            let send = |change: Change<'_>| match change {
                Change::Resize(size) => emit(&entry.path, Operation::Resize(size), &[]),
                Change::Hole { offset, length } => {
                    emit(&entry.path, Operation::PunchHole { offset, length }, &[])
                }
                Change::Data { offset, bytes } => {
                    let length = bytes.len();
                    emit(&entry.path, Operation::Write { offset, length }, bytes)
                }
            };
            state.blocks.update(pass, entry, &send).map(drop)
        })?;
        Ok(bytes)
    }

    /// Notes that the receiver's directory has a new mtime, because an entry was added or removed.
    fn mark_parent(&mut self, path: &Path) {
        if let Some(index) = path.parent().and_then(|parent| find(&self.entries, parent)) {
            self.states[index].is_dirty = true;
        }
    }
}
