//! Reads a file from an image's layers without mounting them.
//!
//! Follows overlayfs rules (whiteouts, opaque directories, an upper file hides a lower directory). Symlinks
//! are resolved inside the image, so a layer cannot refer to a host file.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use thiserror::Error;

/// Maximum number of symlinks followed per lookup. Matches the kernel's limit.
const MAX_LINKS: u32 = 40;
/// Maximum path components after expanding symlinks. More than `PATH_MAX` allows in a single path.
const MAX_COMPONENTS: u32 = 4096;

const OPAQUE_XATTRS: [&str; 2] = ["trusted.overlay.opaque", "user.overlay.opaque"];

/// A stack of directories, topmost first, read as if they were mounted as an overlay.
#[derive(Debug)]
pub struct LayeredRoot {
    layers: Vec<OwnedFd>,
}

/// A directory in the merged view: one descriptor per contributing layer.
type MergedDir = Vec<OwnedFd>;

enum Entry {
    Directory(MergedDir),
    Link(OsString),
    Other { parent: usize },
}

impl LayeredRoot {
    /// Opens the layers, which must be existing directories.
    pub fn open<'a>(layers: impl IntoIterator<Item = &'a Path>) -> Result<Self, LayeredError> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let layers = layers
            .into_iter()
            .map(|path| {
                rustix::fs::open(path, flags, Mode::empty()).map_err(|source| LayeredError::Layer {
                    path: path.to_owned(),
                    source: source.into(),
                })
            })
            .collect::<Result<_, _>>()?;
        Ok(Self { layers })
    }

    /// Uses an already merged root as the only layer.
    pub fn from_directory(root: BorrowedFd<'_>) -> Result<Self, LayeredError> {
        let copy = root.try_clone_to_owned().map_err(|source| LayeredError::Read {
            path: PathBuf::from("/"),
            source,
        })?;
        Ok(Self { layers: vec![copy] })
    }

    /// Reads a regular file of at most `limit` bytes; `None` if there is no such file.
    pub fn read(&self, path: &str, limit: u64) -> Result<Option<Vec<u8>>, LayeredError> {
        match self.walk(path, limit) {
            Err(Failure::Io(Errno::NOENT | Errno::NOTDIR)) => Ok(None),
            Err(Failure::Io(errno)) => Err(LayeredError::Read {
                path: path.into(),
                source: errno.into(),
            }),
            Err(Failure::TooLarge) => Err(LayeredError::TooLarge {
                path: path.into(),
                limit,
            }),
            Err(Failure::NotAFile) => Err(LayeredError::NotAFile { path: path.into() }),
            Ok(bytes) => Ok(Some(bytes)),
        }
    }

    fn walk(&self, path: &str, limit: u64) -> Result<Vec<u8>, Failure> {
        let mut pending = components(OsStr::new(path));
        let mut stack: Vec<MergedDir> = Vec::new();
        let mut links = 0u32;
        let mut steps = 0u32;
        while let Some(name) = pending.pop() {
            steps += 1;
            if steps > MAX_COMPONENTS {
                return Err(Failure::Io(Errno::NAMETOOLONG));
            }
            if name == ".." {
                stack.pop();
                continue;
            }
            let current_dir = stack.last().unwrap_or(&self.layers);
            match lookup(current_dir, &name)? {
                Entry::Directory(merged) => stack.push(merged),
                Entry::Link(target) => {
                    links += 1;
                    if links > MAX_LINKS {
                        return Err(Failure::Io(Errno::LOOP));
                    }
                    if target.as_bytes().first() == Some(&b'/') {
                        stack.clear();
                    }
                    pending.append(&mut components(&target));
                }
                Entry::Other { parent } if pending.is_empty() => {
                    return read_file(current_dir[parent].as_fd(), &name, limit);
                }
                Entry::Other { .. } => return Err(Failure::Io(Errno::NOTDIR)),
            }
        }
        Err(Failure::NotAFile)
    }
}

/// Splits a path into components in reverse order, omitting empty ones and `.`.
fn components(path: &OsStr) -> Vec<OsString> {
    path.as_bytes()
        .rsplit(|byte| *byte == b'/')
        .filter(|part| !part.is_empty() && *part != b".")
        .map(|part| OsString::from_vec(part.to_vec()))
        .collect()
}

/// Looks up `name` in a merged directory.
fn lookup(current_dir: &[OwnedFd], name: &OsStr) -> Result<Entry, Failure> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut merged = MergedDir::new();
    for (index, layer) in current_dir.iter().enumerate() {
        let node = match rustix::fs::openat(layer, name, flags, Mode::empty()) {
            Err(Errno::NOENT) => continue,
            other => other?,
        };
        let stat = rustix::fs::fstat(&node)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::CharacterDevice if stat.st_rdev == 0 => break,
            FileType::Directory => {
                let opaque = is_opaque(layer, name);
                merged.push(node);
                if opaque {
                    break;
                }
            }
            _ if !merged.is_empty() => break,
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(&node, "", Vec::new())?;
                return Ok(Entry::Link(OsString::from_vec(target.into_bytes())));
            }
            _ => return Ok(Entry::Other { parent: index }),
        }
    }
    if merged.is_empty() {
        return Err(Failure::Io(Errno::NOENT));
    }
    Ok(Entry::Directory(merged))
}

/// Returns whether the directory hides those in lower layers. An unreadable xattr means no: a file system
/// without xattrs cannot have opaque directories.
fn is_opaque(layer: &OwnedFd, name: &OsStr) -> bool {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let Ok(directory) = rustix::fs::openat(layer, name, flags, Mode::empty()) else {
        return false;
    };
    OPAQUE_XATTRS.iter().any(|attribute| {
        let mut value = [0u8; 4];
        matches!(rustix::fs::fgetxattr(&directory, *attribute, &mut value), Ok(length) if &value[..length] == b"y")
    })
}

fn read_file(parent: BorrowedFd<'_>, name: &OsStr, limit: u64) -> Result<Vec<u8>, Failure> {
    // Check the type first, because opening a device or FIFO can have side effects.
    let stat = rustix::fs::statat(parent, name, rustix::fs::AtFlags::SYMLINK_NOFOLLOW)?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(Failure::NotAFile);
    }
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = rustix::fs::openat(parent, name, flags, Mode::empty())?;
    let mut bytes = Vec::new();
    std::fs::File::from(file)
        .take(limit + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Failure::Io(Errno::from_io_error(&error).unwrap_or(Errno::IO)))?;
    if bytes.len() as u64 > limit {
        return Err(Failure::TooLarge);
    }
    Ok(bytes)
}

enum Failure {
    Io(Errno),
    TooLarge,
    NotAFile,
}

impl From<Errno> for Failure {
    fn from(errno: Errno) -> Self {
        Self::Io(errno)
    }
}

/// Error from reading a file from the layers.
#[derive(Debug, Error)]
pub enum LayeredError {
    /// A layer is missing or not a directory.
    #[error("layer directory {} cannot be opened", path.display())]
    Layer {
        /// The directory on the host.
        path: PathBuf,
        #[source]
        /// The underlying error.
        source: std::io::Error,
    },
    /// The lookup failed inside the image.
    #[error("{} of the image cannot be read", path.display())]
    Read {
        /// The path inside the image.
        path: PathBuf,
        #[source]
        /// The underlying error.
        source: std::io::Error,
    },
    /// The file exceeds the size limit.
    #[error("{} of the image is larger than {limit} bytes", path.display())]
    TooLarge {
        /// The path inside the image.
        path: PathBuf,
        /// The limit in bytes.
        limit: u64,
    },
    /// The path is a directory, device, socket or FIFO.
    #[error("{} of the image is not a regular file", path.display())]
    NotAFile {
        /// The path inside the image.
        path: PathBuf,
    },
}
