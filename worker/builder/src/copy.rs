//! Executes COPY and ADD: decides where each source goes, as BuildKit does.
//!
//! For a directory, its contents are copied. A file is copied into the target if that is a directory or ends
//! with a slash, and otherwise replaces the target. Symlinks in a source or target are followed; those within
//! a copied directory are copied as they are.

use crate::{
    attributes::Overrides,
    copy_tree::{TreeCopy, create_file},
    selection::{Selected, select},
    tree::{self, Owner, file_error, open_directory},
};
use rustix::{
    fd::OwnedFd,
    fs::{FileType, Gid, OFlags, Uid},
};
use shoal_dockerfile::{AddedFile, Copy};
use shoal_images::{building::is_archive, error_chain, image::Images};
use std::{
    ffi::OsStr,
    fs::File,
    io::{Seek, Write},
    path::{Path, PathBuf},
};

/// One COPY or ADD step with its source and target trees.
pub(crate) struct CopyOperation<'a> {
    pub(crate) source: &'a OwnedFd,
    pub(crate) target: &'a OwnedFd,
    pub(crate) owner: Owner,
    pub(crate) step: &'a Copy,
    pub(crate) images: &'a Images,
}

impl CopyOperation<'_> {
    /// Copies the step's paths and here-documents. Blocks.
    pub(crate) fn execute(&self) -> Result<(), String> {
        for selected in select(self.source, self.step)? {
            self.copy_source(&selected)?;
        }
        self.step.files.iter().try_for_each(|file| self.write_file(file))
    }

    fn overrides(&self) -> Overrides<'_> {
        Overrides {
            owner: self.owner,
            mode: self.step.chmod.as_ref(),
        }
    }

    fn copy_source(&self, selected: &Selected) -> Result<(), String> {
        let Selected {
            path,
            resolved,
            filter,
        } = selected;
        let (parent, name) = tree::open_parent(self.source, resolved)?;
        let (kind, stat) = tree::stat_entry(&parent, name).map_err(file_error("read", path))?;
        let open = |flags| tree::open_entry(&parent, name, flags).map_err(file_error("open", path));
        let target = tree::resolve(self.target, Path::new(&self.step.target))?;
        let mut copy = TreeCopy::new(self.target, filter, self.overrides());
        if kind == FileType::Directory {
            let is_new = open_directory(self.target, &target).is_err();
            let to = tree::make_directories(self.target, &target, self.owner)?;
            if is_new && self.step.chmod.is_some() {
                let mode = self.overrides().mode(stat.st_mode, true);
                rustix::fs::fchmod(&to, mode).map_err(file_error("set the mode of", &target))?;
            }
            return copy.copy_contents(open(OFlags::DIRECTORY)?, (to, target));
        }
        if kind == FileType::RegularFile && self.step.add && self.step.options.unpack != Some(false) {
            let file = File::from(open(OFlags::empty())?);
            if is_archive(&file) {
                return self.unpack((file, path), &target);
            }
        }
        let (directory, destination) = self.destination(target, path.file_name().unwrap_or(name))?;
        copy.copy_file((&parent, name), &stat, (&directory, &destination))
    }

    /// Returns the directory, created if missing, and the path for a copy of the file `name`.
    fn destination(&self, mut target: PathBuf, name: &OsStr) -> Result<(OwnedFd, PathBuf), String> {
        if self.step.target.ends_with('/') || open_directory(self.target, &target).is_ok() {
            target.push(name);
        }
        let parent = target.parent().unwrap_or(&target);
        Ok((tree::make_directories(self.target, parent, self.owner)?, target))
    }

    fn write_file(&self, file: &AddedFile) -> Result<(), String> {
        let name = Path::new(&file.name).file_name();
        let name = name.ok_or_else(|| format!("{} is not a valid file name", file.name))?;
        let target = tree::resolve(self.target, Path::new(&self.step.target))?;
        let (directory, path) = self.destination(target, name)?;
        let mut created = create_file(&directory, &path)?;
        let written = created.write_all(file.content.as_bytes());
        written.map_err(|error| format!("cannot write {}: {error}", file.name))?;
        let (uid, gid) = self.owner.unwrap_or((Uid::ROOT, Gid::ROOT));
        rustix::fs::fchown(&created, Some(uid), Some(gid))
            .and_then(|()| rustix::fs::fchmod(&created, self.overrides().mode(0o644, false)))
            .map_err(file_error("set the owner and mode of", &path))
    }

    /// Unpacks an archive over the files of the target. `--chmod` and `--exclude` do not apply to its entries.
    fn unpack(&self, (mut file, path): (File, &Path), target: &Path) -> Result<(), String> {
        let unusable = |error: &dyn std::error::Error| {
            format!("{} cannot be unpacked: {}", path.display(), error_chain(error))
        };
        file.rewind().map_err(|error| unusable(&error))?;
        let directory = tree::make_directories(self.target, target, self.owner)?;
        let owner = self.owner.map(|(uid, gid)| (uid.as_raw(), gid.as_raw()));
        let unpacked = self
            .images
            .unpack_into(std::io::BufReader::new(file), &directory, owner);
        unpacked.map(drop).map_err(|error| unusable(&error))
    }
}
