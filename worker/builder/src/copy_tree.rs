//! Copies one source into an image, keeping file types, hard links and metadata.
//!
//! The target directory keeps its own owner and mode. Directories within it get those of the source, even if
//! they exist. A directory that the filter does not include is created only if something within it is.

use crate::{
    attributes::{Entry, Overrides, copy_time},
    selection::Filter,
    tree::{self, as_os_str, file_error, list_names, open_directory, open_entry},
};
use rustix::{
    fd::OwnedFd,
    fs::{AtFlags, FileType, Mode, OFlags, Stat},
    io::Errno,
};
use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::File,
    path::{Path, PathBuf},
};

/// The state of copying one source.
pub(crate) struct TreeCopy<'a> {
    /// The root of the image.
    root: &'a OwnedFd,
    filter: &'a Filter,
    overrides: Overrides<'a>,
    /// The path of the first copy of each file that has several names, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
}

/// A directory that is being copied.
struct Level {
    from: OwnedFd,
    /// Its path within the copied directory.
    inside: PathBuf,
    /// Its path in the image.
    path: PathBuf,
    /// Its counterpart in the image, once that is needed.
    to: Option<(OwnedFd, Origin)>,
}

/// How a directory of the image came to be the counterpart of a copied one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Created,
    Existing,
    /// The image has a symlink to a directory in its place.
    Linked,
}

impl<'a> TreeCopy<'a> {
    pub(crate) fn new(root: &'a OwnedFd, filter: &'a Filter, overrides: Overrides<'a>) -> Self {
        Self {
            root,
            filter,
            overrides,
            links: HashMap::new(),
        }
    }

    /// Copies the contents of `from` into the directory `to`, which is at `path` in the image.
    pub(crate) fn copy_contents(
        &mut self,
        from: OwnedFd,
        (to, path): (OwnedFd, PathBuf),
    ) -> Result<(), String> {
        let stat = rustix::fs::fstat(&from).map_err(file_error("copy to", &path))?;
        let mut levels = vec![Level {
            from,
            inside: PathBuf::new(),
            path: path.clone(),
            to: Some((to, Origin::Existing)),
        }];
        self.copy_level(&mut levels)?;
        let (parent, name) = tree::open_parent(self.root, &path)?;
        copy_time(&stat, (&parent, name)).map_err(file_error("set the time of", &path))
    }

    /// Copies anything but a directory to `path`, whose parent is `directory`. An existing file is replaced.
    pub(crate) fn copy_file(
        &mut self,
        from: Entry<'_>,
        stat: &Stat,
        (directory, path): (&OwnedFd, &Path),
    ) -> Result<(), String> {
        let name = path.file_name().unwrap_or_default();
        let created = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => {
                if let Some(first) = self.first_copy(stat, path) {
                    remove_existing(directory, path)?;
                    let (parent, first) = tree::open_parent(self.root, &first)?;
                    let linked = rustix::fs::linkat(parent, first, directory, name, AtFlags::empty());
                    return linked.map_err(file_error("make", path));
                }
                let read =
                    open_entry(from.0, from.1, OFlags::empty()).map_err(file_error("copy to", path))?;
                // `io::copy` copies in the kernel where possible.
                let copied = std::io::copy(&mut File::from(read), &mut create_file(directory, path)?);
                copied.map_err(|error| format!("cannot copy to /{}: {error}", path.display()))?;
                Ok(())
            }
            FileType::Symlink => {
                remove_existing(directory, path)?;
                rustix::fs::readlinkat(from.0, from.1, Vec::new())
                    .and_then(|target| rustix::fs::symlinkat(&target, directory, name))
            }
            special => {
                remove_existing(directory, path)?;
                rustix::fs::mknodat(directory, name, special, Mode::empty(), stat.st_rdev)
            }
        };
        created
            .and_then(|()| self.overrides.copy_metadata(from, stat, (directory, name)))
            .map_err(file_error("make", path))
    }

    /// Returns the earlier copy of a hard-linked file, or records `path` as its first one.
    fn first_copy(&mut self, stat: &Stat, path: &Path) -> Option<PathBuf> {
        if stat.st_nlink < 2 {
            return None;
        }
        let first = self.links.entry((stat.st_dev, stat.st_ino));
        Some(first.or_insert_with(|| path.to_owned()).clone()).filter(|first| first != path)
    }

    /// Copies the entries of the last of `levels`.
    fn copy_level(&mut self, levels: &mut Vec<Level>) -> Result<(), String> {
        let depth = levels.len() - 1;
        tree::check_depth(&levels[depth].inside)?;
        let names = list_names(&levels[depth].from).map_err(file_error("copy to", &levels[depth].path))?;
        for name in names.iter().map(as_os_str) {
            let level = &levels[depth];
            let inside = level.inside.join(name);
            let path = level.path.join(name);
            let (kind, stat) = tree::stat_entry(&level.from, name).map_err(file_error("copy to", &path))?;
            let is_included = self.filter.includes(&inside);
            if kind == FileType::Directory && (is_included || self.filter.may_include_within(&inside)) {
                let from =
                    open_entry(&level.from, name, OFlags::DIRECTORY).map_err(file_error("copy to", &path))?;
                levels.push(Level {
                    from,
                    inside,
                    path,
                    to: None,
                });
                if is_included {
                    self.make_levels(levels)?;
                }
                self.copy_level(levels)?;
                if let Some(level) = levels.pop() {
                    let finished = self.finish_level(&level, &stat, is_included);
                    finished.map_err(file_error("set the owner, mode and time of", &level.path))?;
                }
            } else if is_included {
                self.make_levels(levels)?;
                if let Some((to, _)) = &levels[depth].to {
                    self.copy_file((&levels[depth].from, name), &stat, (to, &path))?;
                }
            }
        }
        Ok(())
    }

    /// Creates or opens the counterparts that `levels` do not have yet.
    fn make_levels(&self, levels: &mut [Level]) -> Result<(), String> {
        for depth in 1..levels.len() {
            if let (Some((parent, _)), None) = (&levels[depth - 1].to, &levels[depth].to) {
                let counterpart = self.make_directory(parent, &levels[depth].path)?;
                levels[depth].to = Some(counterpart);
            }
        }
        Ok(())
    }

    fn make_directory(&self, parent: &OwnedFd, path: &Path) -> Result<(OwnedFd, Origin), String> {
        let name = path.file_name().unwrap_or_default();
        let origin = match rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o700)) {
            Ok(()) => Origin::Created,
            Err(Errno::EXIST) => Origin::Existing,
            Err(errno) => return Err(file_error("make", path)(errno)),
        };
        let opened = open_entry(parent, name, OFlags::DIRECTORY).map(|opened| (opened, origin));
        // Follow a symlink from the image's root, as a process in the container would.
        let opened =
            opened.or_else(|_| open_directory(self.root, path).map(|opened| (opened, Origin::Linked)));
        opened.map_err(file_error("copy a directory to", path))
    }

    /// Sets the metadata of a directory after its contents have been copied.
    fn finish_level(&self, level: &Level, stat: &Stat, is_included: bool) -> Result<(), Errno> {
        let itself = OsStr::new(".");
        match &level.to {
            None | Some((_, Origin::Linked)) => Ok(()),
            // As in BuildKit, an existing directory that only leads to included files keeps its owner.
            Some((to, Origin::Existing)) if !is_included => {
                rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode & 0o7777))
            }
            Some((to, _)) => self
                .overrides
                .copy_metadata((&level.from, itself), stat, (to, itself)),
        }
    }
}

/// Creates an empty file at `path`, whose parent is `directory`. An existing file is replaced.
pub(crate) fn create_file(directory: &OwnedFd, path: &Path) -> Result<File, String> {
    remove_existing(directory, path)?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let name = path.file_name().unwrap_or_default();
    let created = rustix::fs::openat(directory, name, flags, Mode::from_raw_mode(0o600));
    created.map(File::from).map_err(file_error("make", path))
}

fn remove_existing(directory: &OwnedFd, path: &Path) -> Result<(), String> {
    match rustix::fs::unlinkat(directory, path.file_name().unwrap_or_default(), AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => Err(format!(
            "/{} is a directory in the image, and a file cannot take its place",
            path.display()
        )),
        Err(errno) => Err(file_error("replace", path)(errno)),
    }
}
