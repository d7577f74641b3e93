//! What a container changed, as the tar archive of a layer.
//!
//! The kernel keeps changes in a directory of their own (overlayfs's upper one): new files as they are, removed ones as
//! devices without a number, and directories that hide what is below with an attribute. The same changes are the same
//! archive: names are sorted, and times have seconds only.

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

use super::{BuildingError, adopt::attribute_names};
use crate::content::disk::{DiskError, DiskResult};
use crate::content::tree::{names, open_directory};
use crate::files::pack::open_again;

/// Says in a layer that the file whose name follows is gone.
const GONE: &str = ".wh.";

/// Says that nothing of the directory below is seen.
const OPAQUE: &str = ".wh..wh..opq";

/// The longest value of an attribute that the kernel gives out.
const MAX_VALUE_BYTES: usize = 65536;

/// Writes the archive of `upper`, and says whether anything is in it.
///
/// `mounted` are the places, without a slash in front, at which something was mounted: what lies there is only what it
/// was mounted on. No file gets a later time than `latest`, in seconds.
pub(super) fn write(
    upper: &Path,
    mounted: &[PathBuf],
    latest: Option<i64>,
    to: impl Write,
) -> Result<bool, BuildingError> {
    let top = open_directory(rustix::fs::CWD, upper).on("open", upper)?;
    let mut writer = Writer {
        upper,
        top,
        mounted,
        latest,
        links: HashMap::new(),
        builder: Builder::new(to),
        entries: 0,
    };
    writer.directory(Path::new(""))?;
    let entries = writer.entries;
    let mut to = writer.builder.into_inner().on("write the layer of", upper)?;
    to.flush().on("write the layer of", upper)?;
    Ok(entries > 0)
}

struct Writer<'a, W: Write> {
    upper: &'a Path,
    /// The same, held open: a container that runs may replace a directory in it by a link, which is not followed.
    top: OwnedFd,
    mounted: &'a [PathBuf],
    latest: Option<i64>,
    /// Where a file with several names was written first, by its inode.
    links: HashMap<u64, PathBuf>,
    builder: Builder<W>,
    entries: u64,
}

impl<W: Write> Writer<'_, W> {
    fn directory(&mut self, path: &Path) -> Result<(), BuildingError> {
        let Some(directory) = open_again(&self.top, path)? else {
            return Ok(());
        };
        let mut names = names(&directory).on("list", &self.upper.join(path))?;
        names.sort();
        let held = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        for name in names {
            let name = OsStr::from_bytes(name.to_bytes());
            let path = path.join(name);
            if !self.mounted.contains(&path) {
                self.entry(&path, (name, held.join(name)))?;
            }
        }
        Ok(())
    }

    /// `place` is where the file is found as long as its directory is held open.
    fn entry(&mut self, path: &Path, (name, place): (&OsStr, PathBuf)) -> Result<(), BuildingError> {
        let metadata = match place.symlink_metadata() {
            // Removed by a container that runs.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata.on("read", &self.upper.join(path))?,
        };
        let kind = metadata.file_type();
        if kind.is_char_device() && metadata.rdev() == 0 {
            let mut gone = std::ffi::OsString::from(GONE);
            gone.push(name);
            return self.mark(&path.with_file_name(gone));
        }
        if name.as_bytes().starts_with(GONE.as_bytes()) {
            let path = format!("/{}", path.display());
            return Err(BuildingError::Reserved { path });
        }
        for refused in ["trusted.overlay.redirect", "trusted.overlay.metacopy"] {
            if !kind.is_symlink() && attribute(&place, refused)?.is_some() {
                let path = format!("/{}", path.display());
                return Err(BuildingError::Redirected { path });
            }
        }
        self.attributes(&place)?;
        self.entries += 1;
        let mut header = self.header(&metadata);
        if kind.is_dir() {
            header.set_entry_type(EntryType::Directory);
            self.append(&mut header, path, io::empty())?;
            if attribute(&place, "trusted.overlay.opaque")?.as_deref() == Some(b"y") {
                self.mark(&path.join(OPAQUE))?;
            }
            return self.directory(path);
        }
        if metadata.nlink() > 1 {
            if let Some(first) = self.links.get(&metadata.ino()).cloned() {
                header.set_entry_type(EntryType::Link);
                let linked = self.builder.append_link(&mut header, path, &first);
                return Ok(linked.on("write the layer of", &place)?);
            }
            self.links.insert(metadata.ino(), path.to_owned());
        }
        if kind.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            let target = std::fs::read_link(&place).on("read", &place)?;
            let linked = self.builder.append_link(&mut header, path, &target);
            return Ok(linked.on("write the layer of", &place)?);
        }
        if kind.is_file() {
            header.set_entry_type(EntryType::Regular);
            let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
            let flags = i32::try_from(flags.bits()).unwrap_or(0);
            let file = File::options().read(true).custom_flags(flags).open(&place);
            let file = file.on("open", &self.upper.join(path))?;
            // As long as it is now, whatever is written to it meanwhile.
            let size = file.metadata().on("read", &self.upper.join(path))?.len();
            header.set_size(size);
            return self.append(&mut header, path, file.chain(io::repeat(0)).take(size));
        }
        if kind.is_socket() {
            // No image has sockets: nobody would listen.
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
        numbers.on("write the layer of", &place)?;
        self.append(&mut header, path, io::empty())
    }

    fn header(&self, metadata: &Metadata) -> Header {
        let mut header = Header::new_gnu();
        header.set_mode(metadata.mode() & 0o7777);
        header.set_uid(metadata.uid().into());
        header.set_gid(metadata.gid().into());
        header.set_size(0);
        let time = self
            .latest
            .map_or(metadata.mtime(), |latest| metadata.mtime().min(latest));
        header.set_mtime(u64::try_from(time).unwrap_or(0));
        header
    }

    /// An empty file whose name says everything.
    fn mark(&mut self, path: &Path) -> Result<(), BuildingError> {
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

    fn append(&mut self, header: &mut Header, path: &Path, data: impl Read) -> Result<(), BuildingError> {
        let appended = self.builder.append_data(header, path, data);
        Ok(appended.on("write the layer of", &self.upper.join(path))?)
    }

    /// Attributes that belong to the file: capabilities, and what users wrote.
    fn attributes(&mut self, place: &Path) -> Result<(), BuildingError> {
        let list = attribute_names(place).on("read the attributes of", place)?;
        let mut found = Vec::new();
        for name in list.split(|byte| *byte == 0) {
            let kept = name == b"security.capability" || name.starts_with(b"user.");
            if let (true, Ok(name)) = (kept, std::str::from_utf8(name))
                && let Some(value) = attribute(place, name)?
            {
                found.push((format!("SCHILY.xattr.{name}"), value));
            }
        }
        found.sort();
        if !found.is_empty() {
            let found = found
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_slice()));
            let appended = self.builder.append_pax_extensions(found);
            appended.on("write the layer of", place)?;
        }
        Ok(())
    }
}

fn attribute(place: &Path, name: &str) -> Result<Option<Vec<u8>>, BuildingError> {
    let mut value = vec![0; MAX_VALUE_BYTES];
    match rustix::fs::lgetxattr(place, name, &mut value[..]) {
        Ok(length) => {
            value.truncate(length);
            Ok(Some(value))
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(errno) => Err(DiskError::new("read the attributes of", place, errno).into()),
    }
}
