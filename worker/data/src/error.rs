//! The reasons why a job fails, as complete messages for a user. None contains a password or a key.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("cannot {action} {path:?}: {cause}")]
    File {
        action: &'static str,
        path: PathBuf,
        cause: String,
    },
    #[error("cannot {action} {path:?}: the disk is full: free some space and try again")]
    DiskFull { action: &'static str, path: PathBuf },
    #[error(
        "the disk is too full for copies of the files that change during the backup: expected {needed} MB free \
         in {path:?}, found {free} MB: free some space, or use the consistency `live`"
    )]
    ScratchFull { path: PathBuf, needed: u64, free: u64 },
    #[error(
        "the disk has no room for the copy: expected {needed} MB free in {path:?}, found {free} MB: free some \
         space, or use another node"
    )]
    NoRoom { path: PathBuf, needed: u64, free: u64 },
    #[error(
        "the backup {id:.8} has no {path:?}: give a path from the top of the volume, or use another backup"
    )]
    NoPath { id: String, path: PathBuf },
    #[error(
        "{0:?} changed although the containers were paused or stopped: end the process that writes to it"
    )]
    NotQuiesced(PathBuf),
    #[error("the excludes match every file in {0:?}, so the backup would be empty: change the patterns")]
    AllExcluded(PathBuf),
    #[error("wrong password for {0}: use the password that was printed when the store was created")]
    WrongPassword(String),
    #[error(
        "the backup store {0} has vanished: expected its repository `cluster`, found none: check the location, \
         and that a shared folder is mounted"
    )]
    StoreVanished(String),
    #[error("the repository {0} has vanished during the job: check the store, then try again")]
    RepositoryVanished(String),
    #[error("there are no backups in {0}")]
    NoRepository(String),
    #[error("there is no backup {id:?} in {repository}")]
    NoBackup { repository: String, id: String },
    #[error(
        "the backup repository {repository} is damaged: {detail}: use another backup; a new one repairs what it \
         can, and `shoal backup rm` removes a damaged one"
    )]
    Damaged { repository: String, detail: String },
    #[error(
        "the bucket {bucket} refused the key ({detail}): check the keys, their permissions and this node's clock"
    )]
    KeyRefused { bucket: String, detail: String },
    #[error("the bucket {bucket} does not exist at {endpoint}: create it, or correct its name")]
    NoBucket { bucket: String, endpoint: String },
    #[error("the bucket {bucket} is in {region} ({detail}): give that region's --endpoint and --region")]
    WrongRegion {
        bucket: String,
        region: String,
        detail: String,
    },
    #[error("the server expects the bucket {bucket} in the host name ({detail}): use --virtual-host")]
    NeedsVirtualHost { bucket: String, detail: String },
    #[error("the bucket {bucket} is full ({detail}): free some space or raise its quota")]
    BucketFull { bucket: String, detail: String },
    #[error(
        "cannot reach the S3 endpoint {endpoint}: {detail}: check the URL, the network and the certificates"
    )]
    Unreachable { endpoint: String, detail: String },
    #[error("a request to the bucket {bucket} failed: {detail}")]
    Request { bucket: String, detail: String },
    #[error("the connection to the other node was cut before the copy was complete ({0}): try again")]
    StreamCut(String),
    #[error("the other node sent invalid data: {0}")]
    InvalidStream(String),
    #[error("the receiving node failed: {0}")]
    Receiver(String),
    #[error("{0}")]
    Invalid(String),
    #[error("the job was cancelled")]
    Cancelled,
    #[error("shoal-data failed with an internal error: see the daemon's log")]
    Panic,
}

impl Error {
    pub(crate) fn file(action: &'static str, path: &Path, cause: impl Into<io::Error>) -> Self {
        let path = path.to_owned();
        let cause = cause.into();
        match cause.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Self::DiskFull { action, path },
            _ => Self::File {
                action,
                path,
                cause: cause.to_string(),
            },
        }
    }
}

/// Names the action and the file in the error of a system call.
pub(crate) trait FileContext<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> FileContext<T> for Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|cause| Error::file(action, path, cause))
    }
}
