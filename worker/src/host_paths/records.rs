//! The bind sources that this node reports, and the file that keeps them.
//!
//! The file describes the machine's disk, not its membership, so it stays when the node leaves a cluster.

use super::{Action, probe::Probe};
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
    /// The state while it exists. It outlasts an absence, such as that of a disk which is not mounted yet.
    mark: HostPath,
    /// Orders the records by their last use.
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

    /// Records a probe and returns the path's state. `Action::Look` adds no record.
    pub(super) fn update(&mut self, path: &str, probe: Probe, action: Action) -> HostPath {
        let old = self.paths.get(path).copied();
        let can_hold = probe.is_folder && !probe.on_network;
        let mark = match action {
            Action::Claim if can_hold => HostPath::Project,
            Action::Hold | Action::Create if can_hold => HostPath::Held,
            Action::Look | Action::Report | Action::Hold | Action::Create | Action::Claim => {
                HostPath::Present
            }
        };
        // A network file system that is mounted over a held folder releases it.
        let kept = old.filter(|_| !(probe.exists && probe.on_network));
        let new = Record {
            exists: probe.exists,
            mark: kept.map_or(mark, |old| old.mark.max(mark)),
            used: match (action, old) {
                (Action::Look, Some(old)) => old.used,
                _ => self.paths.values().map(|other| other.used + 1).max().unwrap_or(0),
            },
        };
        if old.is_some() || (action > Action::Look && path.len() <= MAX_HOST_PATH_BYTES && self.make_room()) {
            self.is_saved &= old.is_some_and(|old| (old.exists, old.mark) == (new.exists, new.mark));
            self.paths.insert(path.to_owned(), new);
        }
        new.state()
    }

    /// Evicts the least recently used record that holds no data. Returns false if all do.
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
        if let Some(folder) = self.file.parent() {
            File::open(folder)?.sync_all()?;
        }
        self.is_saved = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLDER: Probe = Probe {
        exists: true,
        is_folder: true,
        on_network: false,
    };

    fn open(folder: &tempfile::TempDir) -> Records {
        Records::open(folder.path().join("host-paths.json")).unwrap()
    }

    #[test]
    fn only_folders_on_a_local_file_system_hold_tasks() {
        let folder = tempfile::tempdir().unwrap();
        let mut records = open(&folder);
        let shared = Probe {
            on_network: true,
            ..FOLDER
        };
        let file = Probe {
            is_folder: false,
            ..FOLDER
        };
        assert_eq!(records.update("/local", FOLDER, Action::Create), HostPath::Held);
        assert_eq!(records.update("/nfs", shared, Action::Create), HostPath::Present);
        assert_eq!(records.update("/file", file, Action::Claim), HostPath::Present);
        assert_eq!(records.update("/local", shared, Action::Look), HostPath::Present);
        records.update("/other", FOLDER, Action::Look);
        assert!(!records.states().contains_key("/other"));
    }

    #[test]
    fn a_mark_outlasts_a_restart_and_an_absence() {
        let folder = tempfile::tempdir().unwrap();
        let mut records = open(&folder);
        records.update("/data", FOLDER, Action::Claim);
        records.save().unwrap();
        let mut records = open(&folder);
        assert_eq!(records.states()["/data"], HostPath::Project);
        assert_eq!(
            records.update("/data", Probe::default(), Action::Look),
            HostPath::Missing
        );
        assert_eq!(records.update("/data", FOLDER, Action::Hold), HostPath::Project);
    }

    #[test]
    fn held_folders_are_never_evicted() {
        let folder = tempfile::tempdir().unwrap();
        let mut records = open(&folder);
        records.update("/held", FOLDER, Action::Hold);
        for number in 0..MAX_HOST_PATHS {
            records.update(&format!("/{number}"), FOLDER, Action::Report);
        }
        let states = records.states();
        assert_eq!(states.len(), MAX_HOST_PATHS);
        assert!(states.contains_key("/held") && !states.contains_key("/0"));
    }
}
