//! The ext4 file system on a primary. Except for `is_mounted`, these calls wait while DRBD has suspended I/O.

use crate::{
    Resource,
    programs::{run, unless_missing},
};
use rustix::mount::{MountFlags, UnmountFlags};
use std::{fs, io, os::unix::fs::FileExt, path::PathBuf};
use tokio::task::spawn_blocking;

/// Those that Linux 5.12 has, whatever the defaults of the node's e2fsprogs are.
const FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// The position of `s_state` in the superblock, and its flag `EXT4_ERROR_FS`.
const STATE_OFFSET: u64 = 1024 + 0x3a;
const HAS_ERRORS: u8 = 2;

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
        repair(&self.device()).await?;
        let device = self.device();
        let point = self.mount_point();
        let marker = self.run_dir().join("mounted");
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
        let point = self.mount_point();
        let marker = self.run_dir().join("mounted");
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
        // Recent kernels refuse writes after an error without setting the flag.
        let errors = fs::read_to_string(format!("/sys/fs/ext4/drbd{}/errors_count", self.minor()));
        if it.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY)
            || errors.is_ok_and(|it| it.trim() != "0")
        {
            return Err(io::Error::other(
                "the file system has become read-only after an error in the kernel's log; `shoal volume move` repairs it",
            ));
        }
        let used = |free: u64, all: u64| all.saturating_sub(free) * 100 / all.max(1);
        Ok(used(it.f_bavail, it.f_blocks)
            .max(used(it.f_ffree, it.f_files))
            .try_into()
            .unwrap_or(100))
    }
}

/// Makes the repairs that a boot would make, if the kernel has recorded an error. Fails if they need a human.
async fn repair(device: &str) -> io::Result<()> {
    if !has_errors(device).await? {
        return Ok(());
    }
    // Its exit code is not zero after a successful repair either.
    let result = run("e2fsck", ["-p", device]).await;
    if has_errors(device).await? { result } else { Ok(()) }
}

async fn has_errors(device: &str) -> io::Result<bool> {
    let device = device.to_owned();
    let mut state = [0];
    spawn_blocking(move || {
        fs::File::open(device)?.read_exact_at(&mut state, STATE_OFFSET)?;
        Ok(state[0] & HAS_ERRORS != 0)
    })
    .await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_safe_repairs_are_made() {
        for (damage, is_safe) in [("set_inode_field <2> links_count 9", true), ("clri <2>", false)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let path = file.path().to_str().unwrap();
            run("mkfs.ext4", ["-qF", path, "8M"]).await.unwrap();
            assert!(!has_errors(path).await.unwrap());
            for request in [damage, "set_super_value state 3"] {
                run("debugfs", ["-wR", request, path]).await.unwrap();
            }
            assert_eq!(repair(path).await.is_ok(), is_safe);
            assert_eq!(run("e2fsck", ["-fn", path]).await.is_ok(), is_safe);
        }
    }
}
