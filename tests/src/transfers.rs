//! Helpers for observing how images travel between hosts: an incompressible image, and each host's traffic.

use crate::{Host, busybox_root};
use anyhow::{Context, Result};
use std::{
    fs::{self, File},
    io::{Read, Write},
};

/// The size of the two empty blocks that end a tar archive.
const TAR_END_BYTES: usize = 1024;

impl Host {
    /// Imports busybox with a file of random bytes, and returns the size of the layer.
    pub fn import_random(&self, reference: &str, bytes: u64) -> Result<u64> {
        let path = self.dir().join("random.tar");
        let busybox = busybox_root()?;
        let mut file = File::create(&path)?;
        file.write_all(&busybox[..busybox.len() - TAR_END_BYTES])?;
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(bytes);
        let mut archive = tar::Builder::new(file);
        archive.append_data(&mut header, "random", File::open("/dev/urandom")?.take(bytes))?;
        let size = archive.into_inner()?.metadata()?.len();
        self.shoal(&["image", "import", &path.display().to_string(), reference])?;
        fs::remove_file(path)?;
        Ok(size)
    }

    /// Returns the number of bytes that the host has sent to its `Lan`.
    pub fn bytes_sent(&self) -> Result<u64> {
        let table = fs::read_to_string(format!("/proc/{}/net/dev", self.holder.id()))?;
        let row = table
            .lines()
            .find_map(|line| line.trim_start().strip_prefix("lan:"));
        // Eight columns about received packets come first.
        let sent = row.and_then(|row| row.split_whitespace().nth(8));
        Ok(sent.with_context(|| table.clone())?.parse()?)
    }
}
