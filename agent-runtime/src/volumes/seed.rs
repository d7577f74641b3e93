//! Keeps a volume that stands for a project's folder equal to its seed image, for as long as no container changes it.
//!
//! The digest of the seeded files is a label, so it follows the volume through moves and backups. Files are replaced
//! inside the volume's directory, as an editor would, so that nothing that a running container writes later is lost.

mod files;
mod history;
mod replacement;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::tree::{open_directory, remove_tree};

use super::copy::{copy_from_image, sync};
use super::record::VolumeRecord;
use super::{PopulateError, Shared, VolumeError, VolumeSpec, Volumes, is_mounted};
use files::Files;
pub use history::SEEDED_DIGEST_LABEL;

/// Volume label with a JSON list of the paths that the runtime has created as mount points.
const MOUNT_POINTS_LABEL: &str = "shoal.project.mount-points";

/// Maximum size of that list. Further mount points count as changes by a container.
const MAX_MOUNT_POINTS_BYTES: usize = 4096;

/// The directory next to `_data` in which a new seed is unpacked.
const STAGING: &str = "_data.seed";

/// An image's directory that fills a volume.
#[derive(Debug)]
pub struct SeedSource {
    /// The image's layers, topmost first.
    pub lowers: Vec<PathBuf>,
    pub path: PathBuf,
    /// When this image became the seed, in nanoseconds since the Unix epoch.
    pub chosen_at: Option<u64>,
    /// The subpaths that the container mounts. A file among them keeps its inode.
    pub subpaths: Vec<PathBuf>,
}

/// The files of a volume, without caches.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct FileListing {
    pub digest: String,
    pub paths: Vec<PathBuf>,
}

impl Volumes {
    /// Lists a volume's files. Returns `None` if they exceed the limits of a seed or are on another file system.
    ///
    /// # Errors
    /// Fails if the volume does not exist or cannot be read.
    pub async fn listing(&self, name: &str) -> Result<Option<FileListing>, VolumeError> {
        self.run_blocking(name, |shared, name| {
            let _guard = shared.lock();
            let record = shared.read_record(name)?;
            let files = shared.current_files(name, &record);
            Ok(files.map_err(disk_error(name))?.map(|files| FileListing {
                digest: history::current_digest(&record, &files),
                paths: files.without_caches().0.into_keys().collect(),
            }))
        })
        .await
    }

    /// Creates the missing directory `subpath` of a project's volume, as a bind would, and records which of the paths in
    /// `nested` the container's other mounts are about to create.
    pub(crate) async fn prepare_project_mount(
        &self,
        name: &str,
        subpath: PathBuf,
        nested: Vec<PathBuf>,
    ) -> Result<(), VolumeError> {
        self.run_blocking(name, move |shared, name| {
            let _guard = shared.lock();
            let mut record = shared.read_record(name)?;
            let dir = shared.dir.join(name);
            let mut prepare = || {
                let data = dir.join("_data").join(".");
                let root = open_directory(CWD, &data).on("open", &data)?;
                create_subpath(&root, &subpath).on("create", &data.join(&subpath))?;
                let paths = nested.iter().map(|path| subpath.join(path));
                let missing = paths.filter(|path| open_beneath(&root, path).err() == Some(Errno::NOENT));
                if add_mount_points(&mut record, missing) {
                    record.write(&dir)
                } else {
                    Ok(())
                }
            };
            prepare().map_err(disk_error(name))
        })
        .await
    }
}

impl Shared {
    pub(super) fn seed(
        &self,
        name: &str,
        spec: VolumeSpec,
        source: &SeedSource,
    ) -> Result<(), PopulateError> {
        let _guard = self.lock();
        let disk = |source| PopulateError::Disk {
            name: name.to_owned(),
            source,
        };
        let dir = self.dir.join(name);
        let staging = self.dir.join(name).join(STAGING);
        let mut record = match self.read_record(name) {
            Ok(record) => record,
            Err(VolumeError::NotFound { .. }) => {
                let fill = |data: &Path, record: &mut VolumeRecord| {
                    copy_from_image(&source.lowers, &source.path, (data, data), &disk)?;
                    let files = Files::scan(data, &BTreeSet::new()).map_err(disk)?;
                    history::set_seeded(record, files.as_ref(), source.chosen_at);
                    sync(data).map_err(disk)
                };
                return self
                    .create_from(name, VolumeRecord::now(spec), disk, fill)
                    .map(drop);
            }
            Err(_reported_when_mounted) => return Ok(()),
        };
        let labels = record.labels.clone();
        let is_new = history::review(&mut record, &spec, source.chosen_at);
        if record.labels != labels {
            record.write(&dir).map_err(disk)?;
        }
        if !is_new {
            return Ok(());
        }
        remove_tree(&staging).map_err(disk)?;
        let outcome = match copy_from_image(
            &source.lowers,
            &source.path,
            (&staging, &dir.join("_data")),
            &disk,
        ) {
            Ok(true) => self.reseed(name, (record, spec), source).map_err(disk),
            other => other.map(drop),
        };
        remove_tree(&staging).map_err(disk).and(outcome)
    }

    /// Makes the volume equal to the staged seed, unless a container has changed it.
    fn reseed(
        &self,
        name: &str,
        (mut record, spec): (VolumeRecord, VolumeSpec),
        source: &SeedSource,
    ) -> Result<(), DiskError> {
        let dir = self.dir.join(name);
        let staging = dir.join(STAGING);
        let data = dir.join("_data");
        sync(&staging)?;
        let new = Files::scan(&staging, &mount_points(&record))?;
        // Read the volume last, to leave containers no time to write between the check and the replacement.
        let (Some(new), Some(old)) = (new, self.current_files(name, &record)?) else {
            return Ok(());
        };
        if !history::may_replace(&record, &old, &new) {
            return Ok(());
        }
        replacement::replace((&staging, &new), (&data, &old), &source.subpaths).on("update", &data)?;
        sync(&data)?;
        record.labels.extend(spec.labels);
        history::set_seeded(&mut record, Some(&new), source.chosen_at);
        record.write(&dir)
    }

    fn current_files(&self, name: &str, record: &VolumeRecord) -> Result<Option<Files>, DiskError> {
        let data = self.dir.join(name).join("_data");
        let is_plain = record.driver.is_empty() && record.options.is_empty();
        if !is_plain || data.is_symlink() || is_mounted(&data).unwrap_or(true) {
            return Ok(None);
        }
        Files::scan(&data, &mount_points(record))
    }
}

fn disk_error(name: &str) -> impl Fn(DiskError) -> VolumeError {
    move |source| VolumeError::Disk {
        name: name.to_owned(),
        source,
    }
}

fn mount_points(record: &VolumeRecord) -> BTreeSet<PathBuf> {
    let listed = record.labels.get(MOUNT_POINTS_LABEL);
    listed
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Returns whether the record has changed.
fn add_mount_points(record: &mut VolumeRecord, paths: impl Iterator<Item = PathBuf>) -> bool {
    let mut all = mount_points(record);
    let known = all.len();
    all.extend(paths);
    let text = serde_json::to_string(&all).ok();
    let Some(text) = text.filter(|text| all.len() > known && text.len() <= MAX_MOUNT_POINTS_BYTES) else {
        return false;
    };
    record.labels.insert(MOUNT_POINTS_LABEL.to_owned(), text);
    true
}

fn open_beneath(root: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    let beneath = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    rustix::fs::openat2(root, Path::new(".").join(path), flags, Mode::empty(), beneath)
}

/// Creates the missing directories of `subpath`. An unusable subpath is reported when it is mounted.
fn create_subpath(root: &OwnedFd, subpath: &Path) -> Result<(), Errno> {
    let mut parent = PathBuf::new();
    for component in subpath.components() {
        let (Component::Normal(name), Ok(dir)) = (component, open_beneath(root, &parent)) else {
            break;
        };
        match rustix::fs::mkdirat(&dir, name, Mode::from_raw_mode(0o755)) {
            Ok(()) | Err(Errno::EXIST | Errno::NOTDIR) => parent.push(name),
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}
