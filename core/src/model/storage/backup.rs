//! Backup stores, backup policies, and the status of a backup schedule.
//!
//! A store is a folder or an S3 bucket. It holds one restic repository for the cluster and one for each
//! replica of a volume.

use crate::model::{ClusterId, CronSchedule, DataId, Hook, Meta, WallTime};
use hmac::{Hmac, Mac as _};
use serde::{Deserialize, Serialize};
use sha2::Sha256;
use std::{collections::BTreeMap, fmt, time::Duration};

/// The path of the cluster's repository in a store. It is created with the store, so a store that lacks it has
/// vanished, for example because a shared folder is not mounted.
pub const CLUSTER_REPOSITORY: &str = "cluster";

/// A place that backups are written to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStore {
    pub name: String,
    pub meta: Meta,
    pub location: StoreLocation,
    /// Opens the cluster's repository. The passwords of the other repositories are derived from it.
    pub password: SecretText,
    /// Set in a copy of a cluster, which must not write to the original's stores.
    pub read_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreLocation {
    /// An absolute path that leads to the same files on every node.
    Folder(String),
    S3(S3Bucket),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct S3Bucket {
    /// An `https` or `http` URL. There is no default.
    pub endpoint: String,
    pub region: String,
    pub bucket: String,
    /// The store's path in the bucket, without a leading or trailing slash. May be empty.
    pub prefix: String,
    pub access_key: String,
    pub secret_key: SecretText,
    /// Additional root certificates for the endpoint, in PEM.
    pub ca_certificates: String,
    /// Whether the bucket is addressed as `BUCKET.HOST` instead of `HOST/BUCKET`.
    #[serde(default)]
    pub virtual_host: bool,
}

/// Everything that is needed to open one repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub location: StoreLocation,
    /// The repository's path in the store.
    pub path: String,
    pub password: SecretText,
    /// Whether the store belongs to another cluster.
    #[serde(default)]
    pub read_only: bool,
}

/// A password or key. It is never printed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretText(pub String);

/// When and how backups are made, and how long they are kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    /// The name of a [`BackupStore`].
    pub store: String,
    /// The interval between backups. Without it and `cron`, backups are made only on request.
    pub every: Option<Duration>,
    pub keep: Retention,
    pub consistency: Consistency,
    /// The longest time for which `Consistency::Pause` may freeze the containers.
    pub max_pause: Duration,
    /// Applies when a repository is created.
    pub chunking: Chunking,
    /// The times of backups, as an alternative to `every`.
    #[serde(default)]
    pub cron: Option<CronSchedule>,
    /// Patterns of the paths that backups leave out.
    #[serde(default)]
    pub exclude: Vec<String>,
}

/// The backups to keep, with restic's meaning: the newest `last` ones, and the newest one of each of the last
/// so many hours, days, weeks, months and years that have a backup. If all are 0, every backup is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

/// How a backup obtains a state that the files had at one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// Freezes the containers for the last pass over the files.
    #[default]
    Pause,
    /// Stops the tasks for the last pass.
    Stop,
    /// Reads the files while they change. The result may be a state that never existed.
    Live,
}

/// How files are split for deduplication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Chunking {
    /// Blocks of 64 KiB, which suit files that are changed in place, such as a database's.
    #[default]
    Fixed,
    /// restic's content-defined chunks, which need a much smaller index.
    Content,
}

/// Commands that run in a container before and after a backup of its volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHooks {
    pub pre: Vec<Hook>,
    /// They run even if the backup or a `pre` hook has failed.
    pub post: Vec<Hook>,
}

impl BackupHooks {
    pub(crate) fn is_privileged(&self) -> bool {
        self.pre.iter().chain(&self.post).any(|hook| hook.privileged)
    }
}

/// The backup settings of a compose file. They are not part of any task spec, so changing them restarts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackBackups {
    /// Applies to the stack's project folders, and to its volumes that have no policy of their own.
    pub default: Option<BackupPolicy>,
    /// By the volume's name as the services mount it, with templates unexpanded.
    pub volumes: BTreeMap<String, BackupPolicy>,
    /// By the service's name in the compose file.
    pub hooks: BTreeMap<String, BackupHooks>,
}

/// A complete backup: a snapshot in a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// restic's snapshot id, 64 hex digits.
    pub id: String,
    /// The instant whose state the backup holds.
    pub time: WallTime,
    /// The total size of the files.
    pub size: u64,
    /// The bytes that the backup added to the repository.
    pub added: u64,
    /// The host name of the node that made it.
    pub host: String,
    /// A logical clock: it exceeds that of every backup that the repository had when the leader started this one.
    /// Older releases wrote 0 for the cluster.
    pub generation: u64,
    /// Absent if an older release made the backup.
    #[serde(default)]
    pub lineage: Option<Box<Lineage>>,
    /// Whether a user has exempted the backup from retention.
    #[serde(default)]
    pub pinned: bool,
    /// Why the snapshot cannot be read. If this is not empty, only `id` and `pinned` are known.
    #[serde(default)]
    pub damage: String,
}

/// The origin of a backup, which is saved in its snapshot. `volumes::history` interprets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    pub writer: Incarnation,
    /// The clusters that the writer was restored from, oldest first.
    pub ancestors: Vec<Incarnation>,
    /// The volume's name or the folder's path; empty for the cluster's own state.
    pub name: String,
    /// Absent for the cluster's own state, and for data without an identity.
    pub data: Option<DataId>,
    /// The id of the backup that was last made or restored before this one; empty for the first.
    pub predecessor: String,
    /// The highest generation that existed when the writer took the history over.
    pub inherited: u64,
    /// Whether the backups that name no data belong to this one's history.
    pub adopted: bool,
    /// When a user requested the backup, by the leader's clock. Absent if a schedule did.
    pub requested_at: Option<WallTime>,
}

/// A cluster from its creation or its restore onwards. A restored cluster keeps its id, but the original may still run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    pub cluster: ClusterId,
    /// The epoch that the restore began; 0 for a cluster that was never restored.
    pub epoch: u64,
}

/// A restore's place in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The store that has the backup; empty for the cluster's own state.
    pub store: String,
    /// The id of the restored backup; empty if only one path was restored.
    pub backup: String,
    /// The epoch of the [`Incarnation`] that restored it.
    pub epoch: u64,
    /// The highest generation that existed at the time.
    pub supersedes: u64,
}

/// The results of the backups of one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The newest backup.
    pub last: Option<Backup>,
    /// The store that has `last`.
    pub store: String,
    /// When the latest attempt ended, or when the schedule began if there was none.
    pub attempted_at: WallTime,
    /// Why the latest attempt failed; empty if it succeeded.
    pub error: String,
    /// The number of failed attempts since the last success.
    pub failures: u32,
    /// Whether a scheduled backup is overdue.
    pub late: bool,
    /// When the repository was last checked, or created.
    pub checked_at: WallTime,
    /// What the last check found; empty if the repository is intact.
    pub check_error: String,
    /// Why expired backups were not removed after the newest backup; empty if they were.
    #[serde(default)]
    pub retention_error: String,
    /// Whether a running job has stopped making progress.
    #[serde(default)]
    pub stalled: bool,
    /// Set from a restore until the next backup.
    #[serde(default)]
    pub restored: Option<RestorePoint>,
    /// Whether the data was backed up before it had an identity.
    #[serde(default)]
    pub adopted: bool,
}

impl BackupStore {
    /// Returns the repository at `path`. Its password is the HMAC-SHA256 of the path, keyed with the store's
    /// password, in hex. A node therefore learns only the passwords of its own volumes.
    pub fn repository(&self, path: &str) -> Repository {
        let derive = || {
            let mac = Hmac::<Sha256>::new_from_slice(self.password.0.as_bytes());
            let mac = mac.expect("HMAC accepts keys of any length");
            let bytes = mac.chain_update(path).finalize().into_bytes();
            SecretText(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
        };
        Repository {
            location: self.location.clone(),
            path: path.to_owned(),
            password: match path {
                CLUSTER_REPOSITORY => self.password.clone(),
                _ => derive(),
            },
            read_only: self.read_only,
        }
    }

    /// Returns the store without its password and secret key.
    #[must_use]
    pub fn redacted(&self) -> Self {
        let mut store = self.clone();
        store.password = SecretText::default();
        if let StoreLocation::S3(bucket) = &mut store.location {
            bucket.secret_key = SecretText::default();
        }
        store
    }
}

impl fmt::Display for StoreLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => f.write_str(path),
            Self::S3(s3) if s3.prefix.is_empty() => write!(f, "s3://{}", s3.bucket),
            Self::S3(s3) => write!(f, "s3://{}/{}", s3.bucket, s3.prefix),
        }
    }
}

impl fmt::Display for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.location, self.path)
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secret({} bytes)", self.0.len())
    }
}

impl BackupPolicy {
    pub const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(10);

    /// Returns a policy without a schedule that keeps every backup.
    pub fn new(store: String) -> Self {
        Self {
            store,
            every: None,
            cron: None,
            exclude: Vec::new(),
            keep: Retention::default(),
            consistency: Consistency::default(),
            max_pause: Self::DEFAULT_MAX_PAUSE,
            chunking: Chunking::default(),
        }
    }
}

impl Lineage {
    /// Returns the lineage of a snapshot without one, if it is a cluster backup. Older releases saved only the
    /// cluster's id, as the description. A user may have requested any such backup.
    pub fn from_description(description: &str, time: WallTime) -> Option<Self> {
        Some(Self {
            writer: Incarnation {
                cluster: description.parse().ok()?,
                epoch: 0,
            },
            name: String::new(),
            ancestors: Vec::new(),
            data: None,
            predecessor: String::new(),
            inherited: 0,
            adopted: false,
            requested_at: Some(time),
        })
    }
}

impl Retention {
    pub fn keeps_all(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_password_is_hmac_of_path() {
        let store = BackupStore {
            name: "far".to_owned(),
            meta: Meta::default(),
            location: StoreLocation::Folder("/backups".to_owned()),
            password: SecretText("Jefe".to_owned()),
            read_only: false,
        };
        // Test case 2 of RFC 4231.
        assert_eq!(
            store.repository("what do ya want for nothing?").password.0,
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
        assert_eq!(store.repository(CLUSTER_REPOSITORY).password.0, "Jefe");
        assert!(!format!("{store:?}").contains("Jefe"));
    }
}
