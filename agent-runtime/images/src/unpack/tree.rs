//! Resolves paths in the tree being unpacked so that they cannot escape its root.
//!
//! Directories are opened with `openat2` and `RESOLVE_IN_ROOT`, and files are created by a single component
//! without following it. Symlinks from the archive, including absolute ones, thus resolve as they would
//! inside a container.

use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use super::entry::EntryProblem;

/// Maximum number of symlinks followed while creating directories, as in the kernel.
const MAX_LINKS: usize = 40;

/// Maximum number of `openat2` attempts, which can fail with `EAGAIN` during a concurrent rename.
const MAX_RETRIES: usize = 100;

/// An error from opening or creating a directory in the tree.
#[derive(Debug)]
pub(super) enum TreeError {
    Entry(EntryProblem),
    TooMany,
    System(Errno),
}

impl From<Errno> for TreeError {
    fn from(errno: Errno) -> Self {
        Self::System(errno)
    }
}

/// The directory tree being unpacked.
pub(super) struct Tree {
    root: Rc<OwnedFd>,
    /// The cached parent of the last entry. Archives list a directory's entries consecutively.
    last: Option<(PathBuf, Rc<OwnedFd>)>,
    /// Directories created as parents of other entries.
    pub(super) implied: Vec<PathBuf>,
    /// Remaining budget for implied directories: their number and their total path bytes.
    implied_budget: (u64, usize),
}

impl Tree {
    pub(super) fn new(root: OwnedFd, directories: u64, name_bytes: usize) -> Self {
        Self {
            root: Rc::new(root),
            last: None,
            implied: Vec::new(),
            implied_budget: (directories, name_bytes),
        }
    }

    /// Clears the cached directory. Call it after replacing anything that may be on its path.
    pub(super) fn invalidate_cache(&mut self) {
        self.last = None;
    }

    /// Returns the parent directory of `path`, created if missing, and the file name.
    pub(super) fn open_parent<'a>(&mut self, path: &'a Path) -> Result<(Rc<OwnedFd>, &'a OsStr), TreeError> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(TreeError::Entry(EntryProblem::ReplacesRoot));
        };
        Ok((self.ensure_directory(parent)?, name))
    }

    /// Opens the directory `path`, creating it if missing.
    pub(super) fn ensure_directory(&mut self, path: &Path) -> Result<Rc<OwnedFd>, TreeError> {
        if path.as_os_str().is_empty() {
            return Ok(Rc::clone(&self.root));
        }
        if let Some((cached, fd)) = &self.last
            && cached == path
        {
            return Ok(Rc::clone(fd));
        }
        let opened = match self.open(path) {
            Err(TreeError::System(Errno::NOENT)) => {
                self.make_all(path)?;
                self.open(path)?
            }
            other => other?,
        };
        let opened = Rc::new(opened);
        self.last = Some((path.to_owned(), Rc::clone(&opened)));
        Ok(opened)
    }

    /// Opens an existing directory.
    pub(super) fn open(&self, path: &Path) -> Result<OwnedFd, TreeError> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        match open_in_root(&self.root, path, flags) {
            Ok(fd) => Ok(fd),
            Err(Errno::NOTDIR) => Err(TreeError::Entry(EntryProblem::ParentNotDirectory {
                parent: path.to_string_lossy().into_owned(),
            })),
            Err(Errno::LOOP) => Err(TreeError::Entry(EntryProblem::LinkLoop)),
            Err(errno) => Err(TreeError::System(errno)),
        }
    }

    /// Creates the missing directories of `path`. For a dangling symlink, creates its target within the root.
    fn make_all(&mut self, path: &Path) -> Result<(), TreeError> {
        // A stack of the remaining components.
        let mut todo: Vec<OsString> = components_reversed(path);
        let mut current = PathBuf::new();
        let mut links = 0;
        while let Some(name) = todo.pop() {
            if name == ".." {
                current.pop();
                continue;
            }
            let parent = self.open_or_root(&current)?;
            match rustix::fs::mkdirat(&*parent, &name, Mode::from_raw_mode(0o755)) {
                Ok(()) => {
                    current.push(&name);
                    self.record_implied(&current)?;
                    continue;
                }
                Err(Errno::EXIST) => {}
                Err(errno) => return Err(TreeError::System(errno)),
            }
            match rustix::fs::readlinkat(&*parent, &name, Vec::new()) {
                // Not a symlink. If it is not a directory either, the next step fails.
                Err(Errno::INVAL) => current.push(&name),
                Err(errno) => return Err(TreeError::System(errno)),
                Ok(target) => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(TreeError::Entry(EntryProblem::LinkLoop));
                    }
                    let target = PathBuf::from(OsString::from_vec(target.into_bytes()));
                    if target.is_absolute() {
                        current = PathBuf::new();
                    }
                    todo.extend(components_reversed(&target));
                }
            }
        }
        Ok(())
    }

    /// Records a directory that was created as a parent, without an entry of its own. These count towards the
    /// limits because one deeply nested path can create two thousand of them.
    fn record_implied(&mut self, path: &Path) -> Result<(), TreeError> {
        let (directories, bytes) = self.implied_budget;
        let left = directories
            .checked_sub(1)
            .zip(bytes.checked_sub(path.as_os_str().len()));
        self.implied_budget = left.ok_or(TreeError::TooMany)?;
        self.implied.push(path.to_owned());
        Ok(())
    }

    pub(super) fn open_or_root(&self, path: &Path) -> Result<Rc<OwnedFd>, TreeError> {
        if path.as_os_str().is_empty() {
            Ok(Rc::clone(&self.root))
        } else {
            self.open(path).map(Rc::new)
        }
    }
}

fn components_reversed(path: &Path) -> Vec<OsString> {
    let named = path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some(OsString::from("..")),
        Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
    });
    let mut names: Vec<OsString> = named.collect();
    names.reverse();
    names
}

/// Opens `path`, resolving all symlinks with `root` as the root directory.
pub fn open_in_root(root: &OwnedFd, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let path = if path.as_os_str().is_empty() {
        OsStr::from_bytes(b".")
    } else {
        path.as_os_str()
    };
    for _ in 0..MAX_RETRIES {
        match rustix::fs::openat2(root, path, flags, Mode::empty(), resolve) {
            Err(Errno::AGAIN | Errno::INTR) => {}
            other => return other,
        }
    }
    Err(Errno::AGAIN)
}
