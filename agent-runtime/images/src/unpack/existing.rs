//! Unpacks an archive over an existing tree, such as a directory of a running container.
//!
//! The safety checks are the same as for layers, but whiteouts are not interpreted, and a file that is a
//! mount point is overwritten in place.

use std::io::Read;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use super::apply::{EntryWriter, OverwriteRules};
use super::entry::{Item, ItemKind};
use super::layer::decompressed;
use super::stream::TarEntry;
use super::{TarStream, UnpackError, UnpackLimits};
use crate::content::disk::DiskResult;
use crate::content::tree::open_directory;

/// Options for unpacking over an existing tree.
#[derive(Debug)]
pub struct UnpackTarget {
    /// The destination directory, relative to the root. Must exist.
    pub base: PathBuf,
    /// The (UID, GID) for all files, or `None` to keep those of the archive.
    pub owner: Option<(u32, u32)>,
    /// The number that is added to each owner: the first host ID of the destination's user namespace.
    pub id_offset: u32,
    /// Whether to reject replacing a directory with a non-directory, or vice versa.
    pub keep_kinds: bool,
}

/// Unpacks `reader`, optionally compressed, into `options.base` under `root`. Returns whether it had an
/// end-of-archive marker.
///
/// The destination's own attributes are unchanged. `dest_dir` is the open destination, used to check free
/// space.
pub fn unpack_over(
    reader: impl Read,
    (root, dest_dir): (OwnedFd, &OwnedFd),
    options: &UnpackTarget,
    limits: UnpackLimits,
) -> Result<bool, UnpackError> {
    unpack_entries(reader, (root, dest_dir), options, limits, |_entry| {})
}

/// Unpacks `reader` as Docker does in a chroot of `directory`: neither symlinks nor `..` lead above it, and
/// entries replace existing files of any type. Returns whether it had an end-of-archive marker.
pub(crate) fn unpack_confined(
    reader: impl Read,
    directory: &OwnedFd,
    options: &UnpackTarget,
    limits: UnpackLimits,
) -> Result<bool, UnpackError> {
    let root = open_directory(directory, c".").on("open", Path::new("/"))?;
    unpack_entries(reader, (root, directory), options, limits, |entry| {
        resolve_parent_components(&mut entry.path);
    })
}

/// Resolves the `..` components of an entry name lexically. At the root, `..` has no effect.
fn resolve_parent_components(name: &mut Vec<u8>) {
    let mut components: Vec<&[u8]> = Vec::new();
    let mut has_parent = false;
    for component in name.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." => {
                has_parent = true;
                components.pop();
            }
            other => components.push(other),
        }
    }
    if has_parent {
        components.insert(0, b".");
        *name = components.join(&b'/');
    }
}

fn unpack_entries(
    reader: impl Read,
    (root, dest_dir): (OwnedFd, &OwnedFd),
    options: &UnpackTarget,
    limits: UnpackLimits,
    rename: fn(&mut TarEntry),
) -> Result<bool, UnpackError> {
    let disk = PathBuf::from(format!("/proc/self/fd/{}", dest_dir.as_fd().as_raw_fd()));
    let mut writer = EntryWriter::new(root, (Path::new("/"), &disk), limits);
    writer.rules = Some(OverwriteRules {
        keep_kinds: options.keep_kinds,
    });
    let mut stream = TarStream::new(decompressed(reader)?);
    let mut entries = 0;
    while let Some(mut entry) = stream.next_entry()? {
        rename(&mut entry);
        entries += 1;
        if entries > limits.entries {
            return Err(UnpackError::TooManyEntries {
                limit: limits.entries,
            });
        }
        let reject = |problem| UnpackError::Entry {
            entry: String::from_utf8_lossy(&entry.path).into_owned(),
            problem,
        };
        let mut item = Item::from_entry(&entry)
            .and_then(Item::validate)
            .map_err(reject)?;
        item.read_sparse_map(&entry, &mut stream).map_err(reject)?;
        if item.path.as_os_str().is_empty() {
            continue;
        }
        item.path = options.base.join(&item.path);
        if let ItemKind::Hardlink(target) = &mut item.kind {
            *target = options.base.join(&target);
        }
        if let Some((uid, gid)) = options.owner {
            (item.meta.uid, item.meta.gid) = (uid, gid);
        }
        item.meta.uid = item.meta.uid.saturating_add(options.id_offset);
        item.meta.gid = item.meta.gid.saturating_add(options.id_offset);
        writer.write(&item, &mut stream)?;
    }
    writer.finish()?;
    Ok(stream.has_end_marker())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};
    use tar::{Builder, EntryType, Header};

    /// Builds an archive of text files, directories (trailing slash) and symlinks (`name -> target`).
    fn archive(entries: &[(&str, &str)]) -> Vec<u8> {
        let mut builder = Builder::new(Vec::new());
        for (name, text) in entries {
            let mut header = Header::new_gnu();
            header.set_mode(0o750);
            header.set_uid(7);
            header.set_gid(8);
            header.set_mtime(1000);
            header.set_size(0);
            match name.split_once(" -> ") {
                Some((name, target)) => {
                    header.set_entry_type(EntryType::Symlink);
                    builder.append_link(&mut header, name, target).unwrap();
                }
                None if name.ends_with('/') => {
                    header.set_entry_type(EntryType::Directory);
                    builder.append_data(&mut header, name, &b""[..]).unwrap();
                }
                None => {
                    header.set_size(text.len() as u64);
                    builder.append_data(&mut header, name, text.as_bytes()).unwrap();
                }
            }
        }
        builder.into_inner().unwrap()
    }

    fn put(root: &Path, base: &str, keep_kinds: bool, archive: &[u8]) -> Result<bool, UnpackError> {
        let open = |path: &Path| open_directory(rustix::fs::CWD, path).unwrap();
        let options = UnpackTarget {
            base: PathBuf::from(base),
            owner: None,
            id_offset: 0,
            keep_kinds,
        };
        let dest_dir = open(root);
        unpack_over(
            archive,
            (open(root), &dest_dir),
            &options,
            UnpackLimits::default(),
        )
    }

    #[test]
    fn merges_with_existing_files() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name: &str| scratch.path().join(name);
        fs::create_dir_all(path("var/old")).unwrap();
        fs::write(path("var/old/kept"), "kept").unwrap();
        fs::write(path("var/file"), "before").unwrap();
        let files = archive(&[("./", ""), ("old/", ""), ("old/.wh.kept", "x"), ("file", "after")]);
        assert!(put(scratch.path(), "var", true, &files).unwrap());
        let read = |name: &str| fs::read_to_string(path(name)).unwrap();
        assert_eq!(read("var/old/kept"), "kept");
        assert_eq!(
            (read("var/old/.wh.kept"), read("var/file")),
            ("x".to_owned(), "after".to_owned())
        );
        let owner = |name: &str| fs::metadata(path(name)).unwrap().uid();
        assert_eq!((owner("var"), owner("var/old"), owner("var/file")), (0, 7, 7));
    }

    #[test]
    fn symlinks_stay_in_root_and_kinds_are_kept() {
        let outside = tempfile::tempdir().unwrap();
        let root = outside.path().join("root");
        fs::create_dir_all(root.join("etc/dir")).unwrap();
        fs::write(outside.path().join("victim"), "safe").unwrap();
        symlink("../../..", root.join("up")).unwrap();
        symlink(outside.path(), root.join("out")).unwrap();
        symlink(outside.path().join("victim"), root.join("etc/victim")).unwrap();
        let files = archive(&[("up/a", "a"), ("out/b", "b"), ("etc/victim", "new")]);
        put(&root, "", true, &files).unwrap();
        assert_eq!(fs::read_to_string(outside.path().join("victim")).unwrap(), "safe");
        assert!(root.join("a").is_file() && !outside.path().join("b").exists());
        for (name, expect) in [
            ("etc/dir", "would replace one"),
            ("a/", "would replace something else"),
            ("up/", "would replace something else"),
            ("../x", "leaves the archive's root"),
        ] {
            let mut builder = Builder::new(Vec::new());
            let mut header = Header::new_gnu();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            let kind = if name.ends_with('/') {
                EntryType::Directory
            } else {
                EntryType::Regular
            };
            header.set_entry_type(kind);
            header.set_mode(0o755);
            header.set_size(0);
            header.set_cksum();
            builder.append(&header, &b""[..]).unwrap();
            let error = put(&root, "", true, &builder.into_inner().unwrap()).unwrap_err();
            assert!(error.to_string().contains(expect), "{name}: {error}");
        }
        put(&root, "", false, &archive(&[("etc/dir", "file")])).unwrap();
        assert!(root.join("etc/dir").is_file());
    }

    #[test]
    fn parent_components_stop_at_the_root() {
        for (name, expect) in [
            ("../a", "./a"),
            ("a/../../b/c", "./b/c"),
            ("..", "."),
            ("a/", "a/"),
        ] {
            let mut name = name.as_bytes().to_vec();
            resolve_parent_components(&mut name);
            assert_eq!(name, expect.as_bytes());
        }
    }

    #[test]
    fn detects_truncated_archive() {
        let scratch = tempfile::tempdir().unwrap();
        let whole = archive(&[("one", "1"), ("two", "2")]);
        assert!(!put(scratch.path(), "", true, &whole[..1024]).unwrap());
        assert!(put(scratch.path(), "", true, &whole[..1536]).is_err());
    }
}
