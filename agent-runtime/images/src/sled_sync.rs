//! Makes the writes of a sled database survive a power failure.
//!
//! sled's `flush` only calls `sync_file_range` on its log, which syncs neither the file's metadata nor the disk's cache. sled
//! never syncs its directory, its `conf` file, or the files in `blobs`, which hold pages larger than 128 KiB.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Syncs the files of one open database.
#[derive(Debug)]
pub struct SledSync {
    log: File,
    blob_dir: PathBuf,
    /// The blob files that are already synced. Once is enough: sled writes each blob once and does not reuse
    /// a name while the database is open.
    synced_blobs: BTreeSet<PathBuf>,
}

impl SledSync {
    /// Syncs the files that sled created when it opened the database at `path`.
    ///
    /// # Errors
    /// When a file cannot be synced.
    pub fn new(path: &Path) -> io::Result<Self> {
        for created in [path.join("conf"), path.to_owned(), path.join("..")] {
            File::open(created)?.sync_all()?;
        }
        Ok(Self {
            log: File::open(path.join("db"))?,
            blob_dir: path.join("blobs"),
            synced_blobs: BTreeSet::new(),
        })
    }

    /// Flushes `db` and returns once all its writes are durable. No other thread may write meanwhile.
    ///
    /// # Errors
    /// When a write or a sync fails.
    pub fn flush(&mut self, db: &sled::Db) -> sled::Result<()> {
        // Blobs come first, so that a durable log never refers to a lost blob.
        self.sync_new_blobs()?;
        db.flush()?;
        Ok(self.log.sync_data()?)
    }

    fn sync_new_blobs(&mut self) -> io::Result<()> {
        let blobs = fs::read_dir(&self.blob_dir)?.map(|entry| Ok(entry?.path()));
        let blobs = blobs.collect::<io::Result<BTreeSet<_>>>()?;
        for blob in blobs.difference(&self.synced_blobs) {
            match File::open(blob) {
                // sled removes obsolete blobs in the background.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => file?.sync_data()?,
            }
        }
        if !blobs.is_subset(&self.synced_blobs) {
            File::open(&self.blob_dir)?.sync_all()?;
        }
        self.synced_blobs = blobs;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reopening;
    use std::io::Read;
    use std::process::{Child, Command, Stdio};

    /// Mounts a disk image in the mount namespace of a child, which exits when its input is closed.
    fn mount(image: &Path) -> (Child, PathBuf) {
        let script = r#"mount -o loop,commit=600 "$0" /mnt && echo && exec cat"#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(image);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let database = format!("/proc/{}/root/mnt/database", child.id());
        (child, database.into())
    }

    /// Simulates a power failure by copying a mounted disk image: the copy has only the blocks that were
    /// written to the device.
    #[test]
    fn small_and_large_values_survive_power_failure() {
        let scratch = tempfile::tempdir().unwrap();
        let image = scratch.path().join("image");
        let copy = scratch.path().join("copy");
        File::create(&image).unwrap().set_len(16 << 20).unwrap();
        let status = Command::new("mkfs.ext4").arg("-q").arg(&image).status();
        assert!(status.unwrap().success());
        let values = [("small", vec![1; 10]), ("large", vec![2; 200 << 10])];

        let (mut before, path) = mount(&image);
        let db = reopening::open(&path, 1 << 20).unwrap();
        let mut sync = SledSync::new(&path).unwrap();
        for (key, value) in &values {
            db.insert(key, value.as_slice()).unwrap();
            sync.flush(&db).unwrap();
        }
        fs::copy(&image, &copy).unwrap();
        drop((db, sync));
        before.wait().unwrap();

        let (mut after, path) = mount(&copy);
        let db = reopening::open(&path, 1 << 20).unwrap();
        for (key, value) in &values {
            assert!(db.get(key).unwrap().is_some_and(|found| found == value), "{key}");
        }
        drop(db);
        after.wait().unwrap();
    }
}
