//! A backup store with one volume, and the jobs on them.

use crate::files::temporary;
use anyhow::{Context, Result, bail, ensure};
use shoal_core::model::{Backup, Chunking, Repository, SecretText, StoreLocation};
use shoal_data_protocol::{BackupJob, BackupSource, Job, Outcome};
use shoal_tests::{DataJob, Netns, Restic};
use std::{fmt::Debug, fs, path::PathBuf, process::Command};
use tempfile::TempDir;

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_shoal-data");
pub(crate) const PASSWORD: &str = "open-sesame";
pub(crate) const REPOSITORY: &str = "volumes/db/1";

pub(crate) struct Store {
    dir: TempDir,
    pub(crate) location: StoreLocation,
    /// The namespace in which jobs run.
    pub(crate) net: Option<Netns>,
    /// The capabilities that jobs lack, such as `-chown`.
    pub(crate) dropped: Option<&'static str>,
}

impl Store {
    /// Creates the directories `volume`, and `store` with a cluster repository.
    pub(crate) fn folder() -> Result<Self> {
        let store = Self::uninitialised()?;
        store.init()?;
        Ok(store)
    }

    pub(crate) fn uninitialised() -> Result<Self> {
        let dir = temporary()?;
        fs::create_dir(dir.path().join("volume"))?;
        Ok(Self {
            location: StoreLocation::Folder(dir.path().join("store").display().to_string()),
            dir,
            net: None,
            dropped: None,
        })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn repository(&self, path: &str) -> Repository {
        Repository {
            location: self.location.clone(),
            path: path.to_owned(),
            password: SecretText(PASSWORD.to_owned()),
            read_only: false,
        }
    }

    pub(crate) fn restic(&self) -> Restic {
        Restic::folder(&self.path("store").join(REPOSITORY), PASSWORD)
    }

    pub(crate) fn start(&self, job: &Job) -> Result<DataJob> {
        let mut command = Command::new("setpriv");
        command.args(self.dropped.map(|names| format!("--bounding-set={names}")));
        command.arg(PROGRAM);
        let start = || DataJob::start(command, &serde_json::to_value(job)?);
        match &self.net {
            Some(net) => net.inside(start)?,
            None => start(),
        }
    }

    pub(crate) fn run(&self, job: &Job) -> Result<Outcome> {
        Ok(serde_json::from_value(self.start(job)?.expect("Done")?)?)
    }

    pub(crate) fn init(&self) -> Result<Outcome> {
        let repository = self.repository("cluster");
        self.run(&Job::Init { repository })
    }

    pub(crate) fn job(&self, consistent: bool) -> Result<BackupJob> {
        Ok(BackupJob {
            sources: vec![BackupSource {
                dir: self.path("volume"),
                repository: self.repository(REPOSITORY),
                chunking: Chunking::Fixed,
                generation: 1,
                lineage: None,
                exclude: Vec::new(),
                description: "a \"volume\"".to_owned(),
            }],
            scratch: tempfile::tempdir_in(self.dir.path())?.keep(),
            consistent,
            host: "one".to_owned(),
        })
    }

    /// Starts a consistent backup, and waits until it is ready.
    pub(crate) fn prepare_backup(&self) -> Result<DataJob> {
        let mut job = self.start(&Job::Backup(self.job(true)?))?;
        job.expect("Ready")?;
        Ok(job)
    }

    pub(crate) fn backup_live(&self) -> Result<Backup> {
        Ok(backups(&mut self.start(&Job::Backup(self.job(false)?))?)?.remove(0))
    }

    pub(crate) fn list(&self) -> Result<Vec<Backup>> {
        let repository = self.repository(REPOSITORY);
        backups(&mut self.start(&Job::List { repository })?)
    }

    pub(crate) fn expire(&self, backups: &[&Backup]) -> Result<Outcome> {
        self.run(&Job::Expire {
            repository: self.repository(REPOSITORY),
            backups: backups.iter().map(|backup| backup.id.clone()).collect(),
        })
    }

    pub(crate) fn check(&self) -> Result<Outcome> {
        self.run(&Job::Check {
            repository: self.repository(REPOSITORY),
            read_percent: 100,
        })
    }

    /// Restores a backup into the directory `target`, and returns that.
    pub(crate) fn restore(&self, backup: &Backup, target: &str) -> Result<PathBuf> {
        let outcome = self.run(&Job::Restore {
            repository: self.repository(REPOSITORY),
            backup: backup.id.clone(),
            target: self.path(target),
            path: String::new(),
        })?;
        let description = "a \"volume\"".to_owned();
        ensure!(outcome == Outcome::Restored { description }, "{outcome:?}");
        Ok(self.path(target))
    }

    /// Counts the snapshot files of a store in a folder.
    pub(crate) fn snapshot_files(&self) -> Result<usize> {
        Ok(fs::read_dir(self.path("store").join(REPOSITORY).join("snapshots"))?.count())
    }
}

/// Waits for the result of a job.
pub(crate) fn backups(job: &mut DataJob) -> Result<Vec<Backup>> {
    match serde_json::from_value(job.expect("Done")?)? {
        Outcome::Backups(backups) => Ok(backups),
        other => bail!("expected backups, found {other:?}"),
    }
}

/// Completes a backup that is ready.
pub(crate) fn capture(job: &mut DataJob) -> Result<Backup> {
    job.quiesce()?;
    job.expect("Captured")?;
    Ok(backups(job)?.remove(0))
}

/// Expects a failure whose message is one line with `text` and without a secret.
pub(crate) fn fails<T: Debug>(result: Result<T>, text: &str) -> Result<()> {
    let message = format!("{result:?}");
    let error = result
        .err()
        .with_context(|| format!("expected {text:?}, found {message}"))?;
    let message = error.to_string();
    println!("{message}");
    let has_secret = [PASSWORD, "secret-key"]
        .iter()
        .any(|secret| message.contains(secret));
    ensure!(
        message.contains(text) && !has_secret && !message.contains('\n'),
        "expected {text:?}, found {message:?}"
    );
    Ok(())
}
