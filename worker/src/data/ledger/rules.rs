//! The rules by which data gets, keeps and loses its identity. All functions block.

use super::directory::{Mark, can_hold_data, has_files, is_unmarked_copy, read_mark, try_mark, write_label};
use super::entries::{Entries, Entry, Proof};
use super::mounts::{MountFacts, disks_below, is_mounted};
use super::{DataSurvey, LedgerError};
use crate::data::host_paths::PathProbe;
use shoal_core::model::{DataId, DataName, DataRecord, IdGen, MAX_DATA_WRITERS};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Serialises changes to the ledger's files. Readers take no lock, because each file is replaced atomically.
static CHANGES: Mutex<()> = Mutex::new(());

#[derive(Clone, Debug)]
pub(super) struct Ledger {
    entries: Entries,
    volumes_dir: PathBuf,
}

/// The directory that a mount of `name` would get.
#[derive(Clone, Debug)]
pub(super) struct Location {
    pub(super) name: String,
    /// The folder of a volume with `o: bind`.
    pub(super) bound_dir: Option<PathBuf>,
    /// Whether the volume is one container's anonymous volume, belongs to a plugin or mounts a file system. It then gets no identity.
    pub(super) is_exempt: bool,
}

impl Location {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            bound_dir: None,
            is_exempt: false,
        }
    }

    fn host_folder(&self) -> Option<PathBuf> {
        let own = || DataName::parse(&self.name).folder().map(PathBuf::from);
        self.bound_dir.clone().or_else(own)
    }
}

impl Ledger {
    pub(super) fn new(dir: PathBuf, volumes_dir: PathBuf) -> Self {
        Self {
            entries: Entries { dir },
            volumes_dir,
        }
    }

    /// Fails unless the directory has the data that the cluster expects, or else the data that the node recorded.
    pub(super) fn verify(&self, at: &Location, expected: Option<&DataId>) -> Result<(), LedgerError> {
        if crate::data::mirrors::is_closed(&self.volumes_dir, &at.name) {
            return Err(LedgerError::Closed {
                name: at.name.clone(),
            });
        }
        self.verify_files(at, expected)
    }

    pub(super) fn verify_files(&self, at: &Location, expected: Option<&DataId>) -> Result<(), LedgerError> {
        let entry = self.entries.get(&at.name)?;
        if let Some(point) = entry.as_ref().and_then(|entry| self.unmounted(at, entry)) {
            let name = at.name.clone();
            let point = point.clone();
            return Err(LedgerError::Unmounted { name, point });
        }
        let other = expected.filter(|id| entry.as_ref().is_none_or(|entry| entry.record.id != **id));
        let is_there = match other {
            Some(id) if !self.entries.released()?.contains(id) => {
                read_mark(&self.dir(at), &at.name).is_some_and(|mark| mark.id == *id)
            }
            _ => entry.is_none_or(|entry| self.holds(at, &entry)),
        };
        let name = at.name.clone();
        if is_there {
            Ok(())
        } else if has_files(&self.dir(at)) {
            Err(LedgerError::Replaced { name })
        } else {
            Err(LedgerError::Missing { name })
        }
    }

    /// Verifies data for a task, after releasing data that its user has evidently exchanged for other data.
    /// `is_explicit` is set if the task's spec, and not the existing volume, determined `at`.
    pub(super) fn admit(
        &self,
        at: &Location,
        expected: Option<&DataId>,
        is_explicit: bool,
    ) -> Result<(), LedgerError> {
        let Some(entry) = self.entries.get(&at.name)? else {
            return self.verify(at, expected);
        };
        let has_new_options = is_explicit && (at.is_exempt || at.bound_dir != entry.bound_dir);
        if has_new_options && entry.bound_dir.is_none() {
            // The runtime accepts options for a plain volume only if it is empty.
            let plain = Location::new(&at.name);
            self.verify(&plain, expected)?;
            if has_files(&self.dir(&plain)) {
                return Ok(());
            }
        }
        if has_new_options || self.was_exchanged(at, &entry) {
            tracing::info!(name = at.name, "data was exchanged, and gets a new identity");
            self.release(&at.name, None)?;
        }
        let result = self.verify(at, expected);
        // A full disk must not keep a task from its data.
        drop(self.update(&at.name, |record| record.missing = result.is_err()));
        drop(self.follow(at));
        result
    }

    /// Gives existing data an identity unless it has one, and notes its writer. Returns whether anything changed.
    pub(super) fn record(&self, at: &Location, writer: Option<(String, u32)>) -> io::Result<bool> {
        let mut is_new = false;
        // A mirror brings its identity when it opens. Another one meanwhile would begin a new history of backups.
        if !self.is_data(&at.name)?
            && !crate::data::mirrors::is_closed(&self.volumes_dir, &at.name)
            && let Some(probe) = self.probe(at)
        {
            let _guard = lock();
            let exists = DataName::parse(&at.name).is_folder() || self.volumes_dir.join(&at.name).exists();
            is_new = exists && !self.is_data(&at.name)?;
            if is_new {
                // A mark without an entry is on a disk from another machine, or from before a reinstallation.
                let released = self.entries.released()?;
                let mark = read_mark(&self.dir(at), &at.name).filter(|mark| !released.contains(&mark.id));
                let is_supplied =
                    DataName::parse(&at.name).is_folder() && !probe.on_network && has_files(&self.dir(at));
                self.identify(at, probe, mark.unwrap_or_else(|| new_mark(None)), is_supplied)?;
            }
        }
        let Some((service, number)) = writer else {
            return Ok(is_new);
        };
        self.update(&at.name, |record| {
            if record.writers.len() >= MAX_DATA_WRITERS && !record.writers.contains_key(&service) {
                record.writers.pop_last();
            }
            let lowest = record.writers.entry(service.clone()).or_insert(number);
            // 0 stands for a global service, so a change from or to it is a change of the mode.
            *lowest = if *lowest == 0 { number } else { number.min(*lowest) };
        })
    }

    pub(super) fn adopt(&self, at: &Location, id: Option<DataId>) -> io::Result<()> {
        let Some(probe) = self.probe(at) else {
            return self.release(&at.name, id.as_ref());
        };
        let _guard = lock();
        let id = id.or(self.entries.get(&at.name)?.map(|old| old.record.id));
        self.identify(at, probe, new_mark(id), false)
    }

    /// Records the disk of a bind source that is no data, unless that is the root file system.
    pub(super) fn record_disk(&self, at: &Location) -> io::Result<()> {
        let path = self.dir(at);
        let mount = MountFacts::of(&path).filter(|mount| !mount.is_root());
        if mount.is_none() || !can_hold_data(&path, PathProbe::new(&path)) {
            return Ok(());
        }
        let _guard = lock();
        match self.entries.get(&at.name)? {
            Some(_) => Ok(()),
            None => self.entries.put(&Entry {
                mount,
                ..new_entry(at, new_mark(None), Proof::Disk)
            }),
        }
    }

    /// Returns whether the volume or path has an identity.
    pub(super) fn is_data(&self, name: &str) -> io::Result<bool> {
        Ok(self
            .entries
            .get(name)?
            .is_some_and(|entry| entry.proof != Proof::Disk))
    }

    pub(super) fn record_of(&self, name: &str) -> io::Result<Option<DataRecord>> {
        Ok(self.entries.get(name)?.map(|entry| entry.record))
    }

    /// Returns whether `find` has recognised a database.
    pub(super) fn note_database(&self, at: &Location, find: fn(&Path) -> Option<String>) -> io::Result<bool> {
        let Some(folder) = find(&self.dir(at)) else {
            return Ok(false);
        };
        self.update(&at.name, |record| record.database = Some(folder.clone()))
    }

    /// Removes the entry, and releases its identity and `other`.
    pub(super) fn release(&self, name: &str, other: Option<&DataId>) -> io::Result<()> {
        let _guard = lock();
        let recorded = self.entries.get(name)?.map(|entry| entry.record.id);
        recorded
            .iter()
            .chain(other)
            .try_for_each(|id| self.entries.set_released(id, true))?;
        self.entries.remove(name)
    }

    pub(super) fn resolve(
        &self,
        at: &Location,
        expected: Option<&DataId>,
        adopt: bool,
    ) -> Result<bool, LedgerError> {
        let dir = self.dir(at);
        match (self.verify(at, expected), adopt) {
            (Ok(()), _) => return Ok(false),
            (Err(error @ (LedgerError::Io(_) | LedgerError::Closed { .. })), _) => return Err(error),
            (Err(_), true) if expected.is_none() && !self.is_data(&at.name)? => {
                self.release(&at.name, None)?;
            }
            (Err(_), true) if !has_files(&dir) => {
                return Err(LedgerError::Missing {
                    name: at.name.clone(),
                });
            }
            (Err(_), true) => {
                // Files with a mark have a history of their own. Others are taken for a copy of the missing data.
                let id = read_mark(&dir, &at.name)
                    .map(|mark| mark.id)
                    .or_else(|| expected.cloned());
                self.adopt(at, id.clone())?;
                if let Some(expected) = expected.filter(|expected| id.as_ref() != Some(*expected)) {
                    let _guard = lock();
                    self.entries.set_released(expected, true)?;
                }
            }
            (Err(_), false) => {
                if DataName::parse(&at.name).is_volume()
                    && self.volumes_dir.join(&at.name).join("volume.json").exists()
                {
                    std::fs::create_dir_all(dir)?;
                }
                self.release(&at.name, expected)?;
            }
        }
        Ok(true)
    }

    /// Accepts the directories as an older release has left them. It restores, moves and removes data without the ledger.
    /// Data stays missing if its disk is not mounted, or if it was missing before and has no files now.
    pub(super) fn catch_up(&self) -> io::Result<()> {
        for entry in self.entries.all()? {
            let at = Location {
                bound_dir: entry.bound_dir.clone(),
                ..Location::new(&entry.name)
            };
            let dir = self.dir(&at);
            let stays_missing =
                self.unmounted(&at, &entry).is_some() || (entry.record.missing && !has_files(&dir));
            if !stays_missing && !self.holds(&at, &entry) {
                // This releases the identity if the directory is gone.
                self.adopt(&at, None)?;
            }
        }
        Ok(())
    }

    pub(super) fn survey(&self, volumes: &[Location]) -> io::Result<DataSurvey> {
        for at in volumes {
            if let Err(error) = self.record(at, None) {
                tracing::debug!(name = at.name, %error, "cannot record the identity of a volume yet");
            }
        }
        let mut records = BTreeMap::new();
        for mut entry in self
            .entries
            .all()?
            .into_iter()
            .filter(|it| matches!(it.proof, Proof::Mark | Proof::MountPoint))
        {
            let at = Location {
                bound_dir: entry.bound_dir.clone(),
                ..Location::new(&entry.name)
            };
            entry.record.missing = !self.holds(&at, &entry);
            if !entry.record.filled && !entry.record.missing && has_files(&self.dir(&at)) {
                entry.record.filled = true;
                // After a failure, the next survey finds the files again.
                drop(self.update(&at.name, |record| record.filled = true));
            }
            records.insert(entry.name, entry.record);
        }
        // An identity is released before its entry is removed, so this order misses neither.
        Ok((records, self.entries.released()?.into_iter().collect()))
    }

    fn dir(&self, at: &Location) -> PathBuf {
        at.host_folder()
            .unwrap_or_else(|| self.volumes_dir.join(&at.name).join("_data"))
    }

    fn holds(&self, at: &Location, entry: &Entry) -> bool {
        let dir = self.dir(at);
        let name = &at.name;
        let id = &entry.record.id;
        // Once a task has waited for the volume, a copy may be unfinished.
        let is_copy =
            || at.host_folder().is_none() && !entry.record.missing && is_unmarked_copy(&dir, name, id);
        self.unmounted(at, entry).is_none()
            && match entry.proof {
                Proof::Mark => read_mark(&dir, name) == Some(mark_of(entry)) || is_copy(),
                Proof::MountPoint => dir.is_dir(),
                Proof::Network => PathProbe::new(&dir).on_network,
                Proof::Disk => true,
            }
    }

    /// Returns the mount point of a disk that the data needs and that is not mounted.
    fn unmounted<'a>(&self, at: &Location, entry: &'a Entry) -> Option<&'a String> {
        let own = entry
            .mount
            .as_ref()
            .and_then(|mount| mount.unmounted_at(&self.dir(at)));
        own.or_else(|| entry.disks_below.iter().find(|point| !is_mounted(point)))
    }

    fn disks_below(&self, at: &Location) -> BTreeSet<String> {
        // Shoal's own mounts come and go.
        let state_dir = self.volumes_dir.parent().unwrap_or(&self.volumes_dir);
        at.host_folder()
            .map(|dir| disks_below(&dir, state_dir))
            .unwrap_or_default()
    }

    /// Renews the mark and the entry of data whose disks have changed, or that was copied without its mark.
    pub(super) fn follow(&self, at: &Location) -> io::Result<()> {
        let dir = self.dir(at);
        let is_outdated = |entry: &Entry| {
            entry.proof == Proof::Mark
                && (MountFacts::of(&dir) != entry.mount
                    || self.disks_below(at) != entry.disks_below
                    || read_mark(&dir, &at.name).is_none())
                && self.holds(at, entry)
        };
        if let Some(entry) = self.entries.get(&at.name)?.filter(is_outdated)
            && let Some(probe) = self.probe(at)
        {
            let _guard = lock();
            if self.entries.get(&at.name)?.as_ref() == Some(&entry) {
                self.identify(at, probe, mark_of(&entry), entry.is_supplied)?;
            }
        }
        Ok(())
    }

    /// Returns whether a user has put new files in place of a folder that they supplied, on the same disk, as a
    /// build or a new checkout does. Once a task has waited for the folder, the files may be an unfinished copy.
    fn was_exchanged(&self, at: &Location, entry: &Entry) -> bool {
        let dir = self.dir(at);
        entry.is_supplied
            && !entry.record.missing
            && !self.holds(at, entry)
            && self.unmounted(at, entry).is_none()
            && MountFacts::of(&dir) == entry.mount
            && has_files(&dir)
    }

    /// Probes the directory. Returns `None` if it cannot have an identity.
    fn probe(&self, at: &Location) -> Option<PathProbe> {
        let mut probe = (!at.is_exempt).then(|| PathProbe::new(&self.dir(at)))?;
        let folder = at.host_folder();
        // The volumes directory belongs to this node, whatever its file system.
        probe.on_network &= folder.is_some();
        (probe.is_dir && folder.is_none_or(|folder| can_hold_data(&folder, probe))).then_some(probe)
    }

    /// Marks the directory and writes its entry. The caller holds the lock.
    fn identify(&self, at: &Location, probe: PathProbe, mark: Mark, is_supplied: bool) -> io::Result<()> {
        let dir = self.dir(at);
        let proof = if probe.on_network {
            Proof::Network
        } else if try_mark(&dir, &at.name, &mark, at.host_folder().is_some())? {
            Proof::Mark
        } else {
            Proof::MountPoint
        };
        if proof == Proof::Mark && at.host_folder().is_none() {
            write_label(&dir, &at.name, &mark)?;
        }
        let mut entry = Entry {
            mount: MountFacts::of(&dir),
            disks_below: self.disks_below(at),
            is_supplied,
            ..new_entry(at, mark, proof)
        };
        if let Some(old) = self.entries.get(&at.name)? {
            self.entries
                .set_released(&old.record.id, old.record.id != entry.record.id)?;
            entry.record.writers = old.record.writers;
        }
        // The cluster must drop its record of data that has moved to a network file system.
        self.entries
            .set_released(&entry.record.id, proof == Proof::Network)?;
        entry.record.filled = proof != Proof::Network && has_files(&dir);
        self.entries.put(&entry)
    }

    /// Changes an existing record, and returns whether it differs now. Waits for the lock only in that case.
    fn update(&self, name: &str, change: impl Fn(&mut DataRecord)) -> io::Result<bool> {
        let changed = |old: Entry| {
            let mut new = old.clone();
            change(&mut new.record);
            (new != old).then_some(new)
        };
        if self.entries.get(name)?.and_then(changed).is_none() {
            return Ok(false);
        }
        let _guard = lock();
        let entry = self.entries.get(name)?.and_then(changed);
        entry.map_or(Ok(false), |entry| self.entries.put(&entry).map(|()| true))
    }
}

fn new_mark(id: Option<DataId>) -> Mark {
    Mark {
        id: id.unwrap_or_else(|| DataId::mint(&mut IdGen::new(rand::random()))),
        copy: rand::random(),
    }
}

fn mark_of(entry: &Entry) -> Mark {
    Mark {
        id: entry.record.id.clone(),
        copy: entry.copy,
    }
}

fn new_entry(at: &Location, mark: Mark, proof: Proof) -> Entry {
    Entry {
        name: at.name.clone(),
        record: DataRecord::new(mark.id),
        bound_dir: at.bound_dir.clone(),
        proof,
        copy: mark.copy,
        mount: None,
        disks_below: BTreeSet::new(),
        is_supplied: false,
    }
}

/// Ignoring a poisoned lock is safe: it guards no memory.
fn lock() -> MutexGuard<'static, ()> {
    CHANGES.lock().unwrap_or_else(PoisonError::into_inner)
}
