//! Validates and decodes one archive entry before anything is written.
//!
//! Normalises names, decodes owners, times and xattrs, and recognises whiteouts.

use std::ffi::{CString, OsStr};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::Timespec;
use tar::EntryType;

use super::pax::PaxRecords;
use super::sparse::{SparseMap, parse_number, pax_sparse};
use super::stream::{TarEntry, TarStream};

/// Maximum length of a path component on the file systems that support overlayfs.
const MAX_NAME_BYTES: usize = 255;
/// Maximum length of a path or link target: `PATH_MAX` minus the NUL.
const MAX_PATH_BYTES: usize = 4095;
/// The kernel's `XATTR_SIZE_MAX`.
const MAX_XATTR_BYTES: usize = 65536;

/// The reason why an entry is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryProblem {
    #[error("its name leaves the archive's root (\"..\")")]
    NameEscapes,
    #[error("its name has a component of more than 255 bytes or more than 4095 bytes in all")]
    NameTooLong,
    #[error("its name is empty or holds a NUL byte")]
    NameEmpty,
    #[error("it is a hard link to {target:?}, which leaves the archive's root")]
    LinkEscapes { target: String },
    #[error("it is a hard link to {target:?}, which does not precede it in the archive")]
    LinkMissing { target: String },
    #[error("it is a hard link to {target:?}, which is a directory")]
    LinkToDirectory { target: String },
    #[error("its link target is empty, too long, or holds a NUL byte")]
    BadLinkTarget,
    #[error("its parent {parent:?} is not a directory")]
    ParentNotDirectory { parent: String },
    #[error("its path has a symbolic link loop")]
    LinkLoop,
    #[error("its type {0:?} is unknown")]
    UnknownType(char),
    #[error("its owner {0} is not a valid user or group number")]
    BadOwner(u64),
    #[error("its {0} cannot be read")]
    BadField(&'static str),
    #[error("its extended attribute {name:?} is not valid")]
    BadXattr { name: String },
    #[error("its extended attribute {name:?} cannot be set on this file system")]
    XattrUnsupported { name: String },
    #[error(
        "its owner {uid}:{gid} is beyond your subordinate IDs; enlarge your ranges in /etc/subuid and /etc/subgid, \
         then run `shoal dev down` and `shoal dev up`"
    )]
    UnmappedOwner { uid: u32, gid: u32 },
    #[error("it has an ACL only as text; create the archive with --xattrs, or without --acls")]
    TextAcl,
    #[error("it is a whiteout without a valid name")]
    BadWhiteout,
    #[error("it is a sparse file with a broken map: {0}")]
    BadSparse(&'static str),
    #[error("it would replace the root directory")]
    ReplacesRoot,
    #[error("it is not a directory, and would replace one")]
    ReplacesDirectory,
    #[error("it is a directory, and would replace something else")]
    ReplacesFile,
}

/// The type of file to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ItemKind {
    Directory,
    /// A regular file of this size.
    File(u64),
    Sparse(SparseMap),
    Symlink(CString),
    Hardlink(PathBuf),
    Char(u64),
    Block(u64),
    Fifo,
    /// Hides this name in the lower layers.
    Whiteout,
    /// Hides the contents of this directory in the lower layers.
    Opaque,
    /// An entry to skip, such as a volume label or aufs metadata.
    Ignored,
}

/// Owner, mode, modification time and xattrs.
#[derive(Debug, Clone)]
pub(crate) struct Meta {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) mtime: Timespec,
    pub(crate) xattrs: Vec<(CString, Vec<u8>)>,
}

/// A validated entry. An empty path is the root.
#[derive(Debug)]
pub(crate) struct Item {
    pub(crate) path: PathBuf,
    pub(crate) kind: ItemKind,
    pub(crate) meta: Meta,
}

impl Item {
    /// Decodes a layer entry. PAX sparse files stay `File` until `read_sparse_map`, because their map may be
    /// in the data.
    pub(crate) fn from_layer_entry(entry: &TarEntry) -> Result<Self, EntryProblem> {
        let Self { path, kind, meta } = Self::from_entry(entry)?;
        let (path, kind) = convert_whiteout(path, kind)?;
        Self { path, kind, meta }.validate()
    }

    /// Decodes an entry without interpreting whiteouts, for archives that are not layers.
    pub(super) fn from_entry(entry: &TarEntry) -> Result<Self, EntryProblem> {
        let raw = entry.pax.get(b"GNU.sparse.name").unwrap_or(&entry.path);
        Ok(Self {
            path: normalize_path(raw)?,
            kind: parse_kind(entry, raw)?,
            meta: parse_meta(entry)?,
        })
    }

    /// Turns a `File` into `Sparse` if it has a PAX sparse map, which may be at the start of its data.
    pub(super) fn read_sparse_map<R: Read>(
        &mut self,
        entry: &TarEntry,
        stream: &mut TarStream<R>,
    ) -> Result<(), EntryProblem> {
        if let ItemKind::File(size) = self.kind {
            let map = pax_sparse(&entry.pax, size, stream).map_err(EntryProblem::BadSparse)?;
            self.kind = map.map_or(ItemKind::File(size), ItemKind::Sparse);
        }
        Ok(())
    }

    pub(super) fn validate(self) -> Result<Self, EntryProblem> {
        let Self { path, kind, meta } = self;
        if path.as_os_str().is_empty()
            && !matches!(kind, ItemKind::Directory | ItemKind::Opaque | ItemKind::Ignored)
        {
            return Err(EntryProblem::ReplacesRoot);
        }
        Ok(Self { path, kind, meta })
    }
}

/// Normalises a path by removing leading and repeated slashes and `.`. Rejects any `..` component.
pub(crate) fn normalize_path(raw: &[u8]) -> Result<PathBuf, EntryProblem> {
    if raw.is_empty() || raw.contains(&0) {
        return Err(EntryProblem::NameEmpty);
    }
    if raw.len() > MAX_PATH_BYTES {
        return Err(EntryProblem::NameTooLong);
    }
    let mut path = PathBuf::new();
    for component in raw.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." => return Err(EntryProblem::NameEscapes),
            name if name.len() > MAX_NAME_BYTES => return Err(EntryProblem::NameTooLong),
            name => path.push(OsStr::from_bytes(name)),
        }
    }
    Ok(path)
}

fn parse_kind(entry: &TarEntry, raw: &[u8]) -> Result<ItemKind, EntryProblem> {
    let header = &entry.header;
    Ok(match header.entry_type() {
        EntryType::Directory => ItemKind::Directory,
        // Pre-POSIX archives mark directories with a trailing slash.
        EntryType::Regular if raw.ends_with(b"/") => ItemKind::Directory,
        EntryType::Regular | EntryType::Continuous => ItemKind::File(entry.size),
        EntryType::GNUSparse => {
            let (segments, real_size) = entry.gnu_sparse.clone().unwrap_or_default();
            let map = SparseMap::checked(segments, real_size, entry.size);
            ItemKind::Sparse(map.map_err(EntryProblem::BadSparse)?)
        }
        EntryType::Symlink => ItemKind::Symlink(link_target(&entry.link)?),
        EntryType::Link => {
            ItemKind::Hardlink(
                normalize_path(&entry.link).map_err(|_invalid| EntryProblem::LinkEscapes {
                    target: String::from_utf8_lossy(&entry.link).into_owned(),
                })?,
            )
        }
        EntryType::Char => ItemKind::Char(parse_device(entry)?),
        EntryType::Block => ItemKind::Block(parse_device(entry)?),
        EntryType::Fifo => ItemKind::Fifo,
        other => match other.as_byte() {
            // GNU extensions: `V` is a volume label, `D` a directory in an incremental backup.
            b'V' => ItemKind::Ignored,
            b'D' => ItemKind::Directory,
            byte => return Err(EntryProblem::UnknownType(char::from(byte))),
        },
    })
}

fn link_target(link: &[u8]) -> Result<CString, EntryProblem> {
    if link.is_empty() || link.len() > MAX_PATH_BYTES {
        return Err(EntryProblem::BadLinkTarget);
    }
    CString::new(link).map_err(|_nul| EntryProblem::BadLinkTarget)
}

fn parse_device(entry: &TarEntry) -> Result<u64, EntryProblem> {
    let bad = EntryProblem::BadField("device number");
    match (entry.header.device_major(), entry.header.device_minor()) {
        // Linux has 12 bits of major and 20 bits of minor numbers.
        (Ok(Some(major)), Ok(Some(minor))) if major < 1 << 12 && minor < 1 << 20 => {
            Ok(rustix::fs::makedev(major, minor))
        }
        _ => Err(bad),
    }
}

fn parse_meta(entry: &TarEntry) -> Result<Meta, EntryProblem> {
    let old = entry.header.as_old();
    let mode = match entry.header.entry_type().as_byte() {
        b'V' => 0,
        _ => entry
            .header
            .mode()
            .map_err(|_bad| EntryProblem::BadField("mode"))?,
    };
    let uid = parse_owner(&entry.pax, b"uid", blank_is_zero(&old.uid, entry.header.uid()))?;
    let gid = parse_owner(&entry.pax, b"gid", blank_is_zero(&old.gid, entry.header.gid()))?;
    let mtime = match entry.pax.get(b"mtime") {
        Some(text) => pax_time(text).ok_or(EntryProblem::BadField("modification time"))?,
        None => {
            let seconds = blank_is_zero(&old.mtime, entry.header.mtime())
                .map_err(|_bad| EntryProblem::BadField("modification time"))?;
            Timespec {
                // GNU tar writes a time before 1970 in two's complement.
                tv_sec: if old.mtime[0] == 0xff {
                    seconds.cast_signed()
                } else {
                    i64::try_from(seconds).unwrap_or(0)
                },
                tv_nsec: 0,
            }
        }
    };
    Ok(Meta {
        mode: mode & 0o7777,
        uid,
        gid,
        mtime,
        xattrs: parse_xattrs(&entry.pax, is_layer_xattr)?,
    })
}

/// Treats a blank numeric field as zero, as Docker does.
fn blank_is_zero(field: &[u8], parsed: std::io::Result<u64>) -> std::io::Result<u64> {
    if field.iter().all(|byte| matches!(byte, 0 | b' ')) {
        return Ok(0);
    }
    parsed
}

fn parse_owner(pax: &PaxRecords, key: &[u8], header: std::io::Result<u64>) -> Result<u32, EntryProblem> {
    let number = match pax.number(key) {
        Ok(Some(number)) => number,
        Ok(None) => header.map_err(|_bad| EntryProblem::BadField("owner"))?,
        Err(_) => return Err(EntryProblem::BadField("owner")),
    };
    match u32::try_from(number) {
        // `chown` treats `u32::MAX` as "do not change".
        Ok(number) if number != u32::MAX => Ok(number),
        _ => Err(EntryProblem::BadOwner(number)),
    }
}

/// Parses a PAX time: seconds with an optional sign and fraction.
fn pax_time(text: &[u8]) -> Option<Timespec> {
    let (negative, text) = match text.strip_prefix(b"-") {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let point = text.iter().position(|byte| *byte == b'.');
    let (whole, fraction) = match point {
        Some(point) => (&text[..point], &text[point + 1..]),
        None => (text, &b""[..]),
    };
    let seconds = i64::try_from(parse_number(whole).ok()?).ok()?;
    if !fraction.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let digits: Vec<u8> = fraction
        .iter()
        .copied()
        .chain(std::iter::repeat(b'0'))
        .take(9)
        .collect();
    let nanos = i64::try_from(parse_number(&digits).ok()?).ok()?;
    Some(match (negative, nanos) {
        (false, _) => Timespec {
            tv_sec: seconds,
            tv_nsec: nanos,
        },
        (true, 0) => Timespec {
            tv_sec: -seconds,
            tv_nsec: 0,
        },
        (true, _) => Timespec {
            tv_sec: -seconds - 1,
            tv_nsec: 1_000_000_000 - nanos,
        },
    })
}

/// Returns whether an xattr is safe to restore. Those that the kernel or overlayfs interpret (`trusted.*`,
/// `user.overlay.*`, security labels) are dropped, since an archive could abuse them.
fn is_layer_xattr(name: &[u8]) -> bool {
    (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."))
        || matches!(
            name,
            b"security.capability" | b"system.posix_acl_access" | b"system.posix_acl_default"
        )
}

pub(super) fn parse_xattrs(
    pax: &PaxRecords,
    is_allowed: fn(&[u8]) -> bool,
) -> Result<Vec<(CString, Vec<u8>)>, EntryProblem> {
    let mut allowed = Vec::new();
    for (name, value) in pax.with_prefix(b"SCHILY.xattr.") {
        if !is_allowed(name) {
            continue;
        }
        let bad = || EntryProblem::BadXattr {
            name: String::from_utf8_lossy(name).into_owned(),
        };
        if name.len() > MAX_NAME_BYTES || value.len() > MAX_XATTR_BYTES {
            return Err(bad());
        }
        // GNU tar escapes these two characters.
        let decoded = std::str::from_utf8(name).map(|name| name.replace("%3D", "=").replace("%25", "%"));
        let name = decoded.as_ref().map_or(name, String::as_bytes);
        allowed.push((CString::new(name).map_err(|_nul| bad())?, value.to_vec()));
    }
    Ok(allowed)
}

/// Recognises whiteouts (OCI image specification, "Whiteouts").
fn convert_whiteout(path: PathBuf, kind: ItemKind) -> Result<(PathBuf, ItemKind), EntryProblem> {
    let Some(hidden) = path
        .file_name()
        .and_then(|name| name.as_bytes().strip_prefix(b".wh."))
    else {
        return Ok((path, kind));
    };
    let parent = path.parent().unwrap_or(Path::new("")).to_owned();
    match hidden {
        b".wh..opq" => Ok((parent, ItemKind::Opaque)),
        // Other `.wh..wh.*` names, files or directories, are aufs metadata.
        _ if hidden.starts_with(b".wh.") => Ok((path, ItemKind::Ignored)),
        b"" | b"." | b".." => Err(EntryProblem::BadWhiteout),
        _ => Ok((parent.join(OsStr::from_bytes(hidden)), ItemKind::Whiteout)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normalizes_names_and_rejects_escapes() {
        for (raw, expect) in [
            ("./a/b", Ok("a/b")),
            ("/a//b/", Ok("a/b")),
            (".", Ok("")),
            ("a/../b", Err(EntryProblem::NameEscapes)),
            ("../x", Err(EntryProblem::NameEscapes)),
            ("a/..", Err(EntryProblem::NameEscapes)),
            ("", Err(EntryProblem::NameEmpty)),
            ("a\0b", Err(EntryProblem::NameEmpty)),
        ] {
            assert_eq!(
                normalize_path(raw.as_bytes()),
                expect.map(PathBuf::from),
                "{raw:?}"
            );
        }
        assert_eq!(
            normalize_path("n".repeat(256).as_bytes()),
            Err(EntryProblem::NameTooLong)
        );
        assert_eq!(
            normalize_path("n/".repeat(2100).as_bytes()),
            Err(EntryProblem::NameTooLong)
        );
    }

    #[test]
    fn parses_fractional_and_negative_times() {
        for (text, expect) in [
            ("0", Some((0, 0))),
            ("12.5", Some((12, 500_000_000))),
            ("12.1234567891", Some((12, 123_456_789))),
            ("-1", Some((-1, 0))),
            ("-1.25", Some((-2, 750_000_000))),
            ("1.x", None),
            ("", None),
        ] {
            let found = pax_time(text.as_bytes()).map(|time| (time.tv_sec, time.tv_nsec));
            assert_eq!(found, expect, "{text}");
        }
    }
}
