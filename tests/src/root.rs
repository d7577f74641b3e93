//! The root file system of a simulated host: an overlay on the real machine's, created by
//! `xtask/scripts/private-root`.
//!
//! To put a file on one host only, write it below `host.dir()`, which the test and that host see at the same
//! path, or call `host.write_file` with any other path. Other hosts see neither, and no host sees the
//! machine's `/tmp` or `/var/tmp`. All hosts can read the source tree and the binaries. `host.mount_shared`
//! gives several hosts one writable directory.

use crate::{Host, dist, holder::NamespaceHolder};
use anyhow::{Context, Result};
use rustix::{
    fs::CWD,
    mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree},
};
use std::{fs, path::Path, process::Command};
use tempfile::TempDir;

/// The mounts that survive a power-off. Each boot starts with a copy of this mount namespace.
#[derive(Debug)]
pub(crate) struct RootFileSystem {
    pub(crate) mounts: NamespaceHolder,
    _layers: TempDir,
}

impl RootFileSystem {
    /// Creates a root file system that has the real machine's `dir` at the same path. If `disk_size` is set,
    /// a tmpfs or ext4 of that size is mounted on `dir/disk`.
    pub(crate) fn new(dir: &Path, disk_size: Option<&str>, ext4: bool) -> Result<Self> {
        let layers = tempfile::Builder::new()
            .prefix("shoal-root-")
            .tempdir_in("/var/tmp")?;
        let tree = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize()?;
        let programs = dist().canonicalize();
        let programs = programs.context("no programs: run `cargo xtask build --dev`")?;
        let mut command = Command::new(tree.join("xtask/scripts/private-root"));
        command.arg(layers.path());
        command.arg("--read-only").arg(tree);
        command.arg("--read-only").arg(programs);
        command.arg("--bind").args([dir, dir]).arg("--");
        let disk = dir.join("disk");
        fs::create_dir(&disk)?;
        let setup = disk_size.map(|size| {
            if ext4 {
                format!(
                    "mkfs.ext4 -q {0}.img {size} >/dev/null && mount -o loop {0}.img {0}",
                    disk.display()
                )
            } else {
                format!("mount -t tmpfs -o size={size} disk {}", disk.display())
            }
        });
        Ok(Self {
            mounts: NamespaceHolder::start_with(&mut command, &setup.unwrap_or_default())?,
            _layers: layers,
        })
    }
}

impl Host {
    /// Writes a file on this host only, creating its parent directory.
    pub fn write_file(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> Result<()> {
        let path = path.as_ref();
        let content = content.as_ref();
        let written = self.holder.inside(|| {
            let created = Vec::from_iter(
                path.ancestors()
                    .take_while(|path| self.is_rootless() && !path.exists()),
            );
            fs::create_dir_all(path.parent().context("the path has no parent")?)?;
            fs::write(path, content)?;
            created.into_iter().try_for_each(crate::user::give_to_user)
        });
        written.with_context(|| format!("cannot write {} on {}", path.display(), self.name()))
    }

    /// Reads a file of this host.
    pub fn read_file(&self, path: impl AsRef<Path>) -> Result<String> {
        let path = path.as_ref();
        let content = self.holder.inside(|| Ok(fs::read_to_string(path)?));
        content.with_context(|| format!("cannot read {} on {}", path.display(), self.name()))
    }

    /// Mounts a directory of the machine, such as another host's `dir()`, at the same path on this host.
    pub fn mount_shared(&self, dir: &Path) -> Result<()> {
        for namespace in [&self.root.mounts, &self.holder] {
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            let mount = open_tree(CWD, dir, flags)?;
            namespace.inside(|| {
                fs::create_dir_all(dir)?;
                move_mount(&mount, "", CWD, dir, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
                Ok(())
            })?;
        }
        Ok(())
    }
}
