//! The ext4 file system on a primary. Except for `is_mounted`, these calls wait while DRBD has suspended I/O.

use crate::{
    Resource,
    programs::{run, unless_missing},
};
use rustix::mount::{MountFlags, UnmountFlags};
use std::{fs, io, path::PathBuf};
use tokio::task::spawn_blocking;

/// Those that Linux 5.12 has, whatever the defaults of the node's e2fsprogs are.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

impl Resource {
    pub fn mount_point(&self) -> PathBuf {
        self.dir.join("mount")
    }

    pub fn is_mounted(&self) -> bool {
        self.run_dir().join("mounted").exists()
    }

    pub async fn format(&self) -> io::Result<()> {
        run(
            "mkfs.ext4",
            [
                "-qF",
                "-m0",
                "-b4096",
                "-I256",
                "-i16384",
                "-Enodiscard",
                "-O",
                FEATURES,
                &self.device(),
            ],
        )
        .await
    }

    pub async fn mount(&self) -> io::Result<()> {
        let (device, point, marker) = (self.device(), self.mount_point(), self.run_dir().join("mounted"));
        spawn_blocking(move || {
            fs::create_dir_all(&point)?;
            // The inode tables are zeros already, and zeroing them would punch holes into the image.
            match rustix::mount::mount(
                device,
                &point,
                "ext4",
                MountFlags::NOATIME,
                c"errors=remount-ro,noinit_itable",
            ) {
                Err(rustix::io::Errno::BUSY) if point.join("lost+found").exists() => {}
                result => result?,
            }
            fs::write(marker, "")
        })
        .await?
    }

    pub async fn unmount(&self) -> io::Result<()> {
        let (point, marker) = (self.mount_point(), self.run_dir().join("mounted"));
        spawn_blocking(move || {
            // A deposed primary cannot sync, and the volume may not be mounted. If it stays mounted, the removal fails.
            drop(fs::File::open(&point).map(rustix::fs::syncfs));
            let _absent = rustix::mount::unmount(&point, UnmountFlags::DETACH);
            // This also unmounts it in the containers that have mounted the host's root.
            match fs::remove_dir(point) {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(error),
                _ => unless_missing(fs::remove_file(marker)),
            }
        })
        .await?
    }

    /// Grows the mounted file system to the device's size.
    pub async fn grow(&self) -> io::Result<()> {
        run("resize2fs", [self.device()]).await
    }

    /// Returns the used percentage of the space or of the inodes, whichever is higher.
    pub async fn used_percent(&self) -> io::Result<u32> {
        let point = self.mount_point();
        let it = spawn_blocking(move || rustix::fs::statvfs(point)).await??;
        if it.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
            return Err(io::Error::other(
                "the file system has become read-only after an error; see the kernel's log",
            ));
        }
        let used = |free: u64, all: u64| all.saturating_sub(free) * 100 / all.max(1);
        Ok(used(it.f_bavail, it.f_blocks)
            .max(used(it.f_ffree, it.f_files))
            .try_into()
            .unwrap_or(100))
    }
}
