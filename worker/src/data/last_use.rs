//! What the node knows about a volume's last use, in a file beside its `_data`.
//!
//! The file follows the volume into the trash, but not to a copy. It is not synced: without it, a volume counts as written and as
//! belonging to nobody, so it is kept.

use crate::tasks::assignment::AssignedTask;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use shoal_core::model::{PayloadKey, VolumeOwner};
use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, io};

const FILE: &str = "last-use.json";

/// Maximum number of secrets and configs that a volume remembers. The most recently used ones stay.
const MAX_PAYLOADS: usize = 64;

/// The kernel takes a file's time from a clock that lags by up to one tick.
const CLOCK_TICK: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LastUse {
    /// The stack that the volume belongs to.
    pub(super) stack: String,
    pub(super) payloads: Vec<PayloadKey>,
    /// For an anonymous volume of a service's task, the name under which its replica keeps it, or would.
    pub(super) replica_volume: Option<String>,
    pub(super) owner: Option<VolumeOwner>,
    /// See `ContainerLifecycle::kept_files`.
    pub(super) generation: Option<String>,
    /// For an anonymous volume, the files that it got from the image.
    pub(super) baseline: Option<Fingerprint>,
}

/// A summary of the files in a tree. It needs no clock, and ignores owners and modes, which entry points often change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fingerprint {
    files: u64,
    /// The sum of a hash of each file's path, size and modification time.
    sum: u64,
}

impl LastUse {
    /// Reads the file in a volume's directory. An unreadable one counts as absent.
    pub(super) fn read(volume: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(volume.join(FILE)).ok()?).ok()
    }

    /// Changes the file. A failure is only logged.
    pub(super) fn update(volume: &Path, change: impl FnOnce(&mut Self)) {
        let old = Self::read(volume).unwrap_or_default();
        let mut new = old.clone();
        change(&mut new);
        if new != old
            && let Err(error) = new.write(volume)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %volume.display(), "cannot record the use of a volume");
        }
    }

    /// Notes a task that writes to the volume `name`.
    pub(super) fn add_writer(&mut self, name: &str, task: &AssignedTask) {
        let has_prefix = |stack: &str| name.strip_prefix(stack).is_some_and(|rest| rest.starts_with('_'));
        if self.stack.is_empty() || (has_prefix(&task.stack_name) && !has_prefix(&self.stack)) {
            self.stack.clone_from(&task.stack_name);
        }
        for key in &task.payloads {
            if !self.payloads.contains(key) {
                self.payloads.retain(|old| old.payload != key.payload);
                self.payloads.push(key.clone());
            }
        }
        self.payloads
            .drain(..self.payloads.len().saturating_sub(MAX_PAYLOADS));
    }

    fn write(&self, volume: &Path) -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(volume)?;
        serde_json::to_writer(&mut file, self)?;
        file.persist(volume.join(FILE))
            .map(drop)
            .map_err(|failure| failure.error)
    }
}

impl Fingerprint {
    /// Summarises a tree. Returns `None` if it cannot be read completely, or has more than `limit` files.
    fn read(root: &Path, limit: u64) -> Option<Self> {
        let mut found = Self::default();
        let visited = visit_files(root, |path, file| {
            let name = path.strip_prefix(root).unwrap_or(path).display();
            let text = format!("{name}\0{} {} {}", file.len(), file.mtime(), file.mtime_nsec());
            found.files += 1;
            found.sum = found.sum.wrapping_add(
                Sha256::digest(text)
                    .first_chunk()
                    .map_or(0, |bytes| u64::from_be_bytes(*bytes)),
            );
            found.files <= limit
        });
        visited.then_some(found)
    }

    pub(super) fn of(root: &Path) -> Option<Self> {
        Self::read(root, u64::MAX)
    }

    /// Returns whether the tree still has exactly these files.
    pub(super) fn matches(self, root: &Path) -> bool {
        Self::read(root, self.files) == Some(self)
    }
}

/// Returns whether a tree without a baseline may have a file that a container wrote. Files from the image keep their
/// modification times, which precede the volume, and were all born before the container `started`.
pub(super) fn has_newer_files(root: &Path, created: SystemTime, started: SystemTime) -> bool {
    let is_older = |file: &fs::Metadata| {
        file.modified().is_ok_and(|time| time + CLOCK_TICK < created)
            && !file.created().is_ok_and(|time| time > started)
    };
    !visit_files(root, |_, file| is_older(file))
}

/// Calls `visit` for regular files and symlinks, nearest first, until it returns false. Returns whether it has seen them all.
fn visit_files(root: &Path, mut visit: impl FnMut(&Path, &fs::Metadata) -> bool) -> bool {
    let mut pending = VecDeque::from([root.to_owned()]);
    while let Some(dir) = pending.pop_front() {
        let Ok(entries) = fs::read_dir(dir) else {
            return false;
        };
        for entry in entries {
            let Ok((path, file)) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?))) else {
                return false;
            };
            if file.is_dir() {
                pending.push_back(path);
            } else if (file.is_file() || file.is_symlink()) && !visit(&path, &file) {
                return false;
            }
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn only_a_change_of_the_files_counts_as_writing() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("from-image");
        fs::write(&file, "one").unwrap();
        let baseline = Fingerprint::of(dir.path()).unwrap();
        fs::create_dir(dir.path().join("empty")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        std::os::unix::net::UnixListener::bind(dir.path().join("socket")).unwrap();
        assert!(baseline.matches(dir.path()));
        fs::write(dir.path().join("empty/new"), "").unwrap();
        assert!(!baseline.matches(dir.path()));
        fs::remove_file(dir.path().join("empty/new")).unwrap();
        fs::rename(&file, dir.path().join("renamed")).unwrap();
        assert!(!baseline.matches(dir.path()));
    }

    #[test]
    fn without_a_baseline_the_times_decide() {
        let dir = tempfile::tempdir().unwrap();
        let file = fs::File::create(dir.path().join("file")).unwrap();
        let hour = Duration::from_secs(3600);
        let now = SystemTime::now();
        assert!(has_newer_files(dir.path(), now - hour, now + hour));
        file.set_modified(now - 2 * hour).unwrap();
        assert!(!has_newer_files(dir.path(), now - hour, now + hour));
    }
}
