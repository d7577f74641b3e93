//! Packs a container's files into a tar archive while its processes may be changing them.
//!
//! Only one directory is open at a time, and each is reopened from the top without following symlinks. Files
//! that disappear are skipped, and each file is archived with the size that it had when it was opened. Only
//! names are buffered in memory.

mod volume;

use std::collections::HashMap;
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, FsWord, Mode, OFlags, Stat, fstat, fstatfs, lgetxattr, llistxattr, major, minor,
    openat, readlinkat, statat,
};
use rustix::io::Errno;
use shoal_images::content::disk::DiskResult;
use shoal_images::content::tree::{list_names, open_subdir};
use shoal_images::unpack::is_volume_xattr;
use shoal_run_dir::id_range::IdRange;
use tar::{Builder, EntryType, Header};

use super::FilesError;
use super::path::ResolvedPath;

pub(crate) use volume::pack_volume;

/// The kernel's limit on the size of an xattr value.
const MAX_XATTR_BYTES: usize = 65536;

/// Size of the name field in a tar header.
const NAME_BYTES: usize = 100;

/// Magic numbers of virtual file systems (linux/magic.h): proc, sysfs, cgroup v1 and v2, devpts, mqueue,
/// debugfs, tracefs, securityfs and bpf.
const VIRTUAL_FS_MAGICS: [FsWord; 10] = [
    0x9fa0,
    0x6265_6572,
    0x0027_e0eb,
    0x6367_7270,
    0x1cd1,
    0x1980_0202,
    0x6462_6720,
    0x7472_6163,
    0x7363_6673,
    0xcafe_4a11,
];

/// Packs `source` recursively. Its entry is called `name`, which also prefixes the entries below it.
/// With `id_range`, the entries have the owners that this user namespace sees.
pub(crate) fn pack(
    source: &ResolvedPath,
    name: &str,
    id_range: Option<IdRange>,
    writer: impl Write,
) -> Result<(), FilesError> {
    let mut packer = Packer::new(writer, Some(name));
    packer.id_range = id_range;
    if is_virtual_fs(&source.directory)? {
        let path = Path::new("/").join(name);
        return Err(FilesError::VirtualFs { path });
    }
    if packer.pack_entry(&source.directory, &source.name, Path::new(""), &source.stat)? {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let top = openat(&source.directory, &source.name, flags, Mode::empty());
        packer.pack_tree(&top.on("open", Path::new(name))?)?;
    }
    packer.finish()
}

/// Packs the contents of `top` recursively, without an entry for `top` itself.
pub(crate) fn pack_contents(top: &OwnedFd, writer: impl Write) -> Result<(), FilesError> {
    let mut packer = Packer::new(writer, None);
    packer.pack_tree(top)?;
    packer.finish()
}

fn is_virtual_fs(directory: &OwnedFd) -> Result<bool, FilesError> {
    let statfs = fstatfs(directory).on("read the file system of", Path::new("/"))?;
    Ok(VIRTUAL_FS_MAGICS.contains(&statfs.f_type))
}

struct Packer<'a, W: Write> {
    builder: Builder<W>,
    /// Prefix of every entry name, without a trailing slash. If it is empty, the names are absolute.
    prefix: Option<&'a str>,
    /// First entry name of each hard-linked file, by device and inode.
    links: HashMap<(u64, u64), Vec<u8>>,
    volume: Option<volume::VolumePass<'a>>,
    id_range: Option<IdRange>,
}

impl<'a, W: Write> Packer<'a, W> {
    fn new(writer: W, prefix: Option<&'a str>) -> Self {
        Self {
            builder: Builder::new(writer),
            prefix: prefix.map(|prefix| prefix.trim_end_matches('/')),
            links: HashMap::new(),
            volume: None,
            id_range: None,
        }
    }

    fn finish(self) -> Result<(), FilesError> {
        let finished = self.builder.into_inner().and_then(|mut writer| writer.flush());
        Ok(finished.on("write the archive of", Path::new(self.prefix.unwrap_or("/")))?)
    }

    /// Checks whether a volume's file has changed, given a function that returns its present state.
    fn observe(&mut self, stat: impl FnOnce() -> Option<Stat>) {
        if let Some(pass) = &mut self.volume {
            pass.observe(stat());
        }
    }

    /// Returns the entry name for `path`.
    fn entry_name(&self, path: &Path) -> Vec<u8> {
        match (self.prefix.map(str::as_bytes), path.as_os_str().as_bytes()) {
            (None, path) => path.to_vec(),
            (Some(prefix), b"") => prefix.to_vec(),
            (Some(prefix), path) => [prefix, b"/", path].concat(),
        }
    }

    fn pack_tree(&mut self, top: &OwnedFd) -> Result<(), FilesError> {
        let mut pending = vec![PathBuf::new()];
        while let Some(path) = pending.pop() {
            let Some(directory) = open_subdir(top, &path)? else {
                self.observe(|| None);
                continue;
            };
            // GNU tar keeps a directory's time only if its contents follow its entry.
            if self.volume.is_some() {
                self.pack_entry(
                    &directory,
                    OsStr::new("."),
                    &path,
                    &fstat(&directory).on("read", &path)?,
                )?;
            }
            if is_virtual_fs(&directory)? {
                continue;
            }
            let mut entries = list_names(&directory).on("list", &path)?;
            entries.sort();
            let mut directories = Vec::new();
            for name in entries {
                let path = path.join(OsStr::from_bytes(name.to_bytes()));
                if self.volume.as_ref().is_some_and(|pass| pass.skipped == path) {
                    continue;
                }
                let read_stat = || statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW);
                let stat = match read_stat() {
                    Err(Errno::NOENT) => continue,
                    stat => stat.on("read", &path)?,
                };
                let is_deferred =
                    self.volume.is_some() && FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
                if is_deferred
                    || self.pack_entry(&directory, OsStr::from_bytes(name.to_bytes()), &path, &stat)?
                {
                    directories.push(path);
                }
                self.observe(|| read_stat().ok());
            }
            self.observe(|| fstat(&directory).ok());
            pending.extend(directories.into_iter().rev());
        }
        Ok(())
    }

    /// Packs one directory entry and returns whether it is a directory.
    fn pack_entry(
        &mut self,
        directory: &OwnedFd,
        name: &OsStr,
        path: &Path,
        stat: &Stat,
    ) -> Result<bool, FilesError> {
        let entry_name = self.entry_name(path);
        let mut header = header(stat, self.id_range);
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                header.set_entry_type(EntryType::Directory);
                self.pack_extensions((directory, name), path, stat, Vec::new())?;
                self.append(&mut header, &[&entry_name, &b"/"[..]].concat(), b"", io::empty())?;
                return Ok(true);
            }
            FileType::Symlink => {
                let target = match readlinkat(directory, name, Vec::new()) {
                    // The symlink was removed or replaced since the `stat`. Skip it.
                    Err(Errno::NOENT | Errno::INVAL) => return Ok(false),
                    target => target.on("read", path)?,
                };
                header.set_entry_type(EntryType::Symlink);
                self.pack_extensions((directory, name), path, stat, Vec::new())?;
                self.append(&mut header, &entry_name, target.as_bytes(), io::empty())?;
            }
            FileType::RegularFile => self.pack_file((directory, name), path, stat)?,
            kind @ (FileType::Fifo | FileType::CharacterDevice | FileType::BlockDevice) => {
                header.set_entry_type(match kind {
                    FileType::Fifo => EntryType::Fifo,
                    FileType::CharacterDevice => EntryType::Char,
                    _ => EntryType::Block,
                });
                let numbers = header
                    .set_device_major(major(stat.st_rdev))
                    .and_then(|()| header.set_device_minor(minor(stat.st_rdev)));
                numbers.on("pack", path)?;
                self.pack_extensions((directory, name), path, stat, Vec::new())?;
                self.append(&mut header, &entry_name, b"", io::empty())?;
            }
            // Skip sockets: a copy would have no listener.
            FileType::Socket | FileType::Unknown => {}
        }
        Ok(false)
    }

    fn pack_file(
        &mut self,
        (directory, name): (&OwnedFd, &OsStr),
        path: &Path,
        listed_stat: &Stat,
    ) -> Result<(), FilesError> {
        let entry_name = self.entry_name(path);
        if listed_stat.st_nlink > 1 {
            let inode = (listed_stat.st_dev, listed_stat.st_ino);
            if let Some(first) = self.links.get(&inode).cloned() {
                let mut header = header(listed_stat, self.id_range);
                header.set_entry_type(EntryType::Link);
                return self.append(&mut header, &entry_name, &first, io::empty());
            }
        }
        // `NONBLOCK` avoids hanging if a FIFO has replaced the file.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = match openat(directory, name, flags, Mode::empty()) {
            Err(Errno::NOENT | Errno::LOOP | Errno::NXIO) => return Ok(()),
            file => File::from(file.on("open", path)?),
        };
        let stat = fstat(&file).on("read", path)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Ok(());
        }
        let mut header = header(&stat, self.id_range);
        header.set_entry_type(EntryType::Regular);
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        header.set_size(size);
        if stat.st_nlink > 1 {
            self.links.insert((stat.st_dev, stat.st_ino), entry_name.clone());
        }
        if self.volume.is_some() && volume::has_large_holes(&stat) {
            let (stored, data) = volume::sparse_data(file, size).on("read", path)?;
            header.set_size(stored);
            // GNU tar reads this format only after a POSIX header.
            if let Some(gnu) = header.as_gnu_mut() {
                (gnu.magic, gnu.version) = (*b"ustar\0", *b"00");
            }
            self.pack_extensions(
                (directory, name),
                path,
                &stat,
                volume::sparse_records(&entry_name, size),
            )?;
            // A tar that does not know the format must not unpack the data under the file's name.
            return self.append(
                &mut header,
                &[b"./GNUSparseFile.0/", &entry_name[..]].concat(),
                b"",
                data,
            );
        }
        self.pack_extensions((directory, name), path, &stat, Vec::new())?;
        // Pad a file that has shrunk with zeros, as GNU tar does.
        let data = file.chain(io::repeat(0)).take(size);
        self.append(&mut header, &entry_name, b"", data)
    }

    /// Appends `records`, the file's xattrs, and in a volume its exact time, as PAX extensions.
    fn pack_extensions(
        &mut self,
        (directory, name): (&OwnedFd, &OsStr),
        path: &Path,
        stat: &Stat,
        mut records: Vec<(String, Vec<u8>)>,
    ) -> Result<(), FilesError> {
        let proc_path = Path::new("/proc/self/fd")
            .join(directory.as_fd().as_raw_fd().to_string())
            .join(name);
        let mut list = vec![0; MAX_XATTR_BYTES];
        let length = match llistxattr(&proc_path, &mut list[..]) {
            Err(Errno::OPNOTSUPP | Errno::NOENT) => 0,
            length => length.on("read the attributes of", path)?,
        };
        let is_volume = self.volume.is_some();
        let is_archived = if is_volume {
            is_volume_xattr
        } else {
            is_archived_xattr
        };
        if is_volume {
            records.extend(volume::exact_time(stat));
        }
        for name in list[..length].split_inclusive(|byte| *byte == 0) {
            let Ok(name) = CStr::from_bytes_with_nul(name).map(CStr::to_owned) else {
                continue;
            };
            if let (true, Ok(text)) = (is_archived(name.to_bytes()), name.to_str())
                && let Some(value) = read_xattr(&proc_path, &name).on("read the attributes of", path)?
            {
                // GNU tar escapes the separator of a record like this.
                let text = text
                    .replace("%25", "%2525")
                    .replace("%3D", "%253D")
                    .replace('=', "%3D");
                records.push((format!("SCHILY.xattr.{text}"), value));
            }
        }
        records.sort();
        if !records.is_empty() {
            // The `tar` crate would leave this header's name empty, which BusyBox takes for the end of the archive.
            let data: Vec<u8> = records
                .iter()
                .flat_map(|(key, value)| pax_record(key, value))
                .collect();
            let appended = self.append_extension(
                Header::new_ustar(),
                (EntryType::XHeader, b"././@PaxHeader"),
                &data,
            );
            appended.on("pack", path)?;
        }
        Ok(())
    }

    /// Appends an entry with its names verbatim. The `tar` crate would strip a leading `./`, which Docker's
    /// client needs to find the start of a name.
    fn append(
        &mut self,
        header: &mut Header,
        name: &[u8],
        link: &[u8],
        data: impl Read,
    ) -> Result<(), FilesError> {
        let appended = self
            .append_long_name(EntryType::GNULongName, name)
            .and_then(|()| self.append_long_name(EntryType::GNULongLink, link))
            .and_then(|()| {
                let old = header.as_old_mut();
                for (field, text) in [(&mut old.name, name), (&mut old.linkname, link)] {
                    let length = text.len().min(NAME_BYTES);
                    field[..length].copy_from_slice(&text[..length]);
                }
                header.set_cksum();
                self.builder.append(header, data)
            });
        Ok(appended.on("pack", Path::new(OsStr::from_bytes(name)))?)
    }

    /// Appends a GNU long-name entry if `text` does not fit in the header.
    fn append_long_name(&mut self, kind: EntryType, text: &[u8]) -> io::Result<()> {
        if text.len() <= NAME_BYTES {
            return Ok(());
        }
        self.append_extension(
            Header::new_gnu(),
            (kind, b"././@LongLink"),
            &[text, b"\0"].concat(),
        )
    }

    fn append_extension(
        &mut self,
        mut header: Header,
        (kind, name): (EntryType, &[u8]),
        data: &[u8],
    ) -> io::Result<()> {
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        header.set_entry_type(kind);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        header.set_size(data.len() as u64);
        header.set_cksum();
        self.builder.append(&header, data)
    }
}

/// Encodes a PAX record. It starts with its own length, which includes the digits of that length.
fn pax_record(key: &str, value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + " =\n".len();
    let digits = |number: usize| number.to_string().len();
    let length = rest + digits(rest + digits(rest));
    [format!("{length} {key}=").as_bytes(), value, b"\n"].concat()
}

fn is_archived_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.")
        || [
            &b"security.capability"[..],
            b"system.posix_acl_access",
            b"system.posix_acl_default",
        ]
        .contains(&name)
}

fn read_xattr(path: &Path, name: &CString) -> Result<Option<Vec<u8>>, Errno> {
    let mut value = vec![0; MAX_XATTR_BYTES];
    match lgetxattr(path, name, &mut value[..]) {
        Ok(length) => {
            value.truncate(length);
            Ok(Some(value))
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP | Errno::NOENT) => Ok(None),
        Err(errno) => Err(errno),
    }
}

fn header(stat: &Stat, id_range: Option<IdRange>) -> Header {
    let owner = |id: u32| u64::from(id_range.map_or(id, |range| range.container_id(id)));
    let mut header = Header::new_gnu();
    header.set_mode(stat.st_mode & 0o7777);
    header.set_uid(owner(stat.st_uid));
    header.set_gid(owner(stat.st_gid));
    header.set_size(0);
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
    header
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::path::ContainerPath;
    use shoal_images::content::tree::open_directory;
    use std::os::unix::fs::symlink;

    /// Lists an archive's entries with their sizes and link targets.
    fn list_entries(archive: &[u8]) -> Vec<String> {
        let mut archive = tar::Archive::new(archive);
        let entries = archive.entries().unwrap().map(|entry| {
            let entry = entry.unwrap();
            let link = entry.link_name_bytes().unwrap_or_default().into_owned();
            format!(
                "{} {}{}",
                String::from_utf8_lossy(&entry.path_bytes()),
                entry.size(),
                String::from_utf8_lossy(&link)
            )
        });
        entries.collect()
    }

    fn pack_and_list(root: &OwnedFd, path: &str, name: Option<&str>) -> Vec<String> {
        let path = ContainerPath::parse(path).unwrap();
        let mut archive = Vec::new();
        let name = name.map_or_else(|| path.name(), str::to_owned);
        pack(&path.locate(root).unwrap(), &name, None, &mut archive).unwrap();
        list_entries(&archive)
    }

    #[test]
    fn entries_start_with_requested_name() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name: &str| scratch.path().join(name);
        let long = "n".repeat(200);
        std::fs::create_dir_all(path("etc/sub")).unwrap();
        std::fs::write(path("etc/file"), "four").unwrap();
        std::fs::hard_link(path("etc/file"), path("etc/same")).unwrap();
        std::fs::write(path("etc/sub").join(&long), "x").unwrap();
        symlink("/etc", path("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(path("etc/socket")).unwrap();
        let root = open_directory(rustix::fs::CWD, scratch.path()).unwrap();
        let below = |top: &str| {
            vec![
                format!("{top}/ 0"),
                format!("{top}/file 4"),
                format!("{top}/same 0{top}/file"),
                format!("{top}/sub/ 0"),
                format!("{top}/sub/{long} 1"),
            ]
        };
        assert_eq!(pack_and_list(&root, "/etc", None), below("etc"));
        assert_eq!(pack_and_list(&root, "/etc/.", None), below("."));
        assert_eq!(pack_and_list(&root, "/link/", Some("other")), below("other"));
        assert_eq!(pack_and_list(&root, "/", None)[..2], ["/ 0", "/etc/ 0"]);
        assert_eq!(pack_and_list(&root, "/./", None)[..2], ["./ 0", "./etc/ 0"]);
        assert_eq!(pack_and_list(&root, "/link", None), ["link 0/etc"]);
        assert_eq!(pack_and_list(&root, "/etc/file", None), ["file 4"]);
        let mut archive = Vec::new();
        pack_contents(&root, &mut archive).unwrap();
        let mut expect = below("etc");
        expect.insert(1, "link 0/etc".to_owned());
        // A directory's entries come before those of its subdirectories.
        assert_eq!(list_entries(&archive), expect);
    }

    #[test]
    fn virtual_file_systems_are_rejected_or_skipped() {
        let root = open_directory(rustix::fs::CWD, "/").unwrap();
        let path = ContainerPath::parse("/proc/self/status").unwrap();
        let result = pack(&path.locate(&root).unwrap(), "status", None, io::sink());
        assert!(matches!(result, Err(FilesError::VirtualFs { .. })));
        assert_eq!(pack_and_list(&root, "/proc", None), ["proc/ 0"]);
    }
}
