//! Backs up the cluster's own state to a store or to a file. `restore` reads such a backup.
//!
//! A backup is assembled in a staging directory. Only images are stored there unencrypted, as they are in a
//! node's image store. A backup to a store is that directory, saved by `shoal-data`.

pub(crate) mod archive;
mod images;
mod projects;
mod schedule;
mod sealed;
#[cfg(test)]
mod tests;

pub use archive::{ArchiveError, SavedImage};

use crate::{
    authority::CertificateAuthority,
    driver::{DriverHandle, WriteError, wall_now},
};
use archive::{Manifest, STATE_FILE};
pub(crate) use images::ImageCollector;
use shoal_api::storage::encode_snapshot;
use shoal_core::{
    data::volumes::{backups::check_store_exists, history::History},
    error_chain,
    model::{Backup, BackupStore, CLUSTER_REPOSITORY, Chunking, NodeId, SecretText},
    request::{
        BackupReport, Request, on_hold,
        rejection::{Rejection, RejectionCode},
    },
    store::StoreView,
};
use shoal_data_protocol::{
    BackupJob, BackupSource, DataProgram, Job, JobError, Outcome, STALL_TIMEOUT, STALL_WARNING,
};
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};
use tempfile::TempDir;
use tokio::{sync::Mutex, time::timeout};
use zeroize::Zeroizing;

/// The reason why a backup failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{}", .0.message)]
    Rejected(Rejection),
    #[error("cannot assemble the backup on the manager's disk")]
    Staging(#[from] io::Error),
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(
        "the store has the backups of another cluster; restore one on a machine that is in no cluster (shoal \
         cluster restore), or begin a new history beside them (shoal cluster backup)"
    )]
    EarlierCluster,
    #[error("the backup is complete, but its result could not be recorded")]
    Record(#[from] WriteError),
}

/// The reason why a backup starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    User,
    Schedule,
}

/// Makes the cluster's backups. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ClusterBackups {
    pub(crate) handle: DriverHandle,
    pub(crate) authority: CertificateAuthority,
    pub(crate) images: ImageCollector,
    pub(crate) program: DataProgram,
    pub(crate) node: NodeId,
    /// The parent of the staging directories.
    pub(crate) staging_root: PathBuf,
    /// Held while a job uses a store.
    pub(crate) store_lock: Arc<Mutex<()>>,
}

/// A backup whose images are in its staging directory and whose state is in memory.
pub(crate) struct StagedBackup {
    dir: TempDir,
    pub(crate) manifest: Manifest,
    state: Zeroizing<Vec<u8>>,
}

/// A backup that is complete in a store.
#[derive(Debug)]
pub(crate) struct StoredBackup {
    pub(crate) store: String,
    pub(crate) backup: Backup,
    pub(crate) images: usize,
    pub(crate) warnings: Vec<String>,
}

/// Returns the parent of the staging directories of the manager in `dir` (`<state>/raft`).
pub(crate) fn staging_root(dir: &Path) -> PathBuf {
    dir.with_extension("backup-staging")
}

impl ClusterBackups {
    /// Backs up to the named store, or to that of the cluster's policy, and records the result.
    pub(crate) async fn back_up(&self, store: &str, trigger: Trigger) -> Result<StoredBackup, BackupError> {
        let _guard = self.store_lock.lock().await;
        let store = writable_store(&self.handle.view(), store).map_err(BackupError::Rejected)?;
        let result = self.write_to_store(&store, trigger).await;
        let report = match &result {
            Ok(stored) => BackupReport::Completed {
                backup: stored.backup.clone(),
                warnings: stored.warnings.clone(),
            },
            Err(error) => BackupReport::Failed(error_chain(error)),
        };
        let recorded = self.record(&store.name, report).await;
        let stored = result?;
        recorded?;
        Ok(stored)
    }

    /// Captures the current state and copies its images from the nodes.
    pub(crate) async fn stage(&self) -> Result<StagedBackup, BackupError> {
        let (view, digest) = self.handle.digest();
        let time = wall_now();
        check_cluster(&view).map_err(BackupError::Rejected)?;
        fs::create_dir_all(&self.staging_root)?;
        let dir = TempDir::new_in(&self.staging_root)?;
        let (images, mut warnings) = self.images.collect(&view, dir.path()).await?;
        let files = projects::ProjectFiles::of(&view, &self.node);
        let path = dir.path().to_owned();
        let (project_files, of_files) = blocking(move || files.save(&path)).await;
        warnings.extend(of_files);
        let state = blocking(move || Zeroizing::new(encode_snapshot(&view.export(digest)))).await;
        let manifest = Manifest {
            time,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster_key: SecretText(hex::encode(self.authority.cluster_key())),
            state_bytes: state.len() as u64,
            images,
            project_files,
            warnings,
        };
        Ok(StagedBackup { dir, manifest, state })
    }

    async fn write_to_store(
        &self,
        store: &BackupStore,
        trigger: Trigger,
    ) -> Result<StoredBackup, BackupError> {
        let repository = store.repository(CLUSTER_REPOSITORY);
        let list = Job::List {
            repository: repository.clone(),
        };
        let mut listed = backups_in(self.run_in(store, &list).await?.0);
        let history = History::of_cluster(&self.handle.view());
        let now = wall_now();
        if trigger == Trigger::Schedule && history.would_supersede(&listed) {
            return Err(BackupError::EarlierCluster);
        }
        let generation = history.next_generation(&listed, now);
        let cluster_id = self.handle.view().cluster().map(|cluster| cluster.id.to_string());
        let staged = self.stage().await?;
        let password = repository.password.clone();
        let staged = blocking(move || staged.write_state_file(&password).map(|()| staged)).await?;
        let scratch = TempDir::new_in(&self.staging_root)?;
        let job = Job::Backup(BackupJob {
            sources: vec![BackupSource {
                dir: staged.dir.path().to_owned(),
                repository,
                chunking: Chunking::Content,
                generation,
                lineage: history.next_lineage("", &listed, (trigger == Trigger::User).then_some(now)),
                exclude: Vec::new(),
                description: cluster_id.unwrap_or_default(),
            }],
            scratch: scratch.path().to_owned(),
            consistent: false,
            host: self.hostname(),
        });
        let (outcome, mut warnings) = self.run_in(store, &job).await?;
        let backup = backups_in(outcome).pop();
        let backup = backup.ok_or_else(|| JobError::Failed("shoal-data returned no backup".to_owned()))?;
        let images = staged.manifest.images.len();
        warnings.extend(history.rival_warning("the cluster", &listed));
        warnings.extend_from_slice(&staged.manifest.warnings);
        drop(staged);
        listed.push(backup.clone());
        let warnings = [self.expire(store, &history, &listed).await, warnings].concat();
        Ok(StoredBackup {
            store: store.name.clone(),
            backup,
            images,
            warnings,
        })
    }

    /// Applies the policy's retention and records the result. Returns warnings, which include a failure.
    async fn expire(&self, store: &BackupStore, history: &History, listed: &[Backup]) -> Vec<String> {
        let policy = self.handle.view().cluster().and_then(|it| it.spec.backup.clone());
        let mut warnings = Vec::new();
        let mut error = String::new();
        if let Some(policy) = policy.filter(|policy| policy.store == store.name && !policy.keep.keeps_all()) {
            let job = Job::Expire {
                repository: store.repository(CLUSTER_REPOSITORY),
                backups: history.expired(listed, policy.keep, wall_now()),
            };
            match self.run_in(store, &job).await {
                Ok((_, of_job)) => warnings = of_job,
                Err(failure) => {
                    error = error_chain(&failure);
                    warnings.push(format!("old backups were not removed: {error}"));
                }
            }
        }
        self.record_or_log(store, BackupReport::Retention(error)).await;
        warnings
    }

    /// Runs a job on a store, and shows in the cluster's status while it stalls.
    async fn run_in(&self, store: &BackupStore, job: &Job) -> Result<(Outcome, Vec<String>), JobError> {
        run_job(&self.program, job, |stalled| {
            self.record_or_log(store, BackupReport::Stalled(stalled))
        })
        .await
    }

    async fn record_or_log(&self, store: &BackupStore, report: BackupReport) {
        if let Err(error) = self.record(&store.name, report).await {
            tracing::warn!(%error, "cannot record the status of the cluster's backups");
        }
    }

    async fn record(&self, store: &str, report: BackupReport) -> Result<(), WriteError> {
        let store = store.to_owned();
        let request = Request::RecordClusterBackup { store, report };
        self.handle.propose_unattended(request, None).await.map(drop)
    }

    fn hostname(&self) -> String {
        let view = self.handle.view();
        let described = view.node(&self.node).and_then(|node| node.description.as_ref());
        described.map_or_else(|| self.node.to_string(), |it| it.hostname.clone())
    }
}

impl StagedBackup {
    /// Writes the whole backup as one encrypted file. Blocks.
    pub(crate) fn write_file(&self, output: impl Write, password: &SecretText) -> io::Result<()> {
        archive::write(
            output,
            password,
            &self.manifest,
            &self.state,
            Some(self.dir.path()),
        )
    }

    /// Adds the encrypted state to the staging directory. Blocks.
    fn write_state_file(&self, password: &SecretText) -> io::Result<()> {
        let file = fs::File::create(self.dir.path().join(STATE_FILE))?;
        archive::write(file, password, &self.manifest, &self.state, None)
    }
}

/// Checks that the cluster can be backed up.
pub(crate) fn check_cluster(view: &StoreView) -> Result<(), Rejection> {
    if view.is_on_hold() {
        return Err(on_hold());
    }
    if view.cluster().is_none_or(|cluster| cluster.spec.is_implicit) {
        let rejection = Rejection::new(RejectionCode::NotFound, "this node is in no cluster");
        return Err(rejection.with_hint("`shoal cluster init` creates one"));
    }
    Ok(())
}

/// Returns the store with this name, or that of the cluster's policy if the name is empty, provided that the
/// cluster may be backed up to it now.
fn writable_store(view: &StoreView, name: &str) -> Result<Arc<BackupStore>, Rejection> {
    check_cluster(view)?;
    let policy = view.cluster().and_then(|cluster| cluster.spec.backup.as_ref());
    let name = Some(name).filter(|name| !name.is_empty());
    let Some(name) = name.or(policy.map(|policy| policy.store.as_str())) else {
        let rejection = Rejection::new(RejectionCode::Invalid, "the cluster has no default backup store");
        return Err(rejection.with_hint("give --to STORE or --output FILE"));
    };
    let store = check_store_exists(view, name)?;
    if store.read_only {
        let message = format!("backup store {name:?} is read-only in this cluster");
        let hint = "create a store of its own with `shoal backup store create`";
        return Err(Rejection::new(RejectionCode::InUse, message).with_hint(hint));
    }
    Ok(Arc::clone(store))
}

/// Runs a job that needs no command, and returns its outcome and warnings. Calls `on_stall` when the job stalls or
/// resumes, and kills it if it does not resume.
pub(crate) async fn run_job<F: Future<Output = ()>>(
    program: &DataProgram,
    job: &Job,
    on_stall: impl Fn(bool) -> F,
) -> Result<(Outcome, Vec<String>), JobError> {
    let mut process = program.start(job).await?;
    loop {
        let mut event = timeout(STALL_WARNING, process.advance()).await;
        if event.is_err() {
            on_stall(true).await;
            event = timeout(STALL_TIMEOUT, process.advance()).await;
            on_stall(false).await;
        }
        let event = event.map_err(|_elapsed| {
            let minutes = STALL_TIMEOUT.as_secs() / 60;
            JobError::Failed(format!("the backup store made no progress for {minutes} minutes"))
        });
        if let Some(outcome) = event?? {
            return Ok((outcome, process.warnings().to_vec()));
        }
    }
}

/// Returns the backups that a job made or listed.
pub(crate) fn backups_in(outcome: Outcome) -> Vec<Backup> {
    match outcome {
        Outcome::Backups(backups) => backups,
        Outcome::Empty | Outcome::Repositories(_) | Outcome::Restored { .. } => Vec::new(),
    }
}

/// Runs `work` on the blocking pool.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.try_into_panic())
    {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this future.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}
