//! The files behind a copy, and their loop devices. The metadata has its own file, so that the image mounts without DRBD.

use crate::{FIRST_MINOR, Resource, programs::run, status::block_size};
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags};
use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
};

impl Resource {
    pub fn image(&self) -> PathBuf {
        self.dir.join("image")
    }

    /// Returns the size of the image's loop device.
    pub fn allocated(&self) -> u64 {
        block_size(&self.loops()[1])
    }

    /// Returns the devices of the metadata and of the image.
    pub(crate) fn loops(&self) -> [String; 2] {
        [0, 1].map(|it| format!("/dev/loop{}", FIRST_MINOR + 2 * self.number + it))
    }

    /// Creates or grows the files and their devices.
    pub async fn allocate(&self, size: u64) -> io::Result<()> {
        // One bit for each block, and the activity log.
        let files = [
            (
                self.dir.join("metadata"),
                (size >> 15).next_multiple_of(1 << 20) + (1 << 20),
            ),
            (self.image(), size),
        ];
        for (device, (path, bytes)) in self.loops().iter().zip(files) {
            let file = path.clone();
            tokio::task::spawn_blocking(move || reserve(&file, bytes)).await??;
            if block_size(device) > 0 {
                self.check_owner(device)?;
                run("losetup", ["--set-capacity", device]).await?;
                continue;
            }
            run("losetup", [Path::new(device), &path]).await?;
            // Some file systems lack direct I/O. The device still passes flushes on then.
            drop(run("losetup", ["--direct-io=on", device]).await);
            // A discard would give the reserved space away.
            std::fs::write(
                format!("{}/queue/discard_max_bytes", device.replace("/dev", "/sys/block")),
                "0",
            )?;
        }
        Ok(())
    }

    /// Fails if another program or another mirror has the devices of this number.
    pub fn check_devices(&self) -> io::Result<()> {
        self.loops().iter().try_for_each(|it| self.check_owner(it))?;
        if self.status()?.is_some() && !self.run_dir().exists() {
            return Err(io::Error::other(format!(
                "{} is in use by another resource",
                self.device()
            )));
        }
        Ok(())
    }

    /// Returns whether a file has been deleted. The copy then lasts only until its device is released.
    pub fn is_deleted(&self) -> bool {
        self.loops()
            .iter()
            .any(|it| backing_file(it).ends_with(" (deleted)\n"))
    }

    fn check_owner(&self, device: &str) -> io::Result<()> {
        let file = backing_file(device);
        match Path::new(&file).parent() {
            Some(dir) if dir.file_name() != self.dir.file_name() => Err(io::Error::other(format!(
                "{device} is in use for {}",
                file.trim()
            ))),
            _ => Ok(()),
        }
    }

    pub(crate) async fn release_loops(&self) -> io::Result<()> {
        for device in self.loops() {
            if block_size(&device) > 0 {
                run("losetup", ["--detach", &device]).await?;
            }
        }
        Ok(())
    }
}

fn backing_file(device: &str) -> String {
    std::fs::read_to_string(format!(
        "{}/loop/backing_file",
        device.replace("/dev", "/sys/block")
    ))
    .unwrap_or_default()
}

fn reserve(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    let old = file.metadata()?.len();
    if old >= bytes {
        return Ok(());
    }
    // Btrfs would need new space for each write. Other file systems refuse the flag.
    let _unsupported = ioctl_getflags(&file).and_then(|it| ioctl_setflags(&file, it | IFlags::NOCOW));
    if let Err(error) = fallocate(&file, FallocateFlags::empty(), old, bytes - old) {
        file.set_len(old)?;
        return Err(io::Error::other(format!(
            "cannot reserve {} MiB: {error}",
            (bytes - old) >> 20
        )));
    }
    file.sync_all()
}
