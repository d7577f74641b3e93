//! Replaces volumes and directories with staged copies, and sets outdated ones aside. Nothing is overwritten:
//! replaced data is renamed.
//!
//! A copy is staged as `.incoming-OPERATION/N/_data` on the file system of its destination. Installing renames
//! it, so after a crash the staged copies that remain are exactly those that are not installed yet.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::remove_tree;
use shoal_images::image::blocking;

use super::record::VolumeRecord;
use super::{
    MAX_NAME_BYTES, Shared, TEMP_PREFIX, VolumeChange, VolumeError, VolumeSpec, Volumes, check_name, mounting,
};

const STAGING_PREFIX: &str = ".incoming-";

/// Empty marker file next to `_data`. The volume expires [`EXPIRY`] after the file's modification time.
const EXPIRY_MARKER: &str = "expiring";
const EXPIRY: Duration = Duration::from_secs(24 * 3600);

/// The number of names that are tried for data that is set aside.
const MAX_NAME_ATTEMPTS: u32 = 100;

/// The location of some data on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataPlace {
    /// A plain volume.
    Volume(String),
    /// A directory outside the volumes directory.
    Folder(PathBuf),
}

/// One place among those of an operation.
#[derive(Debug, Clone)]
struct StagedCopy {
    place: DataPlace,
    /// The directory with `_data`.
    dir: PathBuf,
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

    /// Prepares the staging of a copy for each place. Returns the paths at which to create the copies.
    ///
    /// # Errors
    /// Fails on an invalid name or a disk error.
    pub async fn stage(&self, operation: &str, places: &[DataPlace]) -> Result<Vec<PathBuf>, VolumeError> {
        let copies = self.shared.staged_copies(operation, places)?;
        self.run(move |_| copies.iter().try_for_each(|copy| recreate(&copy.dir)))
            .await?;
        self.staged_paths(operation, places)
    }

    /// Returns the paths of an operation's copies.
    ///
    /// # Errors
    /// Fails on an invalid name.
    pub fn staged_paths(&self, operation: &str, places: &[DataPlace]) -> Result<Vec<PathBuf>, VolumeError> {
        let copies = self.shared.staged_copies(operation, places)?;
        Ok(copies.iter().map(|copy| copy.dir.join("_data")).collect())
    }

    /// Records the settings of a complete copy, given its path from [`Self::stage`].
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn seal(&self, copy: PathBuf, spec: VolumeSpec) -> Result<(), VolumeError> {
        self.run(move |_| {
            let mut parents = copy.ancestors().skip(1).take(3);
            VolumeRecord::new(jiff::Timestamp::now().to_string(), spec)
                .write(parents.next().unwrap_or(&copy))?;
            parents.try_for_each(sync_directory)
        })
        .await
    }

    /// Puts the staged copies in place, and appends `suffix` to the names of the data that they replace.
    ///
    /// # Errors
    /// Fails on a disk error, after undoing the changes of this call.
    pub async fn install(
        &self,
        operation: &str,
        places: &[DataPlace],
        suffix: String,
    ) -> Result<(), VolumeError> {
        let copies = self.shared.staged_copies(operation, places)?;
        self.run(move |shared| {
            let _guard = shared.lock();
            let mut renamed = Vec::new();
            let result = copies
                .iter()
                .try_for_each(|copy| shared.install(copy, &suffix, &mut renamed));
            if result.is_err() {
                renamed.iter().rev().try_for_each(|(from, to)| rename(to, from))?;
            }
            shared.changed.send_replace(());
            result
        })
        .await
    }

    /// Removes the staged copies of an operation that remain.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn discard(&self, operation: &str, places: &[DataPlace]) -> Result<(), VolumeError> {
        let copies = self.shared.staged_copies(operation, places)?;
        self.run(move |_| {
            copies
                .iter()
                .filter_map(|copy| copy.dir.parent())
                .try_for_each(remove_tree)
        })
        .await
    }

    /// Appends `suffix` to the name of the data, if it exists. If `expires`, a volume is deleted a day later.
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
            let _guard = shared.lock();
            let aside = shared.rename_aside(&place, &path, &suffix)?;
            shared.changed.send_replace(());
            match aside.filter(|_| expires).map(|dir| dir.join(EXPIRY_MARKER)) {
                Some(marker) => std::fs::write(&marker, "").on("create", &marker),
                None => Ok(()),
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

    fn staged_copies(&self, operation: &str, places: &[DataPlace]) -> Result<Vec<StagedCopy>, VolumeError> {
        check_name(operation)?;
        let staged = places.iter().enumerate().map(|(index, place)| {
            let staging = self
                .path_of(place)?
                .with_file_name(format!("{STAGING_PREFIX}{operation}"));
            Ok(StagedCopy {
                place: place.clone(),
                dir: staging.join(index.to_string()),
            })
        });
        staged.collect()
    }

    /// Installs one copy, unless an earlier call has. Appends each rename to `renamed`.
    fn install(
        &self,
        copy: &StagedCopy,
        suffix: &str,
        renamed: &mut Vec<(PathBuf, PathBuf)>,
    ) -> Result<(), DiskError> {
        let (staged, path) = match &copy.place {
            DataPlace::Volume(name) => (copy.dir.clone(), self.dir.join(name)),
            DataPlace::Folder(path) => (copy.dir.join("_data"), path.clone()),
        };
        if !staged.try_exists().on("find", &staged)? {
            let staging = copy.dir.parent().unwrap_or(&copy.dir);
            return staging.metadata().map(drop).on("find", staging);
        }
        if let Some(aside) = self.rename_aside(&copy.place, &path, suffix)? {
            renamed.push((path.clone(), aside));
        }
        rename(&staged, &path)?;
        renamed.push((staged, path));
        if let DataPlace::Volume(name) = &copy.place {
            self.observer.notify(VolumeChange::Created, name);
        }
        Ok(())
    }

    /// Renames the data at `path` to an unused name with the suffix. Returns `None` if there is no data.
    fn rename_aside(
        &self,
        place: &DataPlace,
        path: &Path,
        suffix: &str,
    ) -> Result<Option<PathBuf>, DiskError> {
        if path
            .symlink_metadata()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        {
            return Ok(None);
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let named = |attempt: u32| {
            let suffix = if attempt == 1 {
                suffix.to_owned()
            } else {
                format!("{suffix}-{attempt}")
            };
            let kept = name.floor_char_boundary(MAX_NAME_BYTES.saturating_sub(suffix.len()));
            path.with_file_name(format!("{}{suffix}", &name[..kept]))
        };
        let mut names = (1..=MAX_NAME_ATTEMPTS).map(named);
        let aside = names
            .find(|name| name.symlink_metadata().is_err())
            .unwrap_or_else(|| named(1));
        rename(path, &aside)?;
        if let DataPlace::Volume(name) = place {
            self.observer.notify(VolumeChange::Removed, name);
        }
        Ok(Some(aside))
    }
}

/// Creates an empty directory that only root may enter.
fn recreate(dir: &Path) -> Result<(), DiskError> {
    use std::os::unix::fs::DirBuilderExt as _;
    remove_tree(dir)?;
    // The parents of a folder may be missing on a new machine. They get the usual permissions.
    let parent = dir.parent().unwrap_or(dir);
    std::fs::create_dir_all(parent).on("create", parent)?;
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(dir)
        .on("create", dir)
}

/// Renames durably, and fails if `to` exists.
fn rename(from: &Path, to: &Path) -> Result<(), DiskError> {
    let renamed = renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE);
    renamed.map_err(std::io::Error::from).on("rename", from)?;
    [from, to]
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(sync_directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns volumes with `db` and a folder, each with the file `old`, and staged copies with the file `new`.
    async fn staged(root: &Path) -> (Volumes, [DataPlace; 2]) {
        let volumes = Volumes::open(&root.join("volumes")).await.unwrap();
        let db = volumes
            .ensure("db", VolumeSpec::default())
            .await
            .unwrap()
            .mountpoint;
        std::fs::create_dir(root.join("data")).unwrap();
        for dir in [db, root.join("data")] {
            std::fs::write(dir.join("old"), "").unwrap();
        }
        let places = [
            DataPlace::Volume("db".to_owned()),
            DataPlace::Folder(root.join("data")),
        ];
        for copy in volumes.stage("op", &places).await.unwrap() {
            std::fs::create_dir(&copy).unwrap();
            std::fs::write(copy.join("new"), "").unwrap();
            volumes.seal(copy, VolumeSpec::default()).await.unwrap();
        }
        (volumes, places)
    }

    async fn names(volumes: &Volumes) -> Vec<String> {
        volumes
            .list()
            .await
            .unwrap()
            .into_iter()
            .map(|volume| volume.name)
            .collect()
    }

    #[tokio::test]
    async fn install_keeps_old_data_and_can_be_repeated() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, places) = staged(root.path()).await;
        assert_eq!(names(&volumes).await, ["db"]);
        for _ in 0..2 {
            volumes
                .install("op", &places, ".before".to_owned())
                .await
                .unwrap();
        }
        assert_eq!(names(&volumes).await, ["db", "db.before"]);
        for file in [
            "volumes/db/_data/new",
            "volumes/db.before/_data/old",
            "data/new",
            "data.before/old",
        ] {
            assert!(root.path().join(file).exists(), "{file}");
        }
        volumes.discard("op", &places).await.unwrap();
        assert!(!root.path().join(".incoming-op").exists());
        assert!(
            volumes
                .install("op", &places, ".before".to_owned())
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn failed_install_changes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, places) = staged(root.path()).await;
        remove_tree(&root.path().join(".incoming-op")).unwrap();
        assert!(
            volumes
                .install("op", &places, ".before".to_owned())
                .await
                .is_err()
        );
        assert_eq!(names(&volumes).await, ["db"]);
        assert!(root.path().join("volumes/db/_data/old").exists());
    }

    #[tokio::test]
    async fn only_marked_copies_expire() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).await.unwrap();
        for expires in [false, true] {
            volumes.ensure("db", VolumeSpec::default()).await.unwrap();
            volumes
                .set_aside(DataPlace::Volume("db".to_owned()), ".old".to_owned(), expires)
                .await
                .unwrap();
        }
        assert_eq!(names(&volumes).await, ["db.old", "db.old-2"]);
        assert!(volumes.expired(SystemTime::now()).await.unwrap().is_empty());
        assert_eq!(
            volumes.expired(SystemTime::now() + EXPIRY).await.unwrap(),
            ["db.old-2"]
        );
    }
}
