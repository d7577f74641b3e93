//! The renames that put a staged copy in place: of a whole directory, of a mount point's entries, or of one path.
//!
//! The directories show how far a swap has come, so it can be resumed after any rename, and after any that was undone.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;
use shoal_images::content::tree::remove_tree;

use super::folder::{self, PinnedDir, RESERVED_DIR, contents, exists};
use super::{DataPlace, MAX_NAME_BYTES, StagedCopy, VolumeRecord, VolumeSpec};

/// The name of a staged copy.
pub(super) const DATA: &str = "_data";

/// The name of a staged copy once the mount point has been emptied for it.
const ENTERING: &str = "entering";

/// The directory beside a staged copy that collects the replaced files. It has the layout of a volume.
const PREVIOUS: &str = "previous";

/// The number of names that are tried for data that is set aside.
const MAX_NAME_ATTEMPTS: u32 = 100;

/// A sequence of renames that can be undone.
#[derive(Debug, Default)]
pub(super) struct Swap {
    /// Appended to the names of the replaced data.
    suffix: String,
    pub(super) renamed: Vec<(PathBuf, PathBuf)>,
    /// Keeps the paths in `renamed` valid.
    pinned: Vec<PinnedDir>,
    /// The mount points whose entries are exchanged, each with its staging directory.
    mount_points: Vec<(PathBuf, PathBuf)>,
    /// Replaced directories without any data.
    vacated: Vec<PathBuf>,
    /// The directories of the replaced volumes.
    kept_volumes: Vec<PathBuf>,
    /// The names of the volumes and folders that now have the replaced data.
    kept: Vec<String>,
}

impl Swap {
    pub(super) fn new(suffix: &str) -> Self {
        Self {
            suffix: suffix.to_owned(),
            ..Self::default()
        }
    }

    /// Does the renames for one copy that have not been done yet.
    pub(super) fn install(&mut self, copy: &StagedCopy) -> Result<(), DiskError> {
        if let Some(part) = &copy.destination.part {
            self.replace_part(copy, part)?;
        } else if copy.is_mount_point {
            self.replace_entries(copy)?;
        } else {
            self.replace_whole(copy)?;
        }
        match &copy.bound_volume {
            Some((staged, path)) if !exists(path)? => self.rename(staged, path),
            _ => Ok(()),
        }
    }

    /// Ends a swap whose renames have all succeeded. Returns the names under which replaced data is kept.
    pub(super) fn finish(self) -> Result<Vec<String>, DiskError> {
        for (path, dir) in &self.mount_points {
            let emptied = dir.join(ENTERING);
            folder::copy_attributes(&emptied, path)?;
            folder::copy_identity(&emptied, path)?;
            sync_directory(path)?;
            remove_tree(&emptied)?;
        }
        self.vacated.iter().try_for_each(|dir| remove_tree(dir))?;
        self.kept_volumes.iter().for_each(|dir| disown(dir));
        Ok(self.kept)
    }

    pub(super) fn undo(self) -> Result<(), DiskError> {
        for (from, to) in self.renamed.iter().rev() {
            rename(to, from)?;
            sync_parents(from, to)?;
        }
        let mut mount_points = self.mount_points.iter();
        mount_points.try_for_each(|(path, dir)| folder::copy_identity(&dir.join(DATA), path))
    }

    /// Renames `path` to an unused name with the suffix. Returns `None` if it does not exist.
    pub(super) fn rename_aside(&mut self, path: &Path) -> Result<Option<PathBuf>, DiskError> {
        let aside = exists(path)?.then(|| unused_name(path, &self.suffix));
        aside
            .map(|aside| self.rename(path, &aside).map(|()| aside))
            .transpose()
    }

    /// Moves the entries of a mount point into its reserved directory.
    pub(super) fn empty_mount_point(&mut self, path: &Path) -> Result<(), DiskError> {
        let aside = self.reserved_name(path)?;
        std::fs::create_dir(&aside).on("create", &aside)?;
        self.move_entries(path, &aside)?;
        folder::remove_identity(path)
    }

    fn replace_whole(&mut self, copy: &StagedCopy) -> Result<(), DiskError> {
        let dir = copy.base.join(&copy.dir);
        let data = copy.data();
        let staged = match copy.destination.place {
            DataPlace::Volume(_) => dir.clone(),
            DataPlace::Folder(_) => dir.join(DATA),
        };
        if !exists(&staged)? {
            let staging = dir.parent().unwrap_or(&dir);
            return staging.metadata().map(drop).on("find", staging);
        }
        check_replaceable(copy)?;
        let is_kept = exists(&data)? && (copy.destination.replaces || exists(&data.join(RESERVED_DIR))?);
        folder::copy_identity(&data, &dir.join(DATA))?;
        match self.rename_aside(&copy.path)? {
            Some(aside) if is_kept => {
                self.kept.push(copy.name_of(&aside));
                self.kept_volumes.extend((staged == dir).then_some(aside));
            }
            aside => self.vacated.extend(aside),
        }
        self.rename(&staged, &copy.path)
    }

    fn replace_entries(&mut self, copy: &StagedCopy) -> Result<(), DiskError> {
        let path = &copy.path;
        let dir = self.pin(&copy.base, &copy.dir, false)?;
        let is_staged = exists(&dir.join(DATA))?;
        if !is_staged && !exists(&dir.join(ENTERING))? {
            return Ok(());
        }
        self.mount_points.push((path.clone(), dir.clone()));
        if is_staged {
            check_replaceable(copy)?;
            let previous = self.pin(&dir, &Path::new(PREVIOUS).join(DATA), true)?;
            folder::copy_attributes(path, &previous.join("."))?;
            // No task may start on a mixture of both copies, even if the disk is absent when the swap is resumed.
            folder::copy_identity(path, &dir.join(DATA))?;
            folder::remove_identity(path)?;
            self.move_entries(path, &previous)?;
            self.rename(&dir.join(DATA), &dir.join(ENTERING))?;
        }
        let entering = self.pin(&dir, Path::new(ENTERING), false)?;
        if contents(&entering)?.iter().any(|name| name == "lost+found") {
            // Only an empty one is left. If it cannot be removed, the rename reports that.
            drop(std::fs::remove_dir(path.join("lost+found")));
        }
        self.move_entries(&entering, path)?;
        self.keep_previous(copy, &dir)
    }

    fn replace_part(&mut self, copy: &StagedCopy, part: &Path) -> Result<(), DiskError> {
        let data = copy.data();
        let dir = self.pin(&copy.base, &copy.dir, false)?;
        let mut path = PathBuf::new();
        for name in part {
            let parent = path.clone();
            path.push(name);
            let staged = self.pin(&dir, &Path::new(DATA).join(&parent), false)?.join(name);
            let live = self.pin(&data, &parent, false)?.join(name);
            if !exists(&staged)? {
                break;
            }
            if path == part && exists(&live)? {
                let previous = self.pin(&dir, &Path::new(PREVIOUS).join(DATA).join(&parent), true)?;
                for ancestor in parent.ancestors() {
                    let kept = self.pin(&dir, &Path::new(PREVIOUS).join(DATA).join(ancestor), false)?;
                    folder::copy_attributes(&self.pin(&data, ancestor, false)?.join("."), &kept.join("."))?;
                }
                self.rename(&live, &previous.join(name))?;
            }
            // A missing parent is restored together with the path.
            if !exists(&live)? {
                self.rename(&staged, &live)?;
                break;
            }
        }
        self.keep_previous(copy, &dir)
    }

    /// Takes the replaced files out of the staging directory `dir`, if there are any.
    fn keep_previous(&mut self, copy: &StagedCopy, dir: &Path) -> Result<(), DiskError> {
        if contents(&dir.join(PREVIOUS).join(DATA))?.is_empty() {
            return Ok(());
        }
        let aside = if copy.is_mount_point {
            self.reserved_name(&copy.path)?
        } else {
            unused_name(&copy.path, &self.suffix)
        };
        self.kept.push(copy.name_of(&aside));
        let previous = self.pin(dir, Path::new(PREVIOUS), false)?;
        if matches!(copy.destination.place, DataPlace::Folder(_)) {
            return self.rename(&previous.join(DATA), &aside);
        }
        VolumeRecord::now(VolumeSpec::default()).write(&previous)?;
        self.rename(&dir.join(PREVIOUS), &aside)
    }

    /// Returns an unused path for the replaced files of a mount point.
    fn reserved_name(&mut self, mount_point: &Path) -> Result<PathBuf, DiskError> {
        let reserved = self.pin(mount_point, Path::new(RESERVED_DIR), true)?;
        // An application that walks its data must be able to enter the directory.
        folder::copy_attributes(mount_point, &reserved.join("."))?;
        Ok(unused_name(
            &reserved.join(self.suffix.trim_start_matches('.')),
            "",
        ))
    }

    fn pin(&mut self, top: &Path, relative: &Path, creates: bool) -> Result<PathBuf, DiskError> {
        let dir = PinnedDir::open(top, relative, creates)?;
        let path = dir.path.clone();
        self.pinned.push(dir);
        Ok(path)
    }

    fn move_entries(&mut self, from: &Path, to: &Path) -> Result<(), DiskError> {
        for name in contents(from)? {
            let from = from.join(&name);
            let to = to.join(&name);
            rename(&from, &to)?;
            self.renamed.push((from, to));
        }
        [to, from].into_iter().try_for_each(sync_directory)
    }

    fn rename(&mut self, from: &Path, to: &Path) -> Result<(), DiskError> {
        rename(from, to)?;
        self.renamed.push((from.to_owned(), to.to_owned()));
        sync_parents(from, to)
    }
}

/// Removes the labels by which Compose would take a kept copy for its own volume, and delete it.
pub(super) fn disown(volume: &Path) {
    let Ok(mut record) = VolumeRecord::read(volume, "") else {
        return;
    };
    record
        .labels
        .retain(|key, _| !key.starts_with("com.docker.compose."));
    if let Err(error) = record.write(volume) {
        tracing::warn!(%error, "cannot change the labels of a replaced volume");
    }
}

/// Fails if files have appeared in a place that had to be empty.
fn check_replaceable(copy: &StagedCopy) -> Result<(), DiskError> {
    let data = copy.data();
    if copy.destination.replaces || contents(&data)?.is_empty() {
        Ok(())
    } else {
        Err(io::Error::other("files were written to it during the copy")).on("replace", &data)
    }
}

fn unused_name(path: &Path, suffix: &str) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let named = |attempt: u32| {
        let suffix = match attempt {
            1 => suffix.to_owned(),
            _ => format!("{suffix}-{attempt}"),
        };
        let kept = name.floor_char_boundary(MAX_NAME_BYTES.saturating_sub(suffix.len()));
        path.with_file_name(format!("{}{suffix}", &name[..kept]))
    };
    let mut names = (1..=MAX_NAME_ATTEMPTS).map(named);
    names
        .find(|name| name.symlink_metadata().is_err())
        .unwrap_or_else(|| named(1))
}

/// Renames, and fails if `to` exists.
fn rename(from: &Path, to: &Path) -> Result<(), DiskError> {
    renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).on("rename", from)
}

fn sync_parents(from: &Path, to: &Path) -> Result<(), DiskError> {
    [from, to]
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(sync_directory)
}
