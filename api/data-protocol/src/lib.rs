//! The messages between `shoald` and `shoal-data`, and a client that runs the program.
//!
//! One process runs one job. Its standard input is a Unix socket that carries JSON lines in both directions:
//! first a [`Job`], then [`Event`]s and [`Command`]s. The process exits as soon as that socket is
//! closed. Both programs come from the same release, so the messages have no version.

mod client;

pub use client::{DataProcess, DataProgram, JobError};

use serde::{Deserialize, Serialize};
use shoal_core::model::{Backup, Chunking, Lineage, Repository};
use std::{path::PathBuf, time::Duration};

/// Maximum length of one line. The longest is a list of backups, at about 500 bytes each.
pub const MAX_LINE_BYTES: u64 = 64 << 20;

/// A job on a repository that sends no event for this long is reported as stalled.
pub const STALL_WARNING: Duration = Duration::from_secs(30);

/// A job on a repository that sends no event for this long is killed, so that a hanging store does not block all
/// later backups.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Job {
    /// Creates the repository, or opens it if it exists. This proves that the location and the password work.
    Init { repository: Repository },
    /// Backs up directories at one instant. Results in [`Outcome::Backups`], in the order of the sources.
    Backup(BackupJob),
    /// Creates the directory `target` with the content, owner and mode of the one that was backed up, and
    /// syncs it. Results in [`Outcome::Restored`]. The parent of `target` must exist. A failure removes `target`,
    /// but a killed process leaves it incomplete; the same holds for `Receive`.
    Restore {
        repository: Repository,
        /// A full snapshot id.
        backup: String,
        target: PathBuf,
        /// Unless it is empty, `target` gets only this relative path and its parent directories.
        #[serde(default)]
        path: String,
    },
    /// Results in the [`Outcome::Restored`] of a backup, without restoring it.
    Describe { repository: Repository, backup: String },
    /// Results in [`Outcome::Backups`], sorted by generation and then by time. A repository that does not exist
    /// has no backups, unless its whole store is missing. Damaged snapshots come first.
    List { repository: Repository },
    /// Results in [`Outcome::Repositories`] for the store of this cluster repository.
    Repositories { repository: Repository },
    /// Removes the backups with these full ids unless they are pinned, and the data that no backup needs.
    Expire {
        repository: Repository,
        backups: Vec<String>,
    },
    /// Exempts a backup from `Expire`, or ends that.
    Pin {
        repository: Repository,
        backup: String,
        pinned: bool,
    },
    /// Removes one backup, and the data that no other backup needs.
    Remove { repository: Repository, backup: String },
    /// Verifies the repository's structure, and reads this percentage of its data.
    Check {
        repository: Repository,
        read_percent: u8,
    },
    /// Sends directories to a `Receive` job while they change, emits [`Event::Ready`], and sends the rest after
    /// [`Command::Quiesced`]. Standard output is a Unix socket that is connected to the other job's.
    Send { dirs: Vec<PathBuf> },
    /// Creates copies of the sender's directories, in the same order. Succeeds only once they are complete
    /// and synced.
    Receive { dirs: Vec<PathBuf> },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJob {
    pub sources: Vec<BackupSource>,
    /// An empty directory for copies of the files that change during the backup. The caller removes it.
    pub scratch: PathBuf,
    /// Whether to obtain the state at one instant, with [`Event::Ready`]. Otherwise the files are read once.
    pub consistent: bool,
    pub host: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSource {
    /// Saved as `/_data` in the snapshot.
    pub dir: PathBuf,
    /// Created if it does not exist, provided that its store has a cluster repository.
    pub repository: Repository,
    pub chunking: Chunking,
    pub generation: u64,
    /// Saved with the snapshot, and returned by a restore.
    pub description: String,
    /// Saved with the snapshot, and returned with the backup.
    pub lineage: Option<Lineage>,
    /// Patterns of the paths to leave out.
    #[serde(default)]
    pub exclude: Vec<String>,
}

/// A message to a running job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// The answer to [`Event::Ready`]: nothing writes to the directories any more.
    Quiesced,
    /// The answer to [`Event::Captured`]: the caller has verified that the files are fit to restore. A backup
    /// saves its snapshots only after this.
    Commit,
    /// The answer to [`Event::NeedsRoom`]: the caller has freed what it can.
    Proceed,
}

/// A message from a running job. The last one is `Done` or `Failed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Sent about once a second while the job advances. `total` is 0 if it is unknown.
    Progress {
        done: u64,
        total: u64,
    },
    /// The job waits for [`Command::Quiesced`]. It expects to read this many bytes afterwards.
    Ready {
        remaining: u64,
    },
    /// A backup no longer reads the directories, so writes may continue. It waits for [`Command::Commit`].
    Captured,
    /// A copy needs this many free bytes on the disk of `dir`, which has fewer. The job waits for [`Command::Proceed`].
    NeedsRoom {
        dir: PathBuf,
        bytes: u64,
    },
    /// A problem that does not fail the job, as a complete message for a user.
    Warning(String),
    Done(Outcome),
    /// A complete error message for a user.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Empty,
    Backups(Vec<Backup>),
    Restored {
        description: String,
    },
    /// The paths of the repositories of volumes and folders.
    Repositories(Vec<String>),
}
