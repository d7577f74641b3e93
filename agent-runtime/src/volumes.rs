//! Named local volumes, stored at `<volumes_dir>/<name>/_data`. They are created on first use and kept until
//! removed explicitly.
//!
//! Used by the runtime and by commands such as `volume ls` and `volume rm`. This module does not track which
//! containers use a volume; callers pass that in. A volume with options has another file system mounted at
//! `_data` while it is in use. A plugin's volume has only a record here.

mod copy;
mod crash_point;
mod mounting;
mod observer;
mod options;
mod plugin;
mod probe;
mod record;
mod replace;
mod seed;
mod spec;
mod trash;
pub(crate) mod usage;

#[cfg(test)]
mod crash;
#[cfg(test)]
mod plugin_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::remove_tree;
use shoal_images::image::blocking;
use tokio::sync::watch;

use crate::plugins::{PluginError, Plugins, plugin_name};
use crash_point::step;
use record::VolumeRecord;

pub use copy::PopulateError;
pub use mounting::MountError;
pub(crate) use mounting::{is_mounted, unmount};
pub use observer::VolumeChange;
pub use options::OptionsError;
pub(crate) use plugin::{PluginMount, VolumeHold};
pub use replace::{DataPlace, Destination, Staging};
pub use seed::{FileListing, SEEDED_DIGEST_LABEL, SeedSource};
pub use spec::{Seed, VolumeSpec};

/// Maximum length of a volume name. It must fit in one path component, even with `TEMP_PREFIX`.
const MAX_NAME_BYTES: usize = 200;

/// Prefix of directories that are being created or removed. No valid volume name starts with it.
const TEMP_PREFIX: &str = ".unfinished-";

/// Empty marker file next to `_data` that protects the volume from being removed with its container.
const KEEP_MARKER: &str = "kept";

/// A volume, serialized as in Docker's API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    pub name: String,
    pub driver: String,
    /// The directory that containers mount. Empty for a plugin's volume that is not mounted.
    pub mountpoint: PathBuf,
    pub labels: BTreeMap<String, String>,
    /// Driver options. Those of `local` are `type`, `device` and `o`, or none.
    pub options: BTreeMap<String, String>,
    /// Creation time in RFC 3339 format.
    pub created_at: String,
    pub scope: String,
}

impl Volume {
    /// Returns whether a plugin provides the volume. Its files are then not in the volumes directory.
    pub fn is_plugin(&self) -> bool {
        plugin_name(&self.driver).is_some()
    }
}

/// Error from a volume operation.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The name is invalid.
    #[error(
        "{name:?} is not a volume name: expected letters, digits, \"_\", \".\" and \"-\", beginning with a letter or \
         digit, at most {MAX_NAME_BYTES} in all"
    )]
    Name { name: String },
    /// The options are invalid.
    #[error("volume {name:?}")]
    Options {
        name: String,
        #[source]
        source: OptionsError,
    },
    /// The volume's file system could not be mounted or unmounted.
    #[error("volume {name:?} cannot be mounted")]
    Mount {
        name: String,
        #[source]
        source: MountError,
    },
    /// The volume's plugin is missing or failed.
    #[error("volume {name:?}")]
    Plugin {
        name: String,
        #[source]
        source: PluginError,
    },
    /// The name belongs to a volume of another driver.
    #[error(
        "volume {name:?} exists with driver {found:?}, not {expected:?}; use another name, or remove it (shoal volume rm \
         {name})"
    )]
    OtherDriver {
        name: String,
        expected: String,
        found: String,
    },
    /// Setting options would hide the volume's local files.
    #[error(
        "volume {name:?} exists without options and has files, which the options would hide; use another name, or remove \
         it (shoal volume rm {name})"
    )]
    HasFiles { name: String },
    /// The volume does not exist.
    #[error("no volume {name:?} on this node; list volumes with \"volume ls\"")]
    NotFound { name: String },
    /// Containers are using the volume.
    #[error("volume {name:?} is in use by {}; remove the containers first", containers.join(", "))]
    InUse { name: String, containers: Vec<String> },
    /// The volume is marked to outlive its container.
    #[error("volume {name:?} is kept")]
    Kept { name: String },
    /// The volume's record is corrupt.
    #[error(
        "the record of volume {name:?} cannot be read; its data is untouched, so restore its volume.json"
    )]
    Record {
        name: String,
        #[source]
        source: serde_json::Error,
    },
    /// The record was written by a newer version.
    #[error(
        "the record of volume {name:?} has version {found}, which this program does not know; upgrade it"
    )]
    Version { name: String, found: u32 },
    /// A file operation failed.
    #[error("file operation failed for volume {name:?}")]
    Disk {
        name: String,
        #[source]
        source: DiskError,
    },
    /// The volumes directory is unusable.
    #[error("cannot use the volumes directory")]
    Directory(#[source] DiskError),
    /// A backup, restore or move is using the volume.
    #[error(
        "volume {name:?} is being backed up, restored or moved; wait, or run `shoal volume cancel {name}`"
    )]
    Copying { name: String },
    /// A staged copy could not be created or put in place.
    #[error(transparent)]
    Replace(DiskError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

/// The volumes of this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Volumes {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    /// Serializes creating, populating and removing volumes.
    change_lock: Mutex<()>,
    /// Notified when a volume is created, changed or removed.
    changed: watch::Sender<()>,
    observer: observer::Observer,
    /// Per-volume locks for mounting and unmounting, so that an unresponsive server blocks only its own
    /// volume.
    mount_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    plugin: plugin::PluginState,
    /// Held exclusively while staged data is installed, so that no container mounts it meanwhile.
    install_gate: tokio::sync::RwLock<()>,
}

impl Volumes {
    /// Opens or creates the volumes directory, and removes temporary directories left by a crash.
    ///
    /// # Errors
    /// Fails if the directory is unusable.
    pub async fn open(dir: &Path) -> Result<Self, VolumeError> {
        Self::open_with(dir, Plugins::default()).await
    }

    async fn open_with(dir: &Path, plugins: Plugins) -> Result<Self, VolumeError> {
        let dir = dir.to_owned();
        let opened = blocking(move || {
            std::fs::create_dir_all(&dir).on("create", &dir)?;
            for entry in std::fs::read_dir(&dir).on("list", &dir)? {
                let entry = entry.on("list", &dir)?;
                if entry.file_name().to_string_lossy().starts_with(TEMP_PREFIX) {
                    remove_tree(&entry.path())?;
                }
            }
            let shared = Arc::new(Shared {
                dir,
                change_lock: Mutex::new(()),
                changed: watch::Sender::new(()),
                observer: observer::Observer::default(),
                mount_locks: Mutex::default(),
                plugin: plugin::PluginState::new(plugins),
                install_gate: tokio::sync::RwLock::default(),
            });
            shared.resume_installs();
            Ok(Self { shared })
        });
        opened
            .await
            .unwrap_or(Err(OpenFailure::Stopped))
            .map_err(|error| match error {
                OpenFailure::Disk(source) => VolumeError::Directory(source),
                OpenFailure::Stopped => VolumeError::Stopped,
            })
    }

    /// Returns the named volume, creating it from `spec` if it does not exist.
    ///
    /// # Errors
    /// Fails on an invalid name or spec, if the volume has another driver, or on a disk or plugin error. No
    /// partial volume is left behind.
    pub async fn ensure(&self, name: &str, spec: VolumeSpec) -> Result<Volume, VolumeError> {
        if let Some(plugin) = plugin_name(&spec.driver).map(str::to_owned) {
            return self.ensure_plugin(name, &plugin, spec).await;
        }
        self.run_blocking(name, move |shared, name| shared.ensure(name, spec))
            .await
    }

    /// Returns a receiver that is notified when a volume is created, changed or removed.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.shared.changed.subscribe()
    }

    /// Notifies the receivers of [`Self::changes`] of a change that the caller has made.
    pub fn notify_change(&self) {
        self.shared.changed.send_replace(());
    }

    /// Returns all volumes, sorted by name. A volume with a corrupt record is listed without its metadata.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub async fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let shared = Arc::clone(&self.shared);
        blocking(move || shared.list())
            .await
            .unwrap_or(Err(VolumeError::Stopped))
    }

    /// Returns the named volume.
    ///
    /// # Errors
    /// Fails if it does not exist.
    pub async fn inspect(&self, name: &str) -> Result<Volume, VolumeError> {
        self.run_blocking(name, |shared, name| shared.read(name)).await
    }

    /// Sets or clears the marker that makes [`Self::remove`] reject the volume.
    ///
    /// # Errors
    /// Fails if the volume does not exist, or on a disk error.
    pub async fn set_kept(&self, name: &str, keep: bool) -> Result<(), VolumeError> {
        self.run_blocking(name, move |shared, name| shared.set_kept(name, keep))
            .await
    }

    /// Removes a volume and its contents. `users` lists the containers that mount it. Of a plugin's volume,
    /// only the node's record is removed; see [`Self::destroy`].
    ///
    /// # Errors
    /// Fails if the volume is in use, kept or missing, or on a disk error. Calling again resumes the removal.
    pub async fn remove(&self, name: &str, users: &[String]) -> Result<(), VolumeError> {
        let users = users.to_vec();
        self.run_blocking(name, move |shared, name| shared.remove(name, users))
            .await
    }

    /// Copies the image's files at `path` into an empty volume, as Docker does on every mount. Preserves
    /// owners, modes, times, links and xattrs, including those of the directory itself. Does nothing if the
    /// volume is not empty or the image lacks `path`. `lowers` are the image's layers, topmost first.
    ///
    /// # Errors
    /// Fails if `path` is not a directory, or on a disk error. The volume then stays empty.
    pub async fn populate(&self, name: &str, lowers: &[PathBuf], path: &Path) -> Result<(), PopulateError> {
        let volume = self.inspect(name).await?;
        // Entries cannot be renamed into another file system, such as a disk that is mounted at `_data`.
        if volume.is_plugin()
            || !volume.options.is_empty()
            || volume.mountpoint.is_symlink()
            || is_mounted(&volume.mountpoint).unwrap_or(false)
        {
            return self.populate_subpath((name, Path::new(".")), lowers, path).await;
        }
        let shared = Arc::clone(&self.shared);
        let name = name.to_owned();
        let lowers = lowers.to_vec();
        let path = path.to_owned();
        let work = move || shared.populate(&name, &lowers, &path);
        blocking(work)
            .await
            .unwrap_or(Err(PopulateError::Volume(VolumeError::Stopped)))
    }

    /// Creates the volume with the contents of a directory in an image. The files of an existing volume are replaced if its
    /// labels name another seed and no container has changed them.
    ///
    /// # Errors
    /// Fails if the path is not a directory, or on a disk error. No volume is created then.
    pub async fn seed(&self, name: &str, spec: VolumeSpec, source: SeedSource) -> Result<(), PopulateError> {
        check_name(name)?;
        let shared = Arc::clone(&self.shared);
        let name = name.to_owned();
        blocking(move || shared.seed(&name, spec, &source))
            .await
            .unwrap_or(Err(PopulateError::Volume(VolumeError::Stopped)))
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Shared, &str) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, VolumeError> {
        check_name(name)?;
        let shared = Arc::clone(&self.shared);
        let name = name.to_owned();
        blocking(move || work(&shared, &name))
            .await
            .unwrap_or(Err(VolumeError::Stopped))
    }
}

/// Error from opening the volumes directory.
enum OpenFailure {
    Disk(DiskError),
    Stopped,
}

impl From<DiskError> for OpenFailure {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// Validates a volume name by Docker's rules.
fn check_name(name: &str) -> Result<(), VolumeError> {
    let valid_start = name
        .bytes()
        .next()
        .is_some_and(|byte| byte.is_ascii_alphanumeric());
    let valid_chars = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'));
    if valid_start && valid_chars && name.len() <= MAX_NAME_BYTES {
        Ok(())
    } else {
        Err(VolumeError::Name {
            name: name.chars().take(300).collect(),
        })
    }
}

impl Shared {
    fn ensure(&self, name: &str, spec: VolumeSpec) -> Result<Volume, VolumeError> {
        let _guard = self.lock();
        match self.read(name) {
            Err(VolumeError::NotFound { .. }) => {}
            existing => return spec.check_driver(existing?),
        }
        options::check(&spec).map_err(|source| VolumeError::Options {
            name: name.to_owned(),
            source,
        })?;
        let disk = |source| VolumeError::Disk {
            name: name.to_owned(),
            source,
        };
        self.create_from(name, VolumeRecord::now(spec), disk, |_data, _record| Ok(()))
    }

    /// Creates and fills the volume under a temporary name, then renames it atomically. The caller must hold
    /// the lock.
    fn create_from<E>(
        &self,
        name: &str,
        mut record: VolumeRecord,
        disk: impl Fn(DiskError) -> E,
        fill: impl FnOnce(&Path, &mut VolumeRecord) -> Result<(), E>,
    ) -> Result<Volume, E> {
        let temp_dir = self.dir.join(format!("{TEMP_PREFIX}{name}"));
        let final_dir = self.dir.join(name);
        let data = temp_dir.join("_data");
        remove_tree(&temp_dir).map_err(&disk)?;
        let publish = |record: &VolumeRecord| {
            record.write(&temp_dir)?;
            step("volume.1-made");
            std::fs::rename(&temp_dir, &final_dir).on("create", &final_dir)?;
            sync_directory(&self.dir)
        };
        let outcome = std::fs::create_dir(&temp_dir)
            .and_then(|()| std::fs::create_dir(&data))
            .on("create", &temp_dir)
            .map_err(&disk)
            .and_then(|()| fill(&data, &mut record))
            .and_then(|()| publish(&record).map_err(&disk));
        step("volume.2-visible");
        if outcome.is_err() {
            remove_tree(&temp_dir).map_err(&disk)?;
        }
        outcome?;
        self.changed.send_replace(());
        let volume = self.describe(name, record);
        self.observer
            .notify_with_driver(VolumeChange::Created, name, &volume.driver);
        Ok(volume)
    }

    fn read(&self, name: &str) -> Result<Volume, VolumeError> {
        Ok(self.describe(name, self.read_record(name)?))
    }

    fn read_record(&self, name: &str) -> Result<VolumeRecord, VolumeError> {
        let path = self.dir.join(name);
        // Check `_data` last: a network file system mounted there may hang.
        if !path.join("volume.json").exists() && !path.join("_data").is_dir() {
            return Err(VolumeError::NotFound {
                name: name.to_owned(),
            });
        }
        VolumeRecord::read(&path, name)
    }

    fn describe(&self, name: &str, record: VolumeRecord) -> Volume {
        let or_local = |text: String| {
            if text.is_empty() {
                options::LOCAL.to_owned()
            } else {
                text
            }
        };
        let mountpoint = if record.driver.is_empty() {
            Some(self.dir.join(name).join("_data"))
        } else {
            record.mount.and_then(|mount| mount.live.and(mount.path))
        };
        Volume {
            name: name.to_owned(),
            driver: or_local(record.driver),
            mountpoint: mountpoint.unwrap_or_default(),
            labels: record.labels,
            options: record.options,
            created_at: record.created_at,
            scope: or_local(record.scope),
        }
    }

    fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let mut volumes = Vec::new();
        for entry in std::fs::read_dir(&self.dir)
            .on("list", &self.dir)
            .map_err(VolumeError::Directory)?
        {
            let entry = entry.on("list", &self.dir).map_err(VolumeError::Directory)?;
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            if check_name(&name).is_err() {
                continue;
            }
            match self.read(&name) {
                Ok(volume) => volumes.push(volume),
                Err(VolumeError::NotFound { .. }) => {}
                Err(error) => {
                    tracing::debug!(
                        volume = name,
                        error = &error as &dyn std::error::Error,
                        "failed to read volume record"
                    );
                    volumes
                        .push(self.describe(&name, VolumeRecord::new(String::new(), VolumeSpec::default())));
                }
            }
        }
        volumes.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(volumes)
    }

    fn set_kept(&self, name: &str, keep: bool) -> Result<(), VolumeError> {
        let _guard = self.lock();
        let directory = self.dir.join(name);
        let name = name.to_owned();
        if !directory.is_dir() {
            return Err(VolumeError::NotFound { name });
        }
        let marker = directory.join(KEEP_MARKER);
        let changed = match (keep, marker.exists()) {
            (true, _) => std::fs::write(&marker, "")
                .on("create", &marker)
                .and_then(|()| sync_directory(&directory)),
            (false, true) => std::fs::remove_file(&marker).on("remove", &marker),
            (false, false) => Ok(()),
        };
        changed.map_err(|source| VolumeError::Disk { name, source })
    }

    /// Checks that the volume may be removed, and returns its directory. The caller must hold the lock.
    fn prepare_removal(&self, name: &str, users: Vec<String>) -> Result<PathBuf, VolumeError> {
        let path = self.dir.join(name);
        if !path.is_dir() {
            return Err(VolumeError::NotFound {
                name: name.to_owned(),
            });
        }
        if !users.is_empty() {
            return Err(VolumeError::InUse {
                name: name.to_owned(),
                containers: users,
            });
        }
        self.check_not_kept(name)?;
        // Unmount first, so that the files of the mounted file system are not deleted.
        unmount(&path.join("_data")).map_err(|source| VolumeError::Mount {
            name: name.to_owned(),
            source,
        })?;
        Ok(path)
    }

    fn remove(&self, name: &str, users: Vec<String>) -> Result<(), VolumeError> {
        let _guard = self.lock();
        let path = self.prepare_removal(name, users)?;
        let driver = self
            .read(name)
            .map_or_else(|_| options::LOCAL.to_owned(), |volume| volume.driver);
        let temp_dir = self.dir.join(format!("{TEMP_PREFIX}{name}"));
        let removed = remove_tree(&temp_dir)
            .and_then(|()| std::fs::rename(&path, &temp_dir).on("remove", &path))
            .inspect(|()| {
                self.changed.send_replace(());
                self.observer
                    .notify_with_driver(VolumeChange::Removed, name, &driver);
                step("volume-remove.1-hidden");
            })
            .and_then(|()| remove_tree(&temp_dir));
        removed.map_err(|source| VolumeError::Disk {
            name: name.to_owned(),
            source,
        })
    }

    fn check_not_kept(&self, name: &str) -> Result<(), VolumeError> {
        if self.dir.join(name).join(KEEP_MARKER).exists() {
            Err(VolumeError::Kept {
                name: name.to_owned(),
            })
        } else {
            Ok(())
        }
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.change_lock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
