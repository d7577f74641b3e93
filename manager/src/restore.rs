//! Restores a cluster from a backup, on a node that is in no cluster.
//!
//! The backup is first read and verified completely. The manager's directory is then staged as in `bootstrap`: the
//! cluster exists once the caller has stored the identity.

use crate::{
    authority::cfssl,
    bootstrap::{self, BootstrapError, MEMBER_VERSION, MemberInfo, pools},
    driver::wall_now,
    leader::backup::{
        ArchiveError, SavedImage,
        archive::{self, Manifest, STATE_FILE},
        backups_in, blocking, run_job,
    },
    recover::write_snapshot,
    storage::{ClusterKey, Storage, StorageOwner, WrappingKey},
};
use ipnet::IpNet;
use raft::eraftpb::ConfState;
use shoal_api::{
    identity::{Credentials, ExternalRequest, Identity, NewKey, Root},
    storage::{StorageError as SnapshotError, decode_snapshot, encode_snapshot},
};
use shoal_core::{
    data::volumes::history::{self, BackupQuery, Candidates, History},
    model::{
        Availability, BackupStore, CLUSTER_REPOSITORY, Cluster, ClusterId, ExternalCa, Hold, IdGen, NodeId,
        Repository, RestorePoint, Role, SecretText, StoreLocation, WallTime,
    },
    request::rejection::Rejection,
    store::{ImportError, Store, restore},
};
use shoal_data_protocol::{DataProgram, Job, JobError};
use shoal_machine::SavedSnapshot;
use std::{
    fs,
    io::Read,
    path::{Path, PathBuf},
};

/// A backup that has been read and verified. Its images are in `dir`.
#[derive(Debug)]
pub struct OpenedBackup {
    dir: PathBuf,
    manifest: Manifest,
    store: Store,
    /// The backup's place in its history; absent for a file.
    point: Option<RestorePoint>,
    /// The store that the backup was read from, if its location or keys differ from those in the backup.
    source: Option<BackupStore>,
}

/// Selects one of a store's backups: the newest that meets both conditions.
#[derive(Clone, Debug, Default)]
pub struct BackupChoice {
    pub id_prefix: String,
    pub not_after: Option<WallTime>,
}

/// The parameters for restoring a cluster.
#[derive(Clone, Debug)]
pub struct RestoreConfig {
    /// `<state>/raft`. Must be missing or empty.
    pub dir: PathBuf,
    /// The manager's advertised `host:port`.
    pub address: String,
    pub availability: Availability,
    /// This host's routes, which must not overlap the cluster's networks.
    pub routes: Vec<IpNet>,
    /// Whether to create a cluster with another identity, for a rehearsal.
    pub as_new_cluster: bool,
    /// Replaces the cluster's external CAs, unless it is empty.
    pub external_cas: Vec<ExternalCa>,
}

/// A restored cluster. It exists once `credentials` are stored.
#[derive(Debug)]
pub struct RestoredCluster {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub epoch: u64,
    pub credentials: Credentials,
    /// The key to seal the node's private key with; empty unless the cluster has autolock on.
    pub unlock_key: SecretText,
}

/// The reason why a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error("cannot read the state in this backup of Shoal {release}")]
    State {
        release: String,
        #[source]
        source: SnapshotError,
    },
    #[error(transparent)]
    Digest(#[from] ImportError),
    #[error("{}", .0.message)]
    Rejected(Box<Rejection>),
    #[error("{0}; remove that address or route, or restore on another machine")]
    Overlap(String),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
}

impl OpenedBackup {
    /// Reads a backup file, and unpacks its images into the empty directory `dir`.
    pub async fn from_file(
        file: impl Read + Send + 'static,
        password: SecretText,
        dir: PathBuf,
    ) -> Result<Self, RestoreError> {
        blocking(move || {
            let (manifest, state) = archive::read(file, &password, Some(&dir))?;
            Self::new(dir, manifest, &state)
        })
        .await
    }

    /// Downloads a backup from a store into the empty directory `dir`.
    pub async fn from_store(
        program: &DataProgram,
        (location, password): (StoreLocation, SecretText),
        choice: &BackupChoice,
        dir: &Path,
    ) -> Result<Self, RestoreError> {
        let repository = Repository {
            location: location.clone(),
            path: CLUSTER_REPOSITORY.to_owned(),
            password: password.clone(),
            read_only: true,
        };
        let list = Job::List {
            repository: repository.clone(),
        };
        let backups = backups_in(run_job(program, &list, |_| async {}).await?.0);
        let supersedes = history::highest_generation(&backups);
        let candidates = Candidates {
            subject: repository.to_string(),
            history: History::default(),
            backups,
            is_read_only: true,
        };
        let query = BackupQuery {
            id: &choice.id_prefix,
            at: choice.not_after,
            ..BackupQuery::default()
        };
        let mut selection =
            history::select(&[candidates], query).map_err(|it| RestoreError::Rejected(Box::new(it)))?;
        let backup = selection.backups.pop().ok_or(ArchiveError::Damaged)?.id;
        let dir = dir.join("backup");
        let download = Job::Restore {
            repository,
            backup: backup.clone(),
            path: String::new(),
            target: dir.clone(),
        };
        let (_, warnings) = run_job(program, &download, |_| async {}).await?;
        blocking(move || {
            let file = fs::File::open(dir.join(STATE_FILE)).map_err(ArchiveError::Io)?;
            let (manifest, state) = archive::read(file, &password, None)?;
            let mut opened = Self::new(dir, manifest, &state)?;
            let stores = opened.store.view().backup_stores().map(|it| &**it);
            let found = restore::SourceStore::find(stores, &location, &password);
            opened.manifest.warnings.extend(
                selection
                    .warnings
                    .into_iter()
                    .chain(warnings)
                    .chain(found.warning),
            );
            opened.point = Some(RestorePoint {
                backup,
                supersedes,
                ..RestorePoint::default()
            });
            opened.source = found.updated;
            Ok(opened)
        })
        .await
    }

    fn new(dir: PathBuf, manifest: Manifest, state: &[u8]) -> Result<Self, RestoreError> {
        let export = decode_snapshot(state).map_err(|source| RestoreError::State {
            release: manifest.release.clone(),
            source,
        })?;
        let store = Store::import(export)?;
        Ok(Self {
            dir,
            manifest,
            store,
            point: None,
            source: None,
        })
    }

    /// Returns when the backup was made.
    pub fn time(&self) -> WallTime {
        self.manifest.time
    }

    /// Returns the images, each with the path of its archive.
    pub fn images(&self) -> impl Iterator<Item = (&SavedImage, PathBuf)> {
        let images = self.manifest.images.iter();
        images.map(|image| (image, image.path(&self.dir)))
    }

    /// Creates the projects' files that this machine lacks. Returns a warning for each that cannot be created.
    pub async fn restore_project_files(&self) -> Vec<String> {
        let saved = self.manifest.project_files.clone();
        let dir = self.dir.clone();
        let restore = move || {
            let failures = saved
                .iter()
                .filter_map(|saved| Some((saved.path.display(), saved.restore(&dir).err()?)));
            failures
                .map(|(path, error)| format!("cannot restore the project's {path}: {error}"))
                .collect()
        };
        blocking(restore).await
    }

    /// Returns the warnings from making, selecting and reading the backup.
    pub fn warnings(&self) -> &[String] {
        &self.manifest.warnings
    }

    /// Stages the directory of the restored cluster's manager. Nothing outside `<dir>.founding` is modified.
    pub async fn stage(&self, config: RestoreConfig) -> Result<RestoredCluster, RestoreError> {
        bootstrap::check_empty(&config.dir)?;
        if let Some(overlap) = pools::network_overlap(self.store.view(), &config.routes) {
            return Err(RestoreError::Overlap(overlap));
        }
        let original = self.store.view().cluster().ok_or(ArchiveError::Damaged)?;
        let mut ids = IdGen::new(rand::random());
        let node = NodeId::mint(&mut ids);
        let (mut cluster, key) = if config.as_new_cluster {
            new_cluster(original, &mut ids)?
        } else {
            let secret = hex::decode(&self.manifest.cluster_key.0).unwrap_or_default();
            let key = ClusterKey::from_secret(original.id.as_str(), &secret);
            let cluster = if config.external_cas.is_empty() {
                Cluster::clone(original)
            } else {
                restore::with_external_cas(original, config.external_cas.clone())
                    .map_err(|it| RestoreError::Rejected(Box::new(it)))?
            };
            (cluster, key.ok_or(ArchiveError::Damaged)?)
        };
        cluster.status.backup.restored.clone_from(&self.point);
        let credentials = issue_credentials(&cluster, &key, &node).await?;
        let member = MemberInfo {
            version: MEMBER_VERSION,
            cluster: cluster.id.clone(),
            raft_id: bootstrap::new_raft_id(),
            joined: false,
        };
        let unlock_key = SecretText(cluster.status.unlock_key.clone());
        let manager = bootstrap::first_node(&node, &member, &config.address, config.availability);
        let hold = Hold {
            backup_time: self.manifest.time,
            restored_at: wall_now(),
        };
        let mut store = self.store.clone();
        let mut entry = restore::first_entry(store.view(), cluster, manager, hold);
        let read_only = config.as_new_cluster;
        entry.changes.extend(
            self.source
                .clone()
                .map(|store| BackupStore { read_only, ..store }.into()),
        );
        let restored = RestoredCluster {
            cluster: member.cluster.clone(),
            node,
            epoch: entry.epoch,
            credentials: credentials.clone(),
            unlock_key,
        };
        blocking(move || {
            store.apply(store.view().index() + 1, restore::FIRST_TERM, entry);
            write_directory(&config.dir, &member, (&credentials, &key), &store)
        })
        .await?;
        Ok(restored)
    }
}

/// Removes the manager's directory that an interrupted restore or bootstrap has staged. The node must have no
/// identity.
pub fn discard_staged(dir: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(bootstrap::staging_dir(dir)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns the cluster of a rehearsal with a new root CA, and the key that seals the root's key.
fn new_cluster(original: &Cluster, ids: &mut IdGen) -> Result<(Cluster, ClusterKey), BootstrapError> {
    let mut cluster = restore::as_new_cluster(original, ids);
    let root = Root::generate(&cluster.id, wall_now())?;
    let key = ClusterKey::generate(cluster.id.as_str());
    cluster.status.root_certificate = root.certificate_pem().to_owned();
    cluster.status.sealed_root_key = key.seal(root.key_pem().as_bytes());
    Ok((cluster, key))
}

/// Creates the new manager's key, and has the cluster's own or external CA sign its certificate.
async fn issue_credentials(
    cluster: &Cluster,
    cluster_key: &ClusterKey,
    node: &NodeId,
) -> Result<Credentials, BootstrapError> {
    let identity = Identity::node(cluster.id.clone(), node.clone(), Role::Manager);
    let key = NewKey::generate()?;
    let now = wall_now();
    let root_pem = &cluster.status.root_certificate;
    let certificate = if cluster.spec.external_cas.is_empty() {
        let root_key = cluster_key.open(&cluster.status.sealed_root_key)?;
        let root = Root::from_pem(root_pem, &String::from_utf8_lossy(&root_key))?;
        root.issue(&key.csr_pem, &identity, now, cluster.spec.certificate_life)?
    } else {
        let request = ExternalRequest::new(&key.csr_pem, &identity, now)?;
        cfssl::sign(&cluster.spec.external_cas, root_pem, None, &request).await?
    };
    Ok(key.into_credentials(certificate, cluster.status.roots()))
}

fn write_directory(
    dir: &Path,
    member: &MemberInfo,
    (credentials, cluster_key): (&Credentials, &ClusterKey),
    store: &Store,
) -> Result<(), BootstrapError> {
    let staging = bootstrap::create_staging_dir(dir)?;
    let wrapping = WrappingKey::from_node_key(credentials.key_pem.as_bytes());
    ClusterKey::import(
        &staging,
        member.cluster.as_str(),
        &wrapping,
        &cluster_key.secret(),
    )?;
    let owner = StorageOwner {
        cluster: member.cluster.to_string(),
        member: member.raft_id,
    };
    let snapshot = SavedSnapshot {
        index: store.view().index(),
        term: restore::FIRST_TERM,
        conf_state: ConfState {
            voters: vec![member.raft_id],
            ..ConfState::default()
        },
        data: encode_snapshot(&store.export()),
    };
    write_snapshot(&mut Storage::open(&staging, owner, &wrapping)?, &snapshot)?;
    bootstrap::write_member(&staging, member)
}
