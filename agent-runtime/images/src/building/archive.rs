//! Writes a container's changes as a layer tar archive.
//!
//! The changes are in the overlay's upper directory: deleted files are 0/0 character devices, and opaque
//! directories have an xattr. Both become whiteout entries. The archive is reproducible: names are sorted and
//! times are truncated to seconds.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use rustix::io::Errno;
use tar::{Builder, EntryType, Header};

use super::{BuildStoreError, adopt::attribute_names};
use crate::content::disk::{DiskError, DiskResult};
use crate::content::tree::{list_names, open_directory, open_subdir};

/// Name prefix of a whiteout, which marks a file as deleted.
const WHITEOUT_PREFIX: &str = ".wh.";

/// Name of the whiteout that hides a directory's contents in lower layers.
const OPAQUE_WHITEOUT: &str = ".wh..wh..opq";

/// Maximum size of an xattr value.
const MAX_VALUE_BYTES: usize = 65536;

/// Writes the archive of `upper`. Returns whether it has any entries.
///
/// The mount points in `mounted`, given without a leading slash, are skipped. Modification times are clamped
/// to `max_mtime`, in Unix seconds.
pub(super) fn write(
    upper: &Path,
    mounted: &[PathBuf],
    max_mtime: Option<i64>,
    out: impl Write,
) -> Result<bool, BuildStoreError> {
    let root = open_directory(rustix::fs::CWD, upper).on("open", upper)?;
    let mut writer = Writer {
        upper,
        root,
        mounted,
        max_mtime,
        links: HashMap::new(),
        builder: Builder::new(out),
        entries: 0,
    };
    writer.write_directory(Path::new(""))?;
    let entries = writer.entries;
    let mut out = writer.builder.into_inner().on("write the layer of", upper)?;
    out.flush().on("write the layer of", upper)?;
    Ok(entries > 0)
}

struct Writer<'a, W: Write> {
    upper: &'a Path,
    /// An open handle of `upper`, through which subdirectories are opened without following symlinks. A
    /// running container could otherwise redirect the walk by replacing a directory with a symlink.
    root: OwnedFd,
    mounted: &'a [PathBuf],
    max_mtime: Option<i64>,
    /// The first path written for each hard-linked inode.
    links: HashMap<u64, PathBuf>,
    builder: Builder<W>,
    entries: u64,
}

impl<W: Write> Writer<'_, W> {
    fn write_directory(&mut self, path: &Path) -> Result<(), BuildStoreError> {
        let Some(directory) = open_subdir(&self.root, path)? else {
            return Ok(());
        };
        let mut names = list_names(&directory).on("list", &self.upper.join(path))?;
        names.sort();
        let dir_path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        for name in names {
            let name = OsStr::from_bytes(name.to_bytes());
            let path = path.join(name);
            if !self.mounted.contains(&path) {
                self.write_entry(&path, (name, dir_path.join(name)))?;
            }
        }
        Ok(())
    }

    /// Writes one entry. `fd_path` is `/proc/self/fd/<parent>/<name>`, so it is valid only while the parent
    /// directory is open.
    fn write_entry(
        &mut self,
        path: &Path,
        (name, fd_path): (&OsStr, PathBuf),
    ) -> Result<(), BuildStoreError> {
        let metadata = match fd_path.symlink_metadata() {
            // The running container removed the file after it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata.on("read", &self.upper.join(path))?,
        };
        let kind = metadata.file_type();
        if kind.is_char_device() && metadata.rdev() == 0 {
            let mut whiteout = std::ffi::OsString::from(WHITEOUT_PREFIX);
            whiteout.push(name);
            return self.write_whiteout(&path.with_file_name(whiteout));
        }
        if name.as_bytes().starts_with(WHITEOUT_PREFIX.as_bytes()) {
            let path = format!("/{}", path.display());
            return Err(BuildStoreError::Reserved { path });
        }
        let overlay = crate::rootless::overlay_xattrs();
        for unsupported in [overlay.redirect, overlay.metacopy] {
            if !kind.is_symlink() && read_xattr(&fd_path, unsupported)?.is_some() {
                let path = format!("/{}", path.display());
                return Err(BuildStoreError::Redirected { path });
            }
        }
        self.write_xattrs(&fd_path)?;
        self.entries += 1;
        let mut header = self.header(&metadata);
        if kind.is_dir() {
            header.set_entry_type(EntryType::Directory);
            self.append(&mut header, path, io::empty())?;
            if read_xattr(&fd_path, overlay.opaque)?.as_deref() == Some(b"y") {
                self.write_whiteout(&path.join(OPAQUE_WHITEOUT))?;
            }
            return self.write_directory(path);
        }
        if metadata.nlink() > 1 {
            if let Some(first) = self.links.get(&metadata.ino()).cloned() {
                header.set_entry_type(EntryType::Link);
                let linked = self.builder.append_link(&mut header, path, &first);
                return Ok(linked.on("write the layer of", &fd_path)?);
            }
            self.links.insert(metadata.ino(), path.to_owned());
        }
        if kind.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            let target = std::fs::read_link(&fd_path).on("read", &fd_path)?;
            let linked = self.builder.append_link(&mut header, path, &target);
            return Ok(linked.on("write the layer of", &fd_path)?);
        }
        if kind.is_file() {
            header.set_entry_type(EntryType::Regular);
            let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
            let file = File::options().read(true).custom_flags(flags).open(&fd_path);
            let file = file.on("open", &self.upper.join(path))?;
            // Write exactly the current size, even if the file grows or shrinks meanwhile.
            let size = file.metadata().on("read", &self.upper.join(path))?.len();
            header.set_size(size);
            return self.append(&mut header, path, file.chain(io::repeat(0)).take(size));
        }
        if kind.is_socket() {
            // Layers cannot contain sockets.
            self.entries -= 1;
            return Ok(());
        }
        header.set_entry_type(match (kind.is_fifo(), kind.is_char_device()) {
            (true, _) => EntryType::Fifo,
            (_, true) => EntryType::Char,
            _ => EntryType::Block,
        });
        let device = metadata.rdev();
        let numbers = header
            .set_device_major(rustix::fs::major(device))
            .and_then(|()| header.set_device_minor(rustix::fs::minor(device)));
        numbers.on("write the layer of", &fd_path)?;
        self.append(&mut header, path, io::empty())
    }

    fn header(&self, metadata: &Metadata) -> Header {
        let mut header = Header::new_gnu();
        header.set_mode(metadata.mode() & 0o7777);
        header.set_uid(metadata.uid().into());
        header.set_gid(metadata.gid().into());
        header.set_size(0);
        let time = self
            .max_mtime
            .map_or(metadata.mtime(), |max_mtime| metadata.mtime().min(max_mtime));
        header.set_mtime(u64::try_from(time).unwrap_or(0));
        header
    }

    /// Writes a whiteout entry.
    fn write_whiteout(&mut self, path: &Path) -> Result<(), BuildStoreError> {
        self.entries += 1;
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(0);
        header.set_mtime(0);
        self.append(&mut header, path, io::empty())
    }

    fn append(&mut self, header: &mut Header, path: &Path, data: impl Read) -> Result<(), BuildStoreError> {
        let appended = self.builder.append_data(header, path, data);
        Ok(appended.on("write the layer of", &self.upper.join(path))?)
    }

    /// Writes the file's capabilities and `user.*` xattrs as PAX records.
    fn write_xattrs(&mut self, fd_path: &Path) -> Result<(), BuildStoreError> {
        let list = attribute_names(fd_path).on("read the attributes of", fd_path)?;
        let mut xattrs = Vec::new();
        for name in list.split(|byte| *byte == 0) {
            let included = name == b"security.capability"
                || (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."));
            if let (true, Ok(name)) = (included, std::str::from_utf8(name))
                && let Some(value) = read_xattr(fd_path, name)?
            {
                xattrs.push((format!("SCHILY.xattr.{name}"), value));
            }
        }
        xattrs.sort();
        if !xattrs.is_empty() {
            let xattrs = xattrs
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_slice()));
            let appended = self.builder.append_pax_extensions(xattrs);
            appended.on("write the layer of", fd_path)?;
        }
        Ok(())
    }
}

fn read_xattr(fd_path: &Path, name: &str) -> Result<Option<Vec<u8>>, BuildStoreError> {
    let mut value = vec![0; MAX_VALUE_BYTES];
    match rustix::fs::lgetxattr(fd_path, name, &mut value[..]) {
        Ok(length) => {
            value.truncate(length);
            Ok(Some(value))
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(errno) => Err(DiskError::new("read the attributes of", fd_path, errno).into()),
    }
}
