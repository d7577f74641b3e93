//! The ledger's files: one entry for each volume or folder, and the list of released identities.

use super::mounts::MountFacts;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};
use shoal_core::model::{DataId, DataRecord, MAX_RELEASED_DATA};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

const RELEASED_FILE: &str = "released";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    /// `missing` is set here once a task has been refused the data, until one gets it.
    pub(super) record: DataRecord,
    pub(super) bound_dir: Option<PathBuf>,
    pub(super) proof: Proof,
    /// See `Mark::copy`.
    pub(super) copy: u64,
    pub(super) mount: Option<MountFacts>,
    /// The mount points of the disks inside a folder.
    pub(super) disks_below: BTreeSet<String>,
    /// Whether the user supplied the first files, as for a folder with a site or a configuration.
    pub(super) is_supplied: bool,
}

/// The way in which a directory is recognised as the recorded data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Proof {
    Mark,
    /// The file system accepts no mark, so the directory must exist below the same mount point.
    MountPoint,
    /// The directory must be on a network file system. Such data pins no task and is not reported.
    Network,
    /// The path is a bind source but no data, so only its disk must be mounted. It is not reported either.
    Disk,
}

#[derive(Clone, Debug)]
pub(super) struct Entries {
    pub(super) dir: PathBuf,
}

impl Entries {
    pub(super) fn get(&self, name: &str) -> io::Result<Option<Entry>> {
        read(&self.path(name))
    }

    pub(super) fn all(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for file in if_found(fs::read_dir(&self.dir))?.into_iter().flatten() {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "json") {
                entries.extend(read::<Entry>(&path)?);
            }
        }
        Ok(entries)
    }

    pub(super) fn put(&self, entry: &Entry) -> io::Result<()> {
        self.write(&self.path(&entry.name), &serde_json::to_vec(entry)?)
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        if_found(fs::remove_file(self.path(name)))?.map_or(Ok(()), |()| File::open(&self.dir)?.sync_all())
    }

    /// Returns the released identities, oldest first.
    pub(super) fn released(&self) -> io::Result<Vec<DataId>> {
        Ok(read(&self.dir.join(RELEASED_FILE))?.unwrap_or_default())
    }

    pub(super) fn set_released(&self, id: &DataId, is_released: bool) -> io::Result<()> {
        let mut ids = self.released()?;
        match (ids.contains(id), is_released) {
            (false, true) => ids.push(id.clone()),
            (true, false) => ids.retain(|other| other != id),
            _ => return Ok(()),
        }
        let newest = &ids[ids.len().saturating_sub(MAX_RELEASED_DATA)..];
        self.write(&self.dir.join(RELEASED_FILE), &serde_json::to_vec(newest)?)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(key(name)).with_extension("json")
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        let temporary = self.dir.join("new");
        let mut file = File::create(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(&self.dir)?.sync_all()
    }
}

/// Returns a short key for a volume's name or a folder's path.
pub(super) fn key(name: &str) -> String {
    hex::encode(&Sha256::digest(name)[..12])
}

/// Reads a file. A corrupt one counts as absent, since the marks and the cluster have the identities too.
fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    Ok(if_found(fs::read(path))?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
