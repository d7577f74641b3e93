//! Checks that the state directory's file system supports overlay mounts.
//!
//! Mounts a detached overlay and tests layers, whiteouts, opaque directories and writes. Runs at daemon
//! startup, so that an unsuitable disk causes a clear error instead of a broken container later.

use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, XattrFlags};
use rustix::io::Errno;

use super::view;
use crate::content::disk::{DiskError, DiskResult, describe_disk};
use crate::content::tree::{list_names, open_directory};
use crate::content::{BlobStore, StageDir};
use crate::unpack::open_in_root;

/// The reason why a directory cannot hold containers.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The file system lacks a feature that overlayfs needs.
    #[error(
        "containers cannot be kept in {path}: {disk} {problem}; use a directory on ext4, xfs or btrfs for the state",
        path = path.display()
    )]
    Unsuitable {
        path: PathBuf,
        disk: String,
        problem: &'static str,
        #[source]
        source: Option<std::io::Error>,
    },
    /// The kernel lacks a feature that unpacking needs.
    #[error("this kernel lacks {feature}, which needs Linux {since} or newer")]
    Kernel {
        feature: &'static str,
        since: &'static str,
    },
    /// The probe itself failed.
    #[error("cannot check whether the state directory supports containers")]
    Disk(#[from] DiskError),
}

/// Runs the probe once per kernel and device. Success is recorded in `dir` to keep daemon startup fast.
pub(crate) fn probe_once(dir: &Path, content: &BlobStore) -> Result<(), ProbeError> {
    let marker = dir.join("probed");
    let device = std::fs::metadata(dir).on("read", dir)?.dev();
    let kernel = rustix::system::uname();
    let fingerprint = format!(
        "{} {} {device}\n",
        kernel.release().to_string_lossy(),
        kernel.version().to_string_lossy()
    );
    if std::fs::read_to_string(&marker).is_ok_and(|recorded| recorded == fingerprint) {
        return Ok(());
    }
    probe(&content.stage()?)?;
    std::fs::write(&marker, fingerprint).on("write", &marker)?;
    Ok(())
}

/// Runs all checks in `stage`.
pub(super) fn probe(stage: &StageDir) -> Result<(), ProbeError> {
    let dir = stage.path();
    let probe = Probe { dir };
    probe.check_kernel()?;
    probe.create_layers()?;
    let lower = dir.join("lower");
    let upper = dir.join("upper");
    let work = dir.join("work");
    let lowers = [dir.join("middle"), lower];
    let mounted = view::mount_overlay(&lowers, Some((&upper, &work)), false);
    let root =
        mounted.map_err(|error| probe.unsuitable("does not support overlay mounts", into_io_error(error)))?;
    probe.check_merged(&root)
}

fn into_io_error(error: DiskError) -> Option<std::io::Error> {
    match error {
        DiskError::Io { source, .. } => Some(source),
        full @ DiskError::Full { .. } => Some(std::io::Error::other(full)),
    }
}

struct Probe<'a> {
    dir: &'a Path,
}

impl Probe<'_> {
    fn check_kernel(&self) -> Result<(), ProbeError> {
        let root =
            rustix::fs::open(self.dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).on("open", self.dir)?;
        match open_in_root(&root, Path::new(""), OFlags::PATH | OFlags::CLOEXEC) {
            Err(Errno::NOSYS) => Err(ProbeError::Kernel {
                feature: "openat2",
                since: "5.6",
            }),
            _ => Ok(()),
        }
    }

    /// Creates two layers, with a whiteout and an opaque directory in the upper one.
    fn create_layers(&self) -> Result<(), ProbeError> {
        for name in ["lower/opaque", "middle/opaque", "upper", "work"] {
            let path = self.dir.join(name);
            std::fs::create_dir_all(&path).on("create", &path)?;
        }
        for name in ["lower/seen", "lower/hidden", "lower/opaque/hidden"] {
            let path = self.dir.join(name);
            std::fs::write(&path, b"lower").on("write", &path)?;
        }
        let middle = self.dir.join("middle");
        let opened =
            rustix::fs::open(&middle, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).on("open", &middle)?;
        rustix::fs::mknodat(&opened, "hidden", FileType::CharacterDevice, Mode::empty(), 0).map_err(
            |errno| {
                self.unsuitable(
                    "does not support device files, which layers need for whiteouts",
                    Some(errno.into()),
                )
            },
        )?;
        let opaque = middle.join("opaque");
        rustix::fs::setxattr(
            &opaque,
            crate::rootless::overlay_xattrs().opaque,
            b"y",
            XattrFlags::empty(),
        )
        .map_err(|errno| {
            self.unsuitable(
                "does not support extended attributes, which layers need for opaque directories",
                Some(errno.into()),
            )
        })
    }

    /// Checks reads and writes in the merged tree.
    fn check_merged(&self, root: &OwnedFd) -> Result<(), ProbeError> {
        let exists = |name: &str| rustix::fs::statat(root, name, AtFlags::SYMLINK_NOFOLLOW).is_ok();
        if !exists("seen") || exists("hidden") || exists("opaque/hidden") {
            return Err(self.unsuitable("shows files that upper layers hide", None));
        }
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CLOEXEC;
        let changed = rustix::fs::openat(root, "seen", flags, Mode::empty())
            .and_then(|file| rustix::io::write(&file, b"+").map(drop))
            .and_then(|()| rustix::fs::unlinkat(root, "seen", AtFlags::empty()))
            .and_then(|()| rustix::fs::mkdirat(root, "seen", Mode::from_raw_mode(0o755)))
            .and_then(|()| rustix::fs::renameat(root, "seen", root, "renamed"));
        changed.map_err(|errno| {
            self.unsuitable(
                "does not support writes through an overlay mount",
                Some(errno.into()),
            )
        })?;
        // Without `d_type` support, whiteouts would be listed as files.
        let listed = open_directory(root, ".").and_then(|root| list_names(&root));
        let mut listed = listed.on("list", self.dir)?;
        listed.sort();
        if listed == [c"opaque".to_owned(), c"renamed".to_owned()] {
            Ok(())
        } else {
            Err(self.unsuitable("lists files that upper layers hide", None))
        }
    }

    fn unsuitable(&self, problem: &'static str, source: Option<std::io::Error>) -> ProbeError {
        ProbeError::Unsuitable {
            path: self.dir.to_owned(),
            disk: describe_disk(self.dir),
            problem,
            source,
        }
    }
}
