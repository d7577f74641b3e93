//! Moves the directories of volumes into the trash and out of it. Each move is one rename.
//!
//! The trash is `<volumes_dir>/.trash/<id>`, which no listing of volumes includes. The caller decides what goes there and for how
//! long, and keeps its notes in the volume's directory, so that they move with it.

use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::remove_tree;

use super::{Shared, TEMP_PREFIX, VolumeChange, VolumeError, Volumes, check_name};

const TRASH_DIR: &str = ".trash";

impl Volumes {
    /// Returns the directory with a volume's record and its `_data`.
    pub fn directory(&self, name: &str) -> PathBuf {
        self.shared.dir.join(name)
    }

    /// Returns the directory that has one such directory for each deleted volume, named by its ID. It may not exist.
    pub fn trash_directory(&self) -> PathBuf {
        self.shared.dir.join(TRASH_DIR)
    }

    /// Removes a volume like [`Self::remove`], but keeps its directory in the trash.
    ///
    /// # Errors
    /// Fails if the volume is kept or missing, or on a disk error. The volume then stays.
    pub async fn move_to_trash(&self, name: &str, id: &str) -> Result<(), VolumeError> {
        check_name(id)?;
        let trash = self.trash_directory();
        let target = trash.join(id);
        self.run_blocking(name, move |shared, name| {
            let _guard = shared.lock();
            let path = shared.prepare_removal(name, Vec::new())?;
            create_private(&trash).map_err(disk(name))?;
            rename(&path, &target).map_err(disk(name))?;
            shared.announce_change(VolumeChange::Removed, name);
            Ok(())
        })
        .await
    }

    /// Makes a directory in the trash the volume `name`.
    ///
    /// # Errors
    /// Fails if the trash has no such directory, if the volume exists, or on a disk error.
    pub async fn take_from_trash(&self, id: &str, name: &str) -> Result<(), VolumeError> {
        check_name(id)?;
        let source = self.trash_directory().join(id);
        self.run_blocking(name, move |shared, name| {
            let _guard = shared.lock();
            rename(&source, &shared.dir.join(name)).map_err(disk(name))?;
            shared.announce_change(VolumeChange::Created, name);
            Ok(())
        })
        .await
    }

    /// Deletes a directory in the trash for good. If `evicted` has the volume's name, that is reported as a change.
    ///
    /// # Errors
    /// Fails on a disk error. The next daemon then deletes the rest.
    pub async fn purge(&self, id: &str, evicted: Option<String>) -> Result<(), VolumeError> {
        let source = self.trash_directory();
        self.run_blocking(id, move |shared, id| {
            // A partly deleted volume must never come back.
            let doomed = shared.dir.join(format!("{TEMP_PREFIX}{TRASH_DIR}-{id}"));
            match std::fs::rename(source.join(id), &doomed) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
                result => result.on("remove", &source.join(id)).map_err(disk(id))?,
            }
            if let Some(name) = evicted {
                shared.observer.notify(VolumeChange::Evicted, &name);
            }
            sync_directory(&source)
                .and_then(|()| remove_tree(&doomed))
                .map_err(disk(id))
        })
        .await
    }

    /// Gives a local volume another name. Containers that have mounted it keep their files.
    pub(crate) async fn rename(&self, name: &str, new: &str) -> Result<(), VolumeError> {
        check_name(new)?;
        let new = new.to_owned();
        self.run_blocking(name, move |shared, name| {
            let _guard = shared.lock();
            rename(&shared.dir.join(name), &shared.dir.join(&new)).map_err(disk(name))?;
            shared.changed.send_replace(());
            Ok(())
        })
        .await
    }
}

impl Shared {
    fn announce_change(&self, change: VolumeChange, name: &str) {
        self.changed.send_replace(());
        self.observer.notify(change, name);
    }
}

fn disk(name: &str) -> impl Fn(DiskError) -> VolumeError {
    |source| VolumeError::Disk {
        name: name.to_owned(),
        source,
    }
}

fn create_private(dir: &Path) -> Result<(), DiskError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let mut builder = std::fs::DirBuilder::new();
    builder.recursive(true).mode(0o700).create(dir).on("create", dir)
}

/// Renames durably, and fails if `to` exists.
fn rename(from: &Path, to: &Path) -> Result<(), DiskError> {
    renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).on("rename", from)?;
    [to, from]
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(sync_directory)
}
