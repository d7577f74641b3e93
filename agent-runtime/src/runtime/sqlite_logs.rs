//! Keeps the logs of a SQLite database that is mounted as a single file.
//!
//! SQLite writes its newest commits beside the mount, and so into the container's own files. The logs therefore move into a
//! container when it starts, and back beside the mount's source when it has ended. A record on disk says which container has
//! them, so that they also return after a power failure.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::path::PathBuf;
use std::{fs, sync::Arc};

use serde::{Deserialize, Serialize};
use shoal_images::content::sync_directory;
use shoal_images::error_chain;
use shoal_run_dir::layout;
use tokio::sync::MutexGuard;

use crate::container::id::ContainerId;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::files::FilesError;
use crate::files::mapped_root::as_mapped_root;
use crate::files::mounts::HostMount;
use crate::files::sqlite::{Content, DatabaseFile};

use super::files::FilesRoot;
use super::{Runtime, bundle, unblock, volumes};

/// The folder of the records in the state directory. Each is named after its container.
const RECORDS: &str = "sqlite-logs";

/// A container that has the logs of its mounted files.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Holder {
    /// See [`Runtime::snapshot_id`].
    snapshot: ContainerId,
    mounts: Vec<Mount>,
    /// Whether copies of the logs lie beside the sources. They are outdated once the container continues.
    has_copies: bool,
}

/// A mounted database, as the host and the container see it.
struct MountedDatabase {
    target: PathBuf,
    outside: DatabaseFile,
    inside: DatabaseFile,
}

impl Runtime {
    /// Puts copies of a frozen container's logs beside their databases, for a backup. Call [`Self::remove_log_copies`] afterwards.
    ///
    /// # Errors
    /// Fails if another program has put a log there, or on a disk error.
    pub async fn copy_logs_out(&self, id: &ContainerId) -> io::Result<()> {
        let Some(_guard) = self.lock_if_holder(id).await else {
            return Ok(());
        };
        let Some(mut holder) = self.remove_copies(id).await? else {
            return Ok(());
        };
        self.for_databases(id, &holder, |it| {
            if it.outside.has_logs()? {
                Err(it.conflict())
            } else {
                Ok(())
            }
        })
        .await?;
        holder.has_copies = true;
        self.write_holder(id, Some(holder.clone())).await?;
        self.for_databases(id, &holder, |it| it.inside.copy_logs_to(&it.outside))
            .await
    }

    /// Removes what [`Self::copy_logs_out`] has written.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn remove_log_copies(&self, id: &ContainerId) -> io::Result<()> {
        let Some(_guard) = self.lock_if_holder(id).await else {
            return Ok(());
        };
        self.remove_copies(id).await.map(drop)
    }

    /// Takes the logs of the spec's files from the containers that have ended. Returns whether it may mount a database.
    pub(super) async fn prepare_logs(&self, spec: &ContainerSpec) -> io::Result<bool> {
        let mounts = self.possible_databases(&spec.mounts).await?;
        if !mounts.is_empty() {
            let _guard = self.inner.sqlite_logs.lock().await;
            self.collect_for(&mounts).await?;
        }
        Ok(!mounts.is_empty())
    }

    /// Moves the logs into a container that is about to start. Fails if another program uses a write-ahead log of its own.
    pub(super) async fn move_logs_in(&self, id: &ContainerId) -> io::Result<()> {
        let Some(holder) = self.new_holder(id).await? else {
            return Ok(());
        };
        let _guard = self.inner.sqlite_logs.lock().await;
        self.collect_for(&holder.mounts).await?;
        let files = self.sources(&holder.mounts).await?;
        unblock(move || {
            files
                .iter()
                .try_for_each(|(_, _, file)| file.set_stale_logs_aside())
        })
        .await?;
        self.for_databases(id, &holder, |it| {
            if !it.outside.is_in_use()? {
                it.outside.copy_logs_to(&it.inside)
            } else if it.outside.content() == (Content::Database { has_wal: true }) {
                Err(it.conflict())
            } else {
                Ok(())
            }
        })
        .await?;
        self.write_holder(id, Some(holder.clone())).await?;
        self.for_databases(id, &holder, |it| {
            if it.inside.has_logs()? {
                it.outside.remove_logs()?;
            }
            Ok(())
        })
        .await
    }

    /// Moves the logs out of a container that has ended. Idempotent.
    pub(super) async fn move_logs_out(&self, id: &ContainerId) -> io::Result<()> {
        let Some(_guard) = self.lock_if_holder(id).await else {
            return Ok(());
        };
        self.collect(id).await
    }

    /// Returns whether the container may have logs that have not returned yet.
    pub(super) fn holds_logs(&self, id: &ContainerId) -> bool {
        self.holder_path(id).exists()
    }

    /// Completes what a previous daemon has left. Run it in the background, because a mount's file system may hang.
    pub(super) async fn adopt_logs(self, containers: Vec<ContainerId>) {
        for id in BTreeSet::from_iter(self.holders().into_iter().chain(containers)) {
            if let Err(error) = self.adopt_logs_of(&id).await {
                tracing::warn!(container = %id, error = error_chain(&error), "cannot keep the log of a SQLite database");
            }
        }
    }

    async fn adopt_logs_of(&self, id: &ContainerId) -> io::Result<()> {
        let is_alive = || !self.inner.members(id).is_empty();
        // The previous release has written no records.
        let unrecorded = if self.inner.run_dir(id).join(layout::STARTED).exists() && is_alive() {
            self.new_holder(id).await?
        } else {
            None
        };
        let _guard = self.inner.sqlite_logs.lock().await;
        if !is_alive() {
            self.collect(id).await
        } else if self.remove_copies(id).await?.is_none() && unrecorded.is_some() {
            self.write_holder(id, unrecorded).await
        } else {
            Ok(())
        }
    }

    /// Takes the lock only for a container that has logs, so that the others never wait while a large database is read.
    async fn lock_if_holder(&self, id: &ContainerId) -> Option<MutexGuard<'_, ()>> {
        if self.holds_logs(id) {
            Some(self.inner.sqlite_logs.lock().await)
        } else {
            None
        }
    }

    /// Collects the logs of these mounts' files from the containers that have ended.
    async fn collect_for(&self, mounts: &[Mount]) -> io::Result<()> {
        let is_same = |one: &Mount, other: &Mount| {
            one.source == other.source && volumes::subpath(one) == volumes::subpath(other)
        };
        for id in self.holders() {
            let held = self.read_holder(&id).await?.into_iter().flat_map(|it| it.mounts);
            if held
                .into_iter()
                .any(|one| mounts.iter().any(|other| is_same(&one, other)))
                && self.inner.members(&id).is_empty()
            {
                self.collect(&id).await?;
            }
        }
        Ok(())
    }

    /// Moves an ended container's logs beside their sources, and removes its record. The caller has the lock.
    async fn collect(&self, id: &ContainerId) -> io::Result<()> {
        let Some(holder) = self.remove_copies(id).await? else {
            return Ok(());
        };
        self.for_databases(&holder.snapshot, &holder, |it| {
            if !it.inside.has_logs()? {
                return Ok(());
            }
            if it.outside.is_in_use()? {
                return Err(it.conflict());
            }
            it.inside.copy_logs_to(&it.outside)?;
            it.outside.mark_logs()?;
            it.inside.remove_logs()
        })
        .await?;
        self.write_holder(id, None).await
    }

    /// Removes a backup's copies of the logs. Returns the container's record, if it has one.
    async fn remove_copies(&self, id: &ContainerId) -> io::Result<Option<Holder>> {
        let mut holder = self.read_holder(id).await?;
        if let Some(holder) = holder.as_mut().filter(|holder| holder.has_copies) {
            let root = if self.inner.members(id).is_empty() {
                &holder.snapshot
            } else {
                id
            };
            self.for_databases(root, holder, |it| it.outside.remove_logs())
                .await?;
            holder.has_copies = false;
            self.write_holder(id, Some(holder.clone())).await?;
        }
        Ok(holder)
    }

    /// Runs `work` for each mounted file that is a database. `root` is the container, or its snapshot if it has ended.
    async fn for_databases(
        &self,
        root: &ContainerId,
        holder: &Holder,
        work: fn(&MountedDatabase) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut files = self.sources(&holder.mounts).await?;
        files.retain(|(_, content, _)| matches!(content, Content::Database { .. }));
        if files.is_empty() {
            return Ok(());
        }
        let at = FilesRoot {
            container: root.clone(),
            mounts: holder.mounts.clone(),
        };
        let root = match Box::pin(self.open_root(&at)).await {
            Err(FilesError::NotFound(_)) => return Ok(()),
            opened => opened.map_err(io::Error::other)?,
        };
        unblock(move || {
            // Capture all of it, because it holds the lock of the mounted layer.
            let root = root;
            for (mount, _, outside) in files {
                let Some(inside) = DatabaseFile::in_root(&root.directory, &mount.target)? else {
                    continue;
                };
                if !inside.shares_logs_with(&outside)? {
                    let target = mount.target;
                    let database = MountedDatabase {
                        target,
                        outside,
                        inside,
                    };
                    as_mapped_root(root.id_range, || work(&database))??;
                }
            }
            Ok(())
        })
        .await
    }

    /// Returns the writable mounts of files that are databases or can become such. A volume may get its files later.
    async fn possible_databases(&self, mounts: &[Mount]) -> io::Result<Vec<Mount>> {
        let (mut found, binds): (Vec<_>, Vec<_>) =
            candidates(mounts).partition(|mount| mount.kind == MountKind::Volume);
        let files = self.sources(&binds).await?.into_iter();
        found.extend(files.filter_map(|(mount, content, _)| (content != Content::Other).then_some(mount)));
        Ok(found)
    }

    /// Opens the regular files that are mounted writable.
    async fn sources(&self, mounts: &[Mount]) -> io::Result<Vec<(Mount, Content, DatabaseFile)>> {
        let mut files = Vec::new();
        for mount in candidates(mounts) {
            let resolved = volumes::host_mounts(&self.inner, std::slice::from_ref(&mount)).await;
            let resolved: Vec<HostMount> = resolved.map_err(io::Error::other)?;
            let open = move || {
                let file = resolved.first().map(DatabaseFile::on_host).transpose()?.flatten();
                Ok(file.map(|file| (mount, file.content(), file)))
            };
            files.extend(unblock(open).await?);
        }
        Ok(files)
    }

    /// Returns the record for a container, unless none of its files can be a database.
    async fn new_holder(&self, id: &ContainerId) -> io::Result<Option<Holder>> {
        let spec: ContainerSpec = bundle::read_json(&self.inner.run_dir(id).join(layout::SPEC))?;
        let files = self.sources(&spec.mounts).await?;
        let may_have_logs = files.iter().any(|(_, content, _)| *content != Content::Other);
        Ok(may_have_logs.then(|| Holder {
            snapshot: spec.layer.unwrap_or(spec.id),
            mounts: spec.mounts,
            has_copies: false,
        }))
    }

    fn holders(&self) -> Vec<ContainerId> {
        let entries = fs::read_dir(self.inner.config.state_dir.join(RECORDS));
        let names = entries.into_iter().flatten().flatten();
        names
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
            .collect()
    }

    fn holder_path(&self, id: &ContainerId) -> PathBuf {
        self.inner.config.state_dir.join(RECORDS).join(id.as_str())
    }

    async fn read_holder(&self, id: &ContainerId) -> io::Result<Option<Holder>> {
        let path = self.holder_path(id);
        unblock(move || path.exists().then(|| bundle::read_json(&path)).transpose()).await
    }

    /// Writes or removes the record durably.
    async fn write_holder(&self, id: &ContainerId, holder: Option<Holder>) -> io::Result<()> {
        let path = self.holder_path(id);
        let inner = Arc::clone(&self.inner);
        unblock(move || {
            let directory = inner.config.state_dir.join(RECORDS);
            if let Some(holder) = holder {
                fs::create_dir_all(&directory)?;
                let temporary = directory.join("new");
                let mut file = fs::File::create(&temporary)?;
                file.write_all(&serde_json::to_vec(&holder)?)?;
                file.sync_all()?;
                fs::rename(temporary, path)?;
                sync_directory(&inner.config.state_dir).map_err(io::Error::other)?;
            } else {
                fs::remove_file(path)?;
            }
            sync_directory(&directory).map_err(io::Error::other)
        })
        .await
    }
}

impl MountedDatabase {
    fn conflict(&self) -> io::Error {
        io::Error::other(format!(
            "another program has the SQLite database {} open, and a file that is mounted alone cannot share its log: close that \
             program, or mount the file's folder",
            self.target.display()
        ))
    }
}

/// Returns the writable mounts that can be of a single file.
fn candidates(mounts: &[Mount]) -> impl Iterator<Item = Mount> {
    let may_be_file = |mount: &&Mount| match mount.kind {
        MountKind::Bind => true,
        MountKind::Volume => volumes::subpath(mount).is_some(),
        MountKind::Tmpfs | MountKind::Image => false,
    };
    mounts
        .iter()
        .filter(|mount| !mount.read_only)
        .filter(may_be_file)
        .cloned()
}
