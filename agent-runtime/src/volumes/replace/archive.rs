//! Reads and writes the contents of a volume or data folder as a tar archive.

use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{Gid, Mode, Timespec, Uid};
use shoal_images::content::disk::DiskResult;
use shoal_images::content::tree::open_directory;
use shoal_images::unpack::unpack_volume;

use super::DataPlace;
use super::folder::RESERVED_DIR;
use crate::files::FilesError;
use crate::files::pack::pack_volume;

impl DataPlace {
    /// Writes the archive of `dir` without the end-of-archive marker, and blocks meanwhile. Returns whether a file
    /// changed between the start and the moment at which it had been read.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or if `output` fails.
    pub fn pack(dir: &Path, output: impl Write) -> Result<bool, FilesError> {
        // The kernel takes the times of files from this clock.
        let now = rustix::time::clock_gettime(rustix::time::ClockId::RealtimeCoarse);
        pack_since(dir, now, output)
    }

    /// Creates `copy` from an archive, and blocks until it is on disk. If the archive has no entry for its root,
    /// `copy` gets the owner and mode of `previous`.
    ///
    /// # Errors
    /// Fails if the archive is incomplete or has a forbidden entry, or on a disk error.
    pub fn unpack(archive: impl Read, copy: &Path, previous: Option<&Path>) -> Result<(), FilesError> {
        std::fs::create_dir(copy).on("create", copy)?;
        let top = open_directory(rustix::fs::CWD, copy).on("open", copy)?;
        let previous = previous.and_then(|dir| dir.metadata().ok());
        if let Some(previous) = &previous {
            let uid = Uid::from_raw(previous.uid());
            let gid = Gid::from_raw(previous.gid());
            rustix::fs::fchown(&top, Some(uid), Some(gid)).on("set the owner of", copy)?;
        }
        let mode = previous.map_or(0o755, |previous| previous.permissions().mode());
        rustix::fs::fchmod(&top, Mode::from_raw_mode(mode)).on("set the mode of", copy)?;
        unpack_volume(io::BufReader::new(archive), copy)?;
        Ok(rustix::fs::syncfs(&top).on("write", copy)?)
    }
}

fn pack_since(dir: &Path, start: Timespec, output: impl Write) -> Result<bool, FilesError> {
    let top = open_directory(rustix::fs::CWD, dir).on("open", dir)?;
    pack_volume(&top, Path::new(RESERVED_DIR), start, output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{XattrFlags, getxattr, setxattr};
    use std::fs;

    fn at(tv_sec: i64) -> Timespec {
        Timespec { tv_sec, tv_nsec: 0 }
    }

    #[test]
    fn attributes_survive_a_round_trip() {
        let root = tempfile::tempdir().unwrap();
        let from = root.path().join("from");
        let to = root.path().join("to");
        fs::create_dir_all(from.join(RESERVED_DIR)).unwrap();
        fs::write(from.join("file"), "rows").unwrap();
        fs::hard_link(from.join("file"), from.join("same")).unwrap();
        std::os::unix::fs::symlink("/absent", from.join("link")).unwrap();
        let sparse = fs::File::create(from.join("sparse")).unwrap();
        sparse.set_len(20 << 20).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&sparse, b"middle", 5_000_000).unwrap();
        let early = std::time::UNIX_EPOCH - std::time::Duration::from_millis(1250);
        fs::File::open(from.join("file"))
            .unwrap()
            .set_modified(early)
            .unwrap();
        for name in ["", "file"] {
            std::os::unix::fs::chown(from.join(name), Some(70), Some(3_000_000)).unwrap();
            fs::set_permissions(from.join(name), fs::Permissions::from_mode(0o2750)).unwrap();
        }
        let xattrs = [
            ("user.a=%25", true),
            ("trusted.overlay.opaque", true),
            ("trusted.shoal.data", false),
        ];
        for (name, _) in xattrs {
            setxattr(&from, name, b"y\n", XattrFlags::empty()).unwrap();
        }
        let mut archive = Vec::new();
        assert!(!pack_since(&from, at(i64::MAX), &mut archive).unwrap());
        assert!(pack_since(&from, at(0), io::sink()).unwrap());
        let unmarked = DataPlace::unpack(&archive[..], &root.path().join("cut"), None);
        assert!(unmarked.unwrap_err().to_string().contains("cut off"));

        assert!(archive.len() < 4 << 20);
        assert!(archive.starts_with(b"././@PaxHeader"));
        archive.extend([0; 1024]);
        DataPlace::unpack(&archive[..], &to, None).unwrap();
        let describe = |path: &Path| {
            let it = path.symlink_metadata().unwrap();
            (
                it.mode(),
                it.uid(),
                it.gid(),
                it.modified().unwrap(),
                fs::read(path).ok(),
            )
        };
        for name in ["", "file", "same", "link", "sparse"] {
            assert_eq!(describe(&to.join(name)), describe(&from.join(name)), "{name}");
        }
        for (name, is_kept) in xattrs {
            assert_eq!(getxattr(&to, name, &mut [0; 8][..]).is_ok(), is_kept, "{name}");
        }
        assert_eq!(to.join("same").metadata().unwrap().nlink(), 2);
        assert!(!to.join(RESERVED_DIR).exists());
    }
}
