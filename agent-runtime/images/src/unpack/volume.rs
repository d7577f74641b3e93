//! Unpacks an archive as the contents of a volume.
//!
//! The safety checks are those for layers. Whiteouts are ordinary files, and the archive must be complete.

use std::io::{self, Read};
use std::path::Path;

use super::apply::EntryWriter;
use super::entry::{EntryProblem, Item, ItemKind, parse_xattrs};
use super::{TarError, TarStream, UnpackError, UnpackLimits, decompressed};
use crate::content::disk::DiskResult;
use crate::content::tree::open_directory;

/// A volume's size is limited by the free space. The number of entries only bounds an endless stream.
const LIMITS: UnpackLimits = UnpackLimits {
    entries: 1 << 32,
    bytes: i64::MAX.unsigned_abs(),
};

/// Maximum padding after the end-of-archive marker. Tar pads to its record size, which is 10 KiB by default.
const MAX_PADDING_BYTES: u64 = 16 << 20;

/// Returns whether archives of volumes carry the xattr. Those that describe the machine's own copy are left out.
pub fn is_volume_xattr(name: &[u8]) -> bool {
    let is_carried = name.starts_with(b"user.")
        || name.starts_with(b"system.posix_acl_")
        || name == b"security.capability"
        || name.starts_with(b"trusted.");
    is_carried && !crate::rootless::is_mark(name)
}

/// Unpacks `reader`, optionally compressed, into the empty directory `dest`. An entry `./` sets the attributes
/// of `dest`. The caller removes `dest` on error.
pub fn unpack_volume(reader: impl Read, dest: &Path) -> Result<(), UnpackError> {
    let root = open_directory(rustix::fs::CWD, dest).on("open", dest)?;
    let mut writer = EntryWriter::new(root, (Path::new("."), dest), LIMITS);
    let mut stream = TarStream::new(decompressed(reader)?);
    let mut entries = 0;
    let mut deferred = Vec::new();
    while let Some(entry) = stream.next_entry()? {
        entries += 1;
        if entries > LIMITS.entries {
            return Err(UnpackError::TooManyEntries {
                limit: LIMITS.entries,
            });
        }
        let reject = |problem| UnpackError::Entry {
            entry: String::from_utf8_lossy(&entry.path).into_owned(),
            problem,
        };
        let mut item = Item::from_entry(&entry)
            .and_then(Item::validate)
            .map_err(reject)?;
        item.meta.xattrs = parse_xattrs(&entry.pax, is_volume_xattr).map_err(reject)?;
        let has = |prefix| entry.pax.with_prefix(prefix).next().is_some();
        if has(b"SCHILY.acl.") && !has(b"SCHILY.xattr.system.posix_acl_") {
            return Err(reject(EntryProblem::TextAcl));
        }
        item.read_sparse_map(&entry, &mut stream).map_err(reject)?;
        // The files in a directory would inherit its default ACL, so that is set last.
        let mut xattrs = item.meta.xattrs.iter();
        if item.kind == ItemKind::Directory && xattrs.any(|(name, _)| name == c"system.posix_acl_default") {
            deferred.push(item);
        } else {
            writer.write(&item, &mut stream)?;
        }
    }
    for item in deferred.iter().rev() {
        writer.write(item, &mut stream)?;
    }
    writer.finish()?;
    Ok(check_end(stream, entries)?)
}

/// Reads the stream to its end, which also verifies the checksum of a compressed archive.
fn check_end(stream: TarStream<impl Read>, entries: u64) -> Result<(), TarError> {
    let offset = stream.offset();
    if !stream.has_end_marker() {
        return Err(TarError::Truncated { offset });
    }
    let mut rest = stream.into_reader().take(MAX_PADDING_BYTES);
    let mut padding = Vec::new();
    match rest.read_to_end(&mut padding) {
        Ok(_) => {}
        // When BSD tar writes to a pipe, it pads the compressed stream. The checksum precedes the padding.
        Err(error) if error.to_string() == "invalid gzip header" => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Err(TarError::Truncated { offset });
        }
        Err(source) => return Err(TarError::Read { offset, source }),
    }
    let problem = if rest.limit() == 0 || padding.iter().any(|byte| *byte != 0) {
        "more data after the end-of-archive marker"
    } else if entries == 0 {
        "no entry before the end-of-archive marker"
    } else {
        return Ok(());
    };
    Err(TarError::Malformed {
        problem: problem.to_owned(),
        offset,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::TarBuilder;
    use std::io::Write as _;

    #[test]
    fn accepts_only_complete_archives() {
        let plain = TarBuilder::new().file(".wh.a", b"1").file("./b/c", b"2").end();
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&plain).unwrap();
        let gzip = encoder.finish().unwrap();
        let mut corrupt = gzip.clone();
        corrupt[gzip.len() - 6] ^= 1;
        for archive in [&plain, &gzip, &[&gzip[..], &[0; 900]].concat()] {
            let dir = tempfile::tempdir().unwrap();
            unpack_volume(&archive[..], dir.path()).unwrap();
            assert_eq!(std::fs::read(dir.path().join(".wh.a")).unwrap(), b"1");
            assert_eq!(std::fs::read(dir.path().join("b/c")).unwrap(), b"2");
        }
        for (archive, expected) in [
            (&[][..], "cut off"),
            (&plain[..1024], "cut off"),
            (&gzip[..gzip.len() - 3], "cut off"),
            (&corrupt, "cannot read"),
            (&plain.repeat(2), "more data"),
            (&[0; 1024], "no entry"),
        ] {
            let error = unpack_volume(archive, tempfile::tempdir().unwrap().path()).unwrap_err();
            assert!(error.to_string().contains(expected), "{expected}: {error}");
        }
    }
}
