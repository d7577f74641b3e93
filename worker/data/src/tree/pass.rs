//! A pass reads files after their tree has been listed. Passes are repeated until little is left to read.
//!
//! A stamp proves that a file is unchanged only if the file was listed, then synced, then read. Without the sync, a
//! store through `mmap` into a page that is already dirty would not update the ctime.

use super::{Entry, MAX_SINGLE_SYNCS, Root, Stamp, has_vanished};
use crate::error::{Error, Result};
use rustix::fs::{self, OFlags, SeekFrom};
use std::{
    fs::File,
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Limits the time that a job spends on files that keep changing.
const MAX_ROUNDS: usize = 8;

/// A round that takes no longer than this is not worth improving on.
const SHORT_ROUND: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Containers write to the tree, so entries may change or vanish at any time.
    Live,
    /// Nothing may write to the tree.
    Quiesced,
}

/// Opens the files of one listing. It must be created after that listing.
#[derive(Debug)]
pub(crate) struct Pass {
    pub(crate) root: Arc<Root>,
    phase: Phase,
    single_syncs: AtomicUsize,
    synced_devices: Mutex<Vec<u64>>,
}

pub(crate) struct OpenFile {
    pub(crate) file: File,
    /// The stamp at the time of opening. It differs from the listed one if the file has changed or been replaced.
    pub(crate) stamp: Stamp,
    /// Whether what is read now stays valid for as long as the file has the listed stamp.
    pub(crate) is_provable: bool,
}

/// Repeats `round`, which returns the bytes that it has read, until it gets no shorter. Returns the last count.
pub(crate) fn converge(mut round: impl FnMut() -> Result<u64>) -> Result<u64> {
    let mut bytes = 0;
    let mut previous = None;
    for _ in 0..MAX_ROUNDS {
        let start = Instant::now();
        bytes = round()?;
        let time = start.elapsed();
        let has_converged = |previous: Duration| time <= SHORT_ROUND || time > previous * 3 / 4;
        if bytes == 0 || previous.replace(time).is_some_and(has_converged) {
            break;
        }
    }
    Ok(bytes)
}

impl Pass {
    pub(crate) fn new(root: &Arc<Root>, phase: Phase) -> Self {
        Self {
            root: Arc::clone(root),
            phase,
            single_syncs: AtomicUsize::new(0),
            synced_devices: Mutex::default(),
        }
    }

    /// Opens a listed file for reading. Returns `None` if there is no longer a regular file at its path.
    pub(crate) fn open(&self, entry: &Entry) -> Result<Option<OpenFile>> {
        let (file, stamp) = match self.root.open_file(&entry.path, OFlags::RDONLY) {
            Ok(opened) => opened,
            Err(errno) if !has_vanished(errno) => return Err(self.root.error("read", &entry.path, errno)),
            Err(_) if self.phase == Phase::Live => return Ok(None),
            Err(_) => return Err(Error::NotQuiesced(self.root.join(&entry.path))),
        };
        let is_provable = self.phase == Phase::Live && entry.is_settled && stamp == entry.stamp;
        if is_provable {
            let synced = self.sync(&file, stamp.inode.device);
            synced.map_err(|error| self.root.error("sync", &entry.path, error))?;
        }
        Ok(Some(OpenFile {
            file,
            stamp,
            is_provable,
        }))
    }

    /// Fails if a file of a quiesced tree has changed since it was listed.
    pub(super) fn confirm(&self, entry: &Entry, file: &File) -> Result<()> {
        if self.phase == Phase::Live {
            return Ok(());
        }
        match fs::fstat(file) {
            Ok(stat) if Stamp::of(&stat) == entry.stamp => Ok(()),
            Ok(_) => Err(Error::NotQuiesced(self.root.join(&entry.path))),
            Err(errno) => Err(self.root.error("read", &entry.path, errno)),
        }
    }

    fn sync(&self, file: &File, device: u64) -> io::Result<()> {
        // A long `write` sets the ctime only when it starts. This seek waits for its lock on the inode.
        if fs::seek(file, SeekFrom::Data(0)).is_ok() {
            fs::seek(file, SeekFrom::Start(0))?;
        }
        if self.single_syncs.fetch_add(1, Relaxed) < MAX_SINGLE_SYNCS {
            return match file.sync_data() {
                // Read-only file systems such as squashfs do not implement it.
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
                result => result,
            };
        }
        let mut devices = self.synced_devices.lock().unwrap_or_else(PoisonError::into_inner);
        if !devices.contains(&device) {
            fs::syncfs(file)?;
            devices.push(device);
        }
        Ok(())
    }
}
