//! The bind sources that this node reports, and the file that stores them.
//!
//! The file describes the host's disk, not its cluster, so it is kept when the node leaves a cluster.

use super::{Action, probe::PathProbe};
use serde::{Deserialize, Serialize};
use shoal_core::model::{HostPath, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

#[derive(Debug)]
pub(super) struct Records {
    file: PathBuf,
    paths: BTreeMap<String, Record>,
    is_saved: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Record {
    exists: bool,
    /// The state that is reported while the path exists. It is remembered while the path is missing, for
    /// example because its disk is not mounted yet.
    mark: HostPath,
    /// Sequence number of the last use, for LRU eviction.
    used: u64,
}

impl Record {
    fn state(self) -> HostPath {
        if self.exists { self.mark } else { HostPath::Missing }
    }
}

impl Records {
    pub(super) fn open(file: PathBuf) -> io::Result<Self> {
        let paths = match fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error),
        };
        Ok(Self {
            file,
            paths,
            is_saved: true,
        })
    }

    pub(super) fn states(&self) -> BTreeMap<String, HostPath> {
        let states = self.paths.iter();
        states
            .map(|(path, record)| (path.clone(), record.state()))
            .collect()
    }

    /// Records a probe and returns the path's state. `Action::Check` adds no record.
    pub(super) fn update(&mut self, path: &str, probe: PathProbe, action: Action) -> HostPath {
        let old = self.paths.get(path).copied();
        let can_hold = probe.is_dir && !probe.on_network;
        let mark = match action {
            Action::Claim if can_hold => HostPath::Project,
            Action::Hold | Action::Create if can_hold => HostPath::Held,
            Action::Check | Action::Report | Action::Hold | Action::Create | Action::Claim => {
                HostPath::Present
            }
        };
        // If the path is now on a network file system, forget its old mark: it no longer pins tasks to this
        // node.
        let previous = if probe.exists && probe.on_network {
            None
        } else {
            old
        };
        let new = Record {
            exists: probe.exists,
            mark: previous.map_or(mark, |old| old.mark.max(mark)),
            used: match (action, old) {
                (Action::Check, Some(old)) => old.used,
                _ => self.paths.values().map(|other| other.used + 1).max().unwrap_or(0),
            },
        };
        if old.is_some() || (action > Action::Check && path.len() <= MAX_HOST_PATH_BYTES && self.make_room())
        {
            self.is_saved &= old.is_some_and(|old| (old.exists, old.mark) == (new.exists, new.mark));
            self.paths.insert(path.to_owned(), new);
        }
        new.state()
    }

    pub(super) fn remove(&mut self, path: &str) {
        self.is_saved &= self.paths.remove(path).is_none();
    }

    /// If the table is full, evicts the least recently used path that is not marked as holding data. Returns
    /// false if no path can be evicted.
    fn make_room(&mut self) -> bool {
        if self.paths.len() < MAX_HOST_PATHS {
            return true;
        }
        let evictable = self
            .paths
            .iter()
            .filter(|(_, record)| record.state() < HostPath::Held);
        let oldest = evictable.min_by_key(|(_, record)| (record.mark, record.used));
        let oldest = oldest.map(|(path, _)| path.clone());
        oldest.is_some_and(|path| self.paths.remove(&path).is_some())
    }

    /// Replaces the file atomically if a state has changed.
    pub(super) fn save(&mut self) -> io::Result<()> {
        if self.is_saved {
            return Ok(());
        }
        let temporary = self.file.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(&self.paths)?)?;
        file.sync_all()?;
        fs::rename(&temporary, &self.file)?;
        if let Some(dir) = self.file.parent() {
            File::open(dir)?.sync_all()?;
        }
        self.is_saved = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: PathProbe = PathProbe {
        exists: true,
        is_dir: true,
        on_network: false,
        in_memory: false,
    };

    fn open(dir: &tempfile::TempDir) -> Records {
        Records::open(dir.path().join("host-paths.json")).unwrap()
    }

    #[test]
    fn only_local_directories_hold_tasks() {
        let dir = tempfile::tempdir().unwrap();
        let mut records = open(&dir);
        let shared = PathProbe {
            on_network: true,
            ..DIR
        };
        let file = PathProbe { is_dir: false, ..DIR };
        assert_eq!(records.update("/local", DIR, Action::Create), HostPath::Held);
        assert_eq!(records.update("/nfs", shared, Action::Create), HostPath::Present);
        assert_eq!(records.update("/file", file, Action::Claim), HostPath::Present);
        assert_eq!(records.update("/local", shared, Action::Check), HostPath::Present);
        records.update("/other", DIR, Action::Check);
        assert!(!records.states().contains_key("/other"));
    }

    #[test]
    fn mark_survives_restart_and_absence() {
        let dir = tempfile::tempdir().unwrap();
        let mut records = open(&dir);
        records.update("/data", DIR, Action::Claim);
        records.save().unwrap();
        let mut records = open(&dir);
        assert_eq!(records.states()["/data"], HostPath::Project);
        assert_eq!(
            records.update("/data", PathProbe::default(), Action::Check),
            HostPath::Missing
        );
        assert_eq!(records.update("/data", DIR, Action::Hold), HostPath::Project);
    }

    #[test]
    fn held_directories_are_never_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let mut records = open(&dir);
        records.update("/held", DIR, Action::Hold);
        for number in 0..MAX_HOST_PATHS {
            records.update(&format!("/{number}"), DIR, Action::Report);
        }
        let states = records.states();
        assert_eq!(states.len(), MAX_HOST_PATHS);
        assert!(states.contains_key("/held") && !states.contains_key("/0"));
    }
}
