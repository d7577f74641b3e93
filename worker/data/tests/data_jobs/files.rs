//! Creates, changes and compares directory trees.

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, llistxattr, lsetxattr, makedev, mknodat};
use shoal_tests::{WAIT_TIMEOUT, until};
use std::{
    collections::{BTreeMap, HashMap},
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, SystemTime},
};
use tempfile::TempDir;

pub(crate) const MIB: usize = 1 << 20;

/// `cap_net_bind_service=ep`.
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// Returns a directory on a disk. `/tmp` may be a tmpfs, where no file counts as unchanged.
pub(crate) fn temporary() -> Result<TempDir> {
    Ok(tempfile::Builder::new()
        .prefix("shoal-data-")
        .tempdir_in("/var/tmp")?)
}

/// Returns bytes that cannot be compressed.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

pub(crate) fn overwrite(path: &Path, offset: usize, bytes: &[u8]) -> Result<()> {
    Ok(File::options()
        .write(true)
        .open(path)?
        .write_all_at(bytes, offset as u64)?)
}

/// Fills `dir` with every kind of entry and metadata.
pub(crate) fn populate(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir.join("sub/empty"))?;
    fs::write(dir.join("big"), noise(1, 200_000))?;
    fs::write(dir.join("sub.txt"), "sorts between sub and its content")?;
    fs::write(dir.join("sub/nothing"), "")?;
    fs::write(dir.join(OsStr::from_bytes(b"odd \xff\n\"\\ name")), "odd")?;
    fs::hard_link(dir.join("big"), dir.join("sub/link"))?;
    File::create(dir.join("sparse"))?.set_len(20 * MIB as u64)?;
    overwrite(&dir.join("sparse"), 9 * MIB, b"island")?;
    symlink("/etc/passwd", dir.join("absolute"))?;
    symlink("../..", dir.join("sub/out"))?;
    symlink(OsStr::from_bytes(b"dangling\xfe"), dir.join("dangling"))?;
    for (name, file_type, device) in [
        ("fifo", FileType::Fifo, 0),
        ("null", FileType::CharacterDevice, makedev(1, 3)),
        ("disk", FileType::BlockDevice, makedev(4000, 70_000)),
    ] {
        mknodat(CWD, dir.join(name), file_type, Mode::RUSR, device)?;
    }
    fs::write(dir.join("program"), "#!/bin/sh")?;
    for (name, mode) in [("", 0o700), ("program", 0o6755), ("sub", 0o3770), ("fifo", 0o640)] {
        lchown(dir.join(name), Some(999), Some(998))?;
        fs::set_permissions(dir.join(name), Permissions::from_mode(mode))?;
    }
    lchown(dir.join("dangling"), Some(7), Some(8))?;
    for (path, name, value) in [
        ("program", "security.capability", &CAPABILITY[..]),
        ("", "user.top", b""),
        ("big", "user.long", &noise(2, 1000)),
        ("dangling", "trusted.link", b"\0\xff"),
    ] {
        lsetxattr(dir.join(path), name, value, XattrFlags::empty())?;
    }
    Ok(())
}

/// Returns the content and the metadata of every entry, including which names are the same file.
pub(crate) fn describe(dir: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let mut described = BTreeMap::new();
    let mut first_names = HashMap::new();
    for path in paths(dir)? {
        let meta = fs::symlink_metadata(&path)?;
        let name = path.strip_prefix(dir)?.to_owned();
        let content = meta.is_file().then(|| fs::read(&path)).transpose()?;
        let text = format!(
            "{:o} {}:{} {:?} {} {:?} {:?} {:?} {:?}",
            meta.mode(),
            meta.uid(),
            meta.gid(),
            meta.modified()?,
            meta.rdev(),
            content.map(|bytes| (bytes.len(), blake3::hash(&bytes))),
            fs::read_link(&path).ok(),
            first_names.entry(meta.ino()).or_insert(name.clone()),
            xattrs(&path)?,
        );
        described.insert(name, text);
    }
    Ok(described)
}

pub(crate) fn expect_tree(dir: &Path, expected: &BTreeMap<PathBuf, String>) -> Result<()> {
    let found = describe(dir)?;
    for path in expected.keys().chain(found.keys()) {
        let expected = expected.get(path);
        let found = found.get(path);
        ensure!(
            expected == found,
            "{path:?}: expected {expected:?}, found {found:?}"
        );
    }
    Ok(())
}

/// Returns `dir` and everything below it, sorted.
pub(crate) fn paths(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = vec![dir.to_owned()];
    if fs::symlink_metadata(dir)?.is_dir() {
        for entry in fs::read_dir(dir)? {
            found.extend(paths(&entry?.path())?);
        }
    }
    found.sort();
    Ok(found)
}

pub(crate) fn largest_file(dir: &Path) -> Result<PathBuf> {
    let files = paths(dir)?.into_iter().filter(|path| path.is_file());
    files
        .max_by_key(|path| path.metadata().map_or(0, |meta| meta.len()))
        .context("no file")
}

/// Waits until the last change is old enough for a file's stamp to be trusted.
pub(crate) fn settle() -> Result<()> {
    let settled = SystemTime::now() + Duration::from_millis(2050);
    until("the files to age", WAIT_TIMEOUT, || {
        Ok(settled.elapsed().map(drop)?)
    })
}

/// A small file system that only this thread and its children see.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    pub(crate) fn mount(path: PathBuf, size: &str) -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        fs::create_dir_all(&path)?;
        let script = format!("mount --make-rprivate / && mount -t tmpfs -o size={size} small \"$0\"");
        ensure!(
            Command::new("sh")
                .args(["-c", &script])
                .arg(&path)
                .status()?
                .success(),
            "{script}"
        );
        Ok(Self(path))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

fn xattrs(path: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut names = [0; 4096];
    let mut value = [0; 4096];
    let length = llistxattr(path, &mut names)?;
    let names = std::str::from_utf8(&names[..length])?.split_terminator('\0');
    let read = |name: &str| {
        let length = lgetxattr(path, name, &mut value)?;
        Ok((name.to_owned(), value[..length].to_vec()))
    };
    names
        .filter(|name| *name != "security.selinux")
        .map(read)
        .collect()
}
