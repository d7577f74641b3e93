//! Links present files into a staged copy, so that they stay in place when it is installed.
//!
//! The present data is not changed, so an installation can still be undone. Both trees are a tenant's, so no link is followed.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Mode};
use rustix::io::Errno;
use shoal_images::content::disk::DiskResult as _;
use shoal_images::content::tree::{list_names, open_directory};

use super::folder::{PinnedDir, RESERVED_DIR, exists};
use super::swap::DATA;
use super::{DataPlace, INSTALLING_FILE, read_plan};
use crate::volumes::copy::{MAX_DEPTH, copy_metadata, sync};
use crate::volumes::{VolumeError, Volumes};

struct Carrier<'a, F> {
    /// The only path that the copy replaces.
    part: &'a Path,
    is_kept: F,
}

/// A directory of the staged copy, which is created when it gets its first entry.
struct Target<'a> {
    parent: Option<(&'a Target<'a>, &'a CStr)>,
    opened: std::cell::OnceCell<Option<OwnedFd>>,
    is_created: std::cell::Cell<bool>,
}

impl Volumes {
    /// Gives the operation's copy with this index the present files for which `is_kept` holds, unless it has its own. The function
    /// gets a path relative to the data, and whether that is a directory. No container may be using the data.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn carry_over(
        &self,
        operation: &str,
        index: usize,
        is_kept: impl Fn(&Path, bool) -> bool + Send + 'static,
    ) -> Result<(), VolumeError> {
        let home = self.shared.operation_dir(operation)?;
        self.run(move |_| {
            let copies = read_plan(&home)?;
            let Some(copy) = copies.get(index) else {
                return Ok(());
            };
            let present = match copy.destination.place {
                DataPlace::Volume(_) => copy.path.join(DATA),
                DataPlace::Folder(_) => copy.path.clone(),
            };
            // An installation that has begun has carried the files over.
            if exists(&home.join(INSTALLING_FILE))?
                || !exists(&present)?
                || !exists(&copy.base.join(&copy.dir).join(DATA))?
            {
                return Ok(());
            }
            let pinned = PinnedDir::open(&copy.base, &copy.dir, false)?;
            let staged = pinned.path.join(DATA);
            let carrier = Carrier {
                part: copy.destination.part.as_deref().unwrap_or(Path::new("")),
                is_kept,
            };
            let target = Target {
                parent: None,
                opened: Some(open_directory(CWD, &staged).on("open", &staged)?).into(),
                is_created: false.into(),
            };
            let from = open_directory(CWD, present.join(".")).on("open", &present)?;
            carrier
                .walk(&from, &target, Path::new(""), false)
                .on("keep the excluded files of", &present)?;
            sync(&staged)
        })
        .await
    }
}

impl<F: Fn(&Path, bool) -> bool> Carrier<'_, F> {
    fn walk(&self, from: &OwnedFd, target: &Target<'_>, path: &Path, is_all_kept: bool) -> io::Result<()> {
        if path.components().count() > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "it has more than {MAX_DEPTH} levels of directories"
            )));
        }
        for name in list_names(from)? {
            let path = path.join(OsStr::from_bytes(name.to_bytes()));
            if path == Path::new(RESERVED_DIR)
                || !(path.starts_with(self.part) || self.part.starts_with(&path))
            {
                continue;
            }
            let stat = rustix::fs::statat(from, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
            let is_kept = is_all_kept || (self.is_kept)(&path, is_directory);
            if is_directory {
                let source = open_directory(from, &name)?;
                let inner = Target {
                    parent: Some((target, &name)),
                    opened: std::cell::OnceCell::new(),
                    is_created: false.into(),
                };
                if is_kept {
                    inner.open()?;
                }
                self.walk(&source, &inner, &path, is_kept)?;
                if inner.is_created.get()
                    && let Some(created) = inner.open()?
                {
                    copy_metadata(&source, created, &stat)?;
                }
            } else if is_kept && let Some(to) = target.open()? {
                match rustix::fs::linkat(from, &name, to, &name, AtFlags::empty()) {
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

impl Target<'_> {
    /// Returns the directory, or `None` if the copy has something else in its place.
    fn open(&self) -> io::Result<Option<&OwnedFd>> {
        if let (None, Some((parent, name))) = (self.opened.get(), self.parent) {
            let opened = parent
                .open()?
                .map(|parent| self.create_in(parent, name))
                .transpose()?;
            drop(self.opened.set(opened.flatten()));
        }
        Ok(self.opened.get().and_then(Option::as_ref))
    }

    fn create_in(&self, parent: &OwnedFd, name: &CStr) -> io::Result<Option<OwnedFd>> {
        match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
            Ok(()) => self.is_created.set(true),
            Err(Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        match open_directory(parent, name) {
            Err(Errno::NOTDIR | Errno::LOOP) => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }
}
