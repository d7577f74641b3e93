//! Replaces volumes and directories with staged copies, and sets outdated ones aside. Nothing is overwritten:
//! replaced data is renamed.
//!
//! A copy is staged as `.incoming-OPERATION/N/_data` on the file system of its destination. The directory of that
//! name among the volumes has the operation's plan. An installation that a crash interrupts is completed at the next
//! start.

mod archive;
mod carry;
mod folder;
mod swap;
#[cfg(test)]
mod tests;

use std::io::{self, Write as _};
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::remove_tree;
use shoal_images::error_chain;
use shoal_images::image::blocking;

use super::record::VolumeRecord;
use super::{
    MAX_NAME_BYTES, Shared, TEMP_PREFIX, VolumeChange, VolumeError, VolumeSpec, Volumes, check_name, mounting,
};
use folder::{PinnedDir, RESERVED_DIR, exists};
use swap::{DATA, Swap};

const STAGING_PREFIX: &str = ".incoming-";

/// Prefix of the operations that no leader knows of, and that therefore end with the daemon.
const LOCAL_PREFIX: &str = "local-";

/// The file with an operation's copies.
const PLAN_FILE: &str = "plan.json";

/// The file that exists while the copies are being installed. It has the suffix for the replaced data.
const INSTALLING_FILE: &str = "installing.json";

/// Empty marker file next to `_data`. The volume expires [`EXPIRY`] after the file's modification time.
const EXPIRY_MARKER: &str = "expiring";
const EXPIRY: Duration = Duration::from_secs(24 * 3600);

/// The location of some data on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataPlace {
    /// A plain volume.
    Volume(String),
    /// A directory outside the volumes directory.
    Folder(PathBuf),
}

/// The data that a staged copy becomes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Destination {
    /// The volume's name, or the folder's path as tasks mount it.
    pub name: String,
    pub place: DataPlace,
    /// The settings of the volume. If it has options, it binds `place`, and is created unless it exists.
    pub spec: VolumeSpec,
    /// The only path to replace, relative to the data.
    pub part: Option<PathBuf>,
    /// The patterns of the present files that stay, for the caller of [`Volumes::carry_over`].
    #[serde(default)]
    pub kept: Vec<String>,
    /// Whether the place may have files.
    pub replaces: bool,
    /// Whether it is a compose project's folder.
    pub is_project: bool,
}

/// The paths at which to create an operation's copies. They are valid until this is dropped.
#[derive(Debug, Default)]
pub struct Staging {
    pub paths: Vec<PathBuf>,
    pinned: Vec<PinnedDir>,
}

/// One copy in an operation's plan.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct StagedCopy {
    destination: Destination,
    /// The folder, or the volume's directory with its record.
    path: PathBuf,
    /// Whether `path` cannot be renamed, so that the copy is staged inside it.
    is_mount_point: bool,
    /// The mount point, or else the parent of `path`.
    base: PathBuf,
    /// The directory with `_data`, relative to `base`.
    dir: PathBuf,
    /// The staged and the final directory of the volume that binds the folder.
    bound_volume: Option<(PathBuf, PathBuf)>,
}

impl Volumes {
    /// Returns an empty directory for temporary files. The next daemon removes it if the caller does not.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn scratch(&self, operation: &str) -> Result<PathBuf, VolumeError> {
        check_name(operation)?;
        let dir = self.shared.dir.join(format!("{TEMP_PREFIX}.{operation}"));
        self.run(move |_| recreate(&dir).map(|()| dir)).await
    }

    /// Returns the name for a new operation whose copies are discarded if the daemon restarts.
    pub fn local_operation() -> String {
        format!("{LOCAL_PREFIX}{:016x}", rand::random::<u64>())
    }

    /// Returns the place of a plain volume's files. That is a folder if a mount or a symlink puts them on another disk.
    ///
    /// # Errors
    /// Fails on an invalid name.
    pub async fn place_of(&self, name: &str) -> Result<DataPlace, VolumeError> {
        self.run_blocking(name, |shared, name| {
            let dir = shared.dir.join(name);
            let data = shared.dir.join(name).join(DATA);
            let is_elsewhere = [&dir, &data]
                .iter()
                .any(|it| it.is_symlink() || folder::is_mount_point(it));
            let folder = if is_elsewhere {
                data.canonicalize().ok()
            } else {
                None
            };
            Ok(folder.map_or_else(|| DataPlace::Volume(name.to_owned()), DataPlace::Folder))
        })
        .await
    }

    /// Returns whether a directory exists and has data in it.
    ///
    /// # Errors
    /// Fails if it cannot be listed.
    pub async fn has_files(&self, dir: PathBuf) -> Result<bool, VolumeError> {
        self.run(move |_| Ok(!folder::contents(&dir)?.is_empty())).await
    }

    /// Returns whether the place is a folder that is never set aside, such as a checkout or a home directory.
    ///
    /// # Errors
    /// Fails if the daemon is stopping.
    pub async fn is_protected(&self, place: DataPlace) -> Result<bool, VolumeError> {
        self.run(move |shared| Ok(shared.is_protected(&place))).await
    }

    /// Checks that a directory can be set aside after a move.
    ///
    /// # Errors
    /// Fails if a file system is mounted below it.
    pub async fn check_movable(&self, dir: PathBuf) -> Result<(), VolumeError> {
        self.run(move |_| folder::check_one_file_system(&dir, None)).await
    }

    /// Prepares the staging of a copy for each destination, and discards the operation's earlier copies.
    ///
    /// # Errors
    /// Fails on an invalid name or path, or on a disk error.
    pub async fn stage(
        &self,
        operation: &str,
        destinations: Vec<Destination>,
    ) -> Result<Staging, VolumeError> {
        let home = self.shared.operation_dir(operation)?;
        self.run_blocking(operation, move |shared, _| {
            let numbered = destinations.into_iter().enumerate();
            let copies = numbered.map(|(index, destination)| shared.plan(&home, index, destination));
            let copies: Vec<_> = copies.collect::<Result<_, _>>()?;
            shared.stage(&home, &copies).map_err(VolumeError::Replace)
        })
        .await
    }

    /// Checks that the operation's copies can be installed, and makes their names durable.
    ///
    /// # Errors
    /// Fails if a copy is missing, or on a disk error.
    pub async fn seal(&self, operation: &str) -> Result<(), VolumeError> {
        let home = self.shared.operation_dir(operation)?;
        self.run(move |_| read_plan(&home)?.iter().try_for_each(StagedCopy::seal))
            .await
    }

    /// Returns the destinations of an operation's copies.
    ///
    /// # Errors
    /// Fails if the operation has staged nothing.
    pub async fn staged(&self, operation: &str) -> Result<Vec<Destination>, VolumeError> {
        let home = self.shared.operation_dir(operation)?;
        let copies = self.run(move |_| read_plan(&home)).await?;
        Ok(copies.into_iter().map(|copy| copy.destination).collect())
    }

    /// Keeps new containers from mounting data until the guard is dropped. The caller checks that the data is
    /// unused, and installs its copies.
    pub async fn block_mounts(&self) -> tokio::sync::RwLockWriteGuard<'_, ()> {
        self.shared.install_gate.write().await
    }

    /// Waits for a running installation. Later ones find the container, whose spec must already be stored.
    pub(crate) async fn await_installs(&self) {
        drop(self.shared.install_gate.read().await);
    }

    /// Puts the staged copies in place, and appends `suffix` to the names of the data that they replace. Returns
    /// those new names.
    ///
    /// # Errors
    /// Fails on a disk error, after undoing the changes of this call.
    pub async fn install(&self, operation: &str, suffix: String) -> Result<Vec<String>, VolumeError> {
        let home = self.shared.operation_dir(operation)?;
        self.run(move |shared| shared.install(&home, &suffix)).await
    }

    /// Removes the staged copies of an operation that remain.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn discard(&self, operation: &str) -> Result<(), VolumeError> {
        let home = self.shared.operation_dir(operation)?;
        self.run(move |shared| shared.discard(&home)).await
    }

    /// Appends `suffix` to the name of the data, unless it is missing or [protected](Self::is_protected). If
    /// `expires`, a volume is deleted a day later. A folder is never deleted.
    ///
    /// # Errors
    /// Fails on an invalid name or a disk error.
    pub async fn set_aside(
        &self,
        place: DataPlace,
        suffix: String,
        expires: bool,
    ) -> Result<(), VolumeError> {
        let path = self.shared.path_of(&place)?;
        if let DataPlace::Volume(name) = &place {
            self.unmount(name).await?;
        }
        self.run(move |shared| {
            let mut swap = Swap::new(&suffix);
            let name = match &place {
                DataPlace::Volume(name) => name,
                DataPlace::Folder(_)
                    if shared.is_protected(&place) || folder::check_one_file_system(&path, None).is_err() =>
                {
                    return Ok(());
                }
                DataPlace::Folder(_) if folder::is_mount_point(&path) => {
                    return swap.empty_mount_point(&path);
                }
                DataPlace::Folder(_) => return swap.rename_aside(&path).map(drop),
            };
            let _guard = shared.lock();
            let Some(aside) = swap.rename_aside(&path)? else {
                return Ok(());
            };
            shared.observer.notify(VolumeChange::Removed, name);
            shared.changed.send_replace(());
            swap::disown(&aside);
            let marker = aside.join(EXPIRY_MARKER);
            if expires {
                std::fs::write(&marker, "").on("create", &marker)
            } else {
                Ok(())
            }
        })
        .await
    }

    /// Returns the names of the volumes that were set aside and have expired by `now`.
    ///
    /// # Errors
    /// Fails if the volumes cannot be listed.
    pub async fn expired(&self, now: SystemTime) -> Result<Vec<String>, VolumeError> {
        let mut names: Vec<String> = self.list().await?.into_iter().map(|volume| volume.name).collect();
        self.run(move |shared| {
            let marked = |name: &String| shared.dir.join(name).join(EXPIRY_MARKER).metadata()?.modified();
            names.retain(|name| marked(name).is_ok_and(|marked| marked + EXPIRY <= now));
            Ok(names)
        })
        .await
    }

    /// Unmounts the file system of a volume with options, which no running container may be using.
    ///
    /// # Errors
    /// Fails if it cannot be unmounted.
    pub async fn unmount(&self, name: &str) -> Result<(), VolumeError> {
        self.run_blocking(name, |shared, name| {
            let unmounted = mounting::unmount(&shared.dir.join(name).join("_data"));
            unmounted.map_err(|source| VolumeError::Mount {
                name: name.to_owned(),
                source,
            })
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let shared = std::sync::Arc::clone(&self.shared);
        let result = blocking(move || work(&shared)).await;
        result.map_or(Err(VolumeError::Stopped), |result| {
            result.map_err(VolumeError::Replace)
        })
    }
}

impl DataPlace {
    /// Returns the disk usage of a directory, without counting the files that cannot be read.
    pub async fn measure(dir: PathBuf) -> u64 {
        blocking(move || super::usage::bytes_on_disk(&dir))
            .await
            .unwrap_or_default()
    }
}

impl Shared {
    fn path_of(&self, place: &DataPlace) -> Result<PathBuf, VolumeError> {
        match place {
            DataPlace::Volume(name) => check_name(name).map(|()| self.dir.join(name)),
            DataPlace::Folder(path) => Ok(path.clone()),
        }
    }

    /// Completes the installations that a crash has interrupted, and discards the copies of local operations.
    pub(super) fn resume_installs(&self) {
        for name in folder::contents(&self.dir).unwrap_or_default() {
            let result = match name.to_string_lossy().strip_prefix(STAGING_PREFIX) {
                Some(operation) if operation.starts_with(LOCAL_PREFIX) => self.discard(&self.dir.join(&name)),
                Some(_) => self.resume(&self.dir.join(&name)),
                None => Ok(()),
            };
            if let Err(error) = result {
                tracing::warn!(error = %error_chain(&error), "cannot complete an interrupted restore or import");
            }
        }
    }

    fn is_protected(&self, place: &DataPlace) -> bool {
        matches!(place, DataPlace::Folder(dir) if self.dir.starts_with(dir) || folder::is_protected(dir))
    }

    fn operation_dir(&self, operation: &str) -> Result<PathBuf, VolumeError> {
        check_name(operation).map(|()| self.dir.join(format!("{STAGING_PREFIX}{operation}")))
    }

    fn plan(&self, home: &Path, index: usize, destination: Destination) -> Result<StagedCopy, VolumeError> {
        let path = self.path_of(&destination.place)?;
        let reject =
            |path, problem| VolumeError::Replace(DiskError::new("replace", path, io::Error::other(problem)));
        let is_inside = |part: &&PathBuf| {
            part.file_name().is_some()
                && !part.starts_with(RESERVED_DIR)
                && part.components().all(|it| matches!(it, Component::Normal(_)))
        };
        match &destination.part {
            Some(part) if !is_inside(&part) => return Err(reject(part, "expected a path inside the volume")),
            None if self.dir.starts_with(&path) => {
                return Err(reject(&path, "it contains the node's volumes"));
            }
            _ => {}
        }
        let is_mount_point =
            matches!(destination.place, DataPlace::Folder(_)) && folder::is_mount_point(&path);
        let dir = Path::new(home.file_name().unwrap_or_default()).join(index.to_string());
        let (base, dir) = match path.parent() {
            Some(parent) if !is_mount_point => (parent.to_owned(), dir),
            _ => (path.clone(), Path::new(RESERVED_DIR).join(dir)),
        };
        let mut bound_volume = None;
        if !destination.spec.options.is_empty() {
            check_name(&destination.name)?;
            bound_volume = Some((
                home.join(format!("{index}-volume")),
                self.dir.join(&destination.name),
            ));
        }
        Ok(StagedCopy {
            destination,
            path,
            is_mount_point,
            base,
            dir,
            bound_volume,
        })
    }

    fn stage(&self, home: &Path, copies: &[StagedCopy]) -> Result<Staging, DiskError> {
        self.discard(home)?;
        copies.iter().try_for_each(StagedCopy::check_mounts)?;
        recreate(home)?;
        sync_directory(&self.dir)?;
        write_json(&home.join(PLAN_FILE), &copies)?;
        let mut staging = Staging::default();
        for copy in copies {
            // The parents of a folder may be missing on a new machine. They get the usual permissions.
            std::fs::create_dir_all(&copy.base).on("create", &copy.base)?;
            let pinned = PinnedDir::open(&copy.base, &copy.dir, true)?;
            // Running containers can reach the inside of a mount point.
            let dir = if copy.is_mount_point {
                pinned.path.clone()
            } else {
                copy.base.join(&copy.dir)
            };
            let record = VolumeRecord::now(copy.destination.spec.clone());
            if let Some((staged, _)) = &copy.bound_volume {
                std::fs::create_dir_all(staged.join(DATA)).on("create", staged)?;
                record.write(staged)?;
            } else if matches!(copy.destination.place, DataPlace::Volume(_)) {
                record.write(&dir)?;
            }
            staging.paths.push(dir.join(DATA));
            staging.pinned.push(pinned);
        }
        sync_directory(home).map(|()| staging)
    }

    fn install(&self, home: &Path, suffix: &str) -> Result<Vec<String>, DiskError> {
        let _guard = self.lock();
        let copies = read_plan(home)?;
        let marker = home.join(INSTALLING_FILE);
        let is_resumed = exists(&marker)?;
        if !is_resumed {
            copies.iter().try_for_each(StagedCopy::check_mounts)?;
            write_json(&marker, &suffix)?;
        }
        let mut swap = Swap::new(suffix);
        let result = match copies.iter().try_for_each(|copy| swap.install(copy)) {
            Ok(()) => {
                self.announce(&copies, &swap);
                Ok(swap.finish()?)
            }
            Err(error) => swap.undo().map(|()| Err(error))?,
        };
        self.changed.send_replace(());
        // If a resumed installation fails, the renames from before the crash are still in effect.
        if result.is_ok() || !is_resumed {
            remove_tree(&marker)?;
            sync_directory(home)?;
        }
        result
    }

    /// Reports the volumes that a swap has removed and created.
    fn announce(&self, copies: &[StagedCopy], swap: &Swap) {
        let names = copies.iter().map(|copy| &copy.destination.name);
        for name in names.filter(|name| check_name(name).is_ok()) {
            let dir = self.dir.join(name);
            if swap.renamed.iter().any(|(from, _)| *from == dir) {
                self.observer.notify(VolumeChange::Removed, name);
            }
            if swap.renamed.iter().any(|(_, to)| *to == dir) {
                self.observer.notify(VolumeChange::Created, name);
            }
        }
    }

    fn resume(&self, home: &Path) -> Result<(), DiskError> {
        let marker = home.join(INSTALLING_FILE);
        if exists(&marker)? {
            self.install(home, &read_json::<String>(&marker)?)?;
        }
        Ok(())
    }

    fn discard(&self, home: &Path) -> Result<(), DiskError> {
        // During an installation, the staging directories hold replaced files too.
        self.resume(home)?;
        if exists(&home.join(PLAN_FILE))? {
            let copies = read_plan(home)?;
            let mut elsewhere = copies.iter().filter(|copy| copy.base != self.dir);
            elsewhere.try_for_each(|copy| copy.discard(home))?;
        }
        remove_tree(home)
    }
}

impl StagedCopy {
    /// Returns the directory whose files the copy replaces.
    fn data(&self) -> PathBuf {
        match self.destination.place {
            DataPlace::Volume(_) => self.path.join(DATA),
            DataPlace::Folder(_) => self.path.clone(),
        }
    }

    /// Returns the name by which a user finds the replaced data at `aside`.
    fn name_of(&self, aside: &Path) -> String {
        let dir = match self.destination.place {
            DataPlace::Volume(_) => PathBuf::new(),
            DataPlace::Folder(_) if self.is_mount_point => self.base.join(RESERVED_DIR),
            DataPlace::Folder(_) => self.base.clone(),
        };
        dir.join(aside.file_name().unwrap_or_default())
            .display()
            .to_string()
    }

    fn check_mounts(&self) -> Result<(), DiskError> {
        folder::check_one_file_system(&self.data(), self.destination.part.as_deref())
    }

    fn seal(&self) -> Result<(), DiskError> {
        let dir = self.base.join(&self.dir);
        let mut staged = PathBuf::from(DATA);
        if let Some(part) = &self.destination.part {
            staged.push(part);
            let data = self.data();
            let mut parents = part.ancestors().skip(1).map(|parent| data.join(parent));
            if let Some(parent) = parents.find(|it| it.symlink_metadata().is_ok_and(|it| !it.is_dir())) {
                let problem = format!(
                    "{} is not a directory; restore that path instead",
                    parent.display()
                );
                return Err(io::Error::other(problem)).on("restore", part);
            }
        }
        let staged = dir.join(staged);
        staged.symlink_metadata().on("find", &staged)?;
        sync_directory(&PinnedDir::open(&self.base, &self.dir, false)?.path)
    }

    fn discard(&self, home: &Path) -> Result<(), DiskError> {
        let name = home.file_name().unwrap_or_default();
        let reserved = self.base.join(RESERVED_DIR);
        if !self.is_mount_point && self.base.is_dir() {
            remove_tree(&self.base.join(name))?;
        } else if reserved.symlink_metadata().is_ok_and(|it| it.is_dir()) {
            remove_tree(
                &PinnedDir::open(&self.base, Path::new(RESERVED_DIR), false)?
                    .path
                    .join(name),
            )?;
            // The directory stays if it has replaced files.
            drop(std::fs::remove_dir(reserved));
        }
        Ok(())
    }
}

/// Creates an empty directory that only root may enter.
fn recreate(dir: &Path) -> Result<(), DiskError> {
    use std::os::unix::fs::DirBuilderExt as _;
    remove_tree(dir)?;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .on("create", dir)
}

fn read_plan(home: &Path) -> Result<Vec<StagedCopy>, DiskError> {
    read_json(&home.join(PLAN_FILE))
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T, DiskError> {
    serde_json::from_slice(&std::fs::read(path).on("read", path)?).on("read", path)
}

/// Writes a file atomically and durably.
fn write_json(path: &Path, value: &impl Serialize) -> Result<(), DiskError> {
    let write = || {
        let new = path.with_extension("new");
        let mut file = std::fs::File::create(&new)?;
        file.write_all(&serde_json::to_vec(value)?)?;
        file.sync_all()?;
        std::fs::rename(new, path)
    };
    write().on("write", path)?;
    path.parent().map_or(Ok(()), sync_directory)
}
