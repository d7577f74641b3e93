//! Keeps a replica's anonymous volume once its task has written to it, and renews it from the image until then.
//!
//! A written volume gets an identity, and is reported like any other data. This is the only place that decides whether a task
//! gets the volume of its predecessor.

use super::last_use::{Fingerprint, LastUse, has_newer_files};
use super::ledger::DataLedger;
use super::trash::{Deletion, Trash};
use crate::tasks::assignment::AssignedTask;
use crate::tasks::translate;
use shoal_agent_runtime::volumes::{Volume, VolumeError};
use shoal_agent_runtime::{ContainerId, ContainerState, MountKind, Runtime};
use shoal_core::error_chain;
use shoal_core::model::{VolumeOwner, VolumeSlot, anonymous_volume, container_id};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Mutex;

/// The shortest interval at which unwritten volumes are examined. If a node fails sooner after a first write, its replica starts elsewhere.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The examination pauses for this many times as long as it has taken, because an image can have many files.
const PAUSE_FACTOR: u32 = 50;

/// The time that filling a volume from an image may have taken, if its container's start is unknown.
const MAX_FILL_TIME: Duration = Duration::from_secs(600);

/// Serialises the decisions about replicas' volumes. Take it before looking at a volume, since its holder may delete that.
static DECISIONS: Mutex<()> = Mutex::const_new(());

/// A handle to the node's anonymous volumes. All state is on disk.
#[derive(Clone, Debug)]
pub(crate) struct AnonymousVolumes {
    runtime: Runtime,
    ledger: DataLedger,
}

/// A volume that a new container mounts writable.
#[derive(Debug)]
pub(crate) struct MountedVolume {
    name: String,
    /// The name under which the task's replica keeps the volume, or would.
    replica_volume: Option<String>,
    /// Whether it is anonymous and gets its first files from this container's image.
    is_fresh: bool,
}

impl AnonymousVolumes {
    pub(crate) fn new(runtime: &Runtime) -> Self {
        Self {
            runtime: runtime.clone(),
            ledger: DataLedger::new(runtime),
        }
    }

    /// Clears the names of the replica's volumes of anything that a new container must not get. `declared` has the paths of the
    /// image's volumes. Pass the result to [`Self::note_use`] after the creation.
    pub(crate) async fn prepare(
        &self,
        (id, task): (&ContainerId, &AssignedTask),
        declared: &BTreeSet<String>,
    ) -> io::Result<Vec<MountedVolume>> {
        self.adopt((id, task), declared).await?;
        let mut mounted = volumes_of(id, task, declared);
        for volume in &mut mounted {
            let name = &volume.name;
            if volume.replica_volume.as_ref() == Some(name) {
                self.vacate(name, task).await?;
            }
            let is_anonymous = volume.replica_volume.is_some()
                || translate::is_anonymous_of(&translate::files_id(id, task), name);
            let data = self.runtime.volumes().directory(name).join("_data");
            volume.is_fresh = is_anonymous
                && !self.is_data(name).await
                && std::fs::read_dir(data).into_iter().flatten().next().is_none();
        }
        Ok(mounted)
    }

    /// Records who uses the volumes, and which files the fresh ones have from the image.
    pub(crate) async fn note_use(&self, task: &AssignedTask, mounted: Vec<MountedVolume>) {
        if mounted.is_empty() {
            return;
        }
        let volumes = self.runtime.volumes().clone();
        let task = task.clone();
        let note = move || {
            for volume in mounted {
                let dir = volumes.directory(&volume.name);
                let baseline = volume.is_fresh.then(|| Fingerprint::of(&dir.join("_data")));
                LastUse::update(&dir, |used| {
                    used.baseline = baseline.unwrap_or(used.baseline.take());
                    volume.describe(used, &task);
                });
            }
            volumes.notify_change();
        };
        drop(tokio::task::spawn_blocking(note).await);
    }

    /// Gives the replica the anonymous volumes that the previous release, or an upgrade that was not finalised, has left with a
    /// container or a laptop's service. A running container keeps them mounted.
    pub(crate) async fn adopt(
        &self,
        (id, task): (&ContainerId, &AssignedTask),
        declared: &BTreeSet<String>,
    ) -> io::Result<()> {
        if !task.keeps_anonymous_volumes || translate::anonymous_paths(task, declared).next().is_none() {
            return Ok(());
        }
        let earlier = AssignedTask {
            keeps_anonymous_volumes: false,
            ..task.clone()
        };
        for mut volume in volumes_of(id, &earlier, declared) {
            let Some(new) = volume.replica_volume.clone() else {
                continue;
            };
            let _guard = DECISIONS.lock().await;
            let [old_dir, new_dir] = [&volume.name, &new].map(|name| self.runtime.volumes().directory(name));
            let is_interrupted =
                !old_dir.exists() && new_dir.exists() && self.runtime.volumes_of(id).contains(&volume.name);
            if !is_interrupted && (!old_dir.exists() || new_dir.exists()) {
                continue;
            }
            let is_unwritten =
                !is_interrupted && !self.is_written(&volume.name, self.start_of(id).await).await;
            self.runtime.rename_volume(&volume.name, &new).await?;
            volume.name.clone_from(&new);
            volume.is_fresh = is_unwritten;
            self.note_use(task, vec![volume]).await;
            self.record_written(&[new].into()).await;
        }
        Ok(())
    }

    /// Gives an identity to those of the replicas' volumes that have been written to.
    pub(crate) async fn record_written(&self, names: &BTreeSet<String>) {
        for name in names {
            let Some(replica) = VolumeSlot::of_volume(name) else {
                continue;
            };
            if !self.is_data(name).await
                && self.is_written(name, None).await
                && let Err(error) = self
                    .ledger
                    .record(name, Some((replica.service.to_owned(), replica.number)))
                    .await
            {
                tracing::warn!(%error, "an anonymous volume has no identity");
            }
        }
    }

    /// Keeps or deletes those of the replicas' volumes whose container has been removed.
    pub(crate) async fn settle(&self, names: &BTreeSet<String>) {
        for name in names.iter().filter(|name| VolumeSlot::of_volume(name).is_some()) {
            let _guard = DECISIONS.lock().await;
            if self.is_data(name).await || !self.users(name).await.is_ok_and(|users| users.is_empty()) {
                continue;
            }
            if self.is_written(name, None).await {
                self.record_written(&[name.clone()].into()).await;
            } else if let Err(error) = self.delete_unless_mounted(name).await {
                tracing::debug!(
                    volume = name,
                    error = error_chain(&error),
                    "cannot remove an unwritten volume"
                );
            }
        }
    }

    /// Notices the first writes of running tasks. Runs until it is dropped.
    pub(crate) async fn watch(self) {
        // A power failure leaves volumes whose containers were never removed.
        self.settle(&self.unrecorded(false).await).await;
        loop {
            let start = Instant::now();
            self.record_written(&self.unrecorded(true).await).await;
            tokio::time::sleep(WATCH_INTERVAL.max(start.elapsed() * PAUSE_FACTOR)).await;
        }
    }

    /// Returns whether the volume may have files that no image has. Only an anonymous volume can have none.
    pub(super) async fn is_written(&self, name: &str, started: Option<SystemTime>) -> bool {
        let Ok(volume) = self.runtime.volumes().inspect(name).await else {
            return false;
        };
        let dir = self.runtime.volumes().directory(name);
        tokio::task::spawn_blocking(move || is_written(&volume, &dir, started))
            .await
            .unwrap_or(true)
    }

    /// Returns the replicas' volumes that have no identity. One that is being created has no baseline yet.
    async fn unrecorded(&self, needs_baseline: bool) -> BTreeSet<String> {
        let dir = self.runtime.config().volumes_dir.clone();
        let ledger = self.ledger.clone();
        let list = move || {
            let entries = std::fs::read_dir(&dir).into_iter().flatten().flatten();
            let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
            let has_baseline =
                |name: &str| LastUse::read(&dir.join(name)).is_some_and(|used| used.baseline.is_some());
            let open = names.filter(|name| {
                VolumeSlot::of_volume(name).is_some()
                    && !name.starts_with('.')
                    && !ledger.has_identity(name)
                    && (!needs_baseline || has_baseline(name))
            });
            open.collect()
        };
        tokio::task::spawn_blocking(list).await.unwrap_or_default()
    }

    /// Frees the name, unless the task is to get the volume that has it.
    async fn vacate(&self, name: &str, task: &AssignedTask) -> io::Result<()> {
        let _guard = DECISIONS.lock().await;
        let dir = self.runtime.volumes().directory(name);
        if !dir.exists() {
            return Ok(());
        }
        let used = LastUse::read(&dir).unwrap_or_default();
        let generations = used
            .generation
            .as_ref()
            .zip(task.spec.container.lifecycle.kept_files.as_ref());
        let is_renewed = generations.is_some_and(|(old, new)| old != new);
        let earlier = used
            .owner
            .filter(|owner| owner.service != task.service || is_renewed);
        // Decide on the users first. Once there is none, nothing can write any more.
        let users = self.users(name).await?;
        let is_written = self.is_data(name).await || self.is_written(name, None).await;
        if is_written && earlier.is_none() {
            self.record_written(&[name.to_owned()].into()).await;
            return Ok(());
        }
        // The new name decides the volume's end: it goes with that container, or stays until it is pruned.
        let heir = match earlier {
            Some(owner) if owner.is_outlasted && is_written => Some(container_id(&owner.service)),
            Some(_) | None => users.first().map(ToString::to_string),
        };
        let Some(heir) = heir else {
            return Trash::new(&self.runtime)
                .delete(name, Deletion::default())
                .await
                .map(drop)
                .map_err(io::Error::other);
        };
        let new = anonymous_volume(&heir, rand::random_range(1000..1_000_000_000));
        self.runtime.rename_volume(name, &new).await?;
        self.ledger.release(name).await.map_err(io::Error::other)
    }

    /// Deletes an unwritten volume, unless a new container has just got it.
    async fn delete_unless_mounted(&self, name: &str) -> Result<(), VolumeError> {
        let _gate = self.runtime.volumes().block_mounts().await;
        if self.users(name).await.is_ok_and(|users| users.is_empty()) {
            Trash::new(&self.runtime)
                .delete(name, Deletion::default())
                .await?;
        }
        Ok(())
    }

    async fn is_data(&self, name: &str) -> bool {
        let ledger = self.ledger.clone();
        let name = name.to_owned();
        tokio::task::spawn_blocking(move || ledger.has_identity(&name))
            .await
            .unwrap_or(true)
    }

    /// Returns the containers that mount the volume and have not exited.
    async fn users(&self, name: &str) -> io::Result<Vec<ContainerId>> {
        let users = self
            .runtime
            .data_users(&[name.to_owned()].into(), &[])
            .await
            .map_err(io::Error::other)?;
        let active = users
            .into_iter()
            .filter(|user| !matches!(user.state, ContainerState::Exited(_)));
        Ok(active.map(|user| user.id).collect())
    }

    async fn start_of(&self, id: &ContainerId) -> Option<SystemTime> {
        let statuses = self.runtime.list().await.ok()?;
        statuses.into_iter().find(|status| status.id == *id)?.started_at
    }
}

impl MountedVolume {
    fn describe(&self, used: &mut LastUse, task: &AssignedTask) {
        used.add_writer(&self.name, task);
        if self.replica_volume.is_some() {
            used.replica_volume.clone_from(&self.replica_volume);
            used.generation
                .clone_from(&task.spec.container.lifecycle.kept_files);
            used.owner = Some(VolumeOwner {
                service: task.service.clone(),
                is_outlasted: task.keeps_files(),
            });
        }
    }
}

/// Records the stack and the secrets of a task that an earlier daemon has started. Blocks.
pub(super) fn note_running(runtime: &Runtime, id: &ContainerId, task: &AssignedTask) {
    for volume in volumes_of(id, task, &BTreeSet::new()) {
        LastUse::update(&runtime.volumes().directory(&volume.name), |used| {
            used.add_writer(&volume.name, task);
        });
    }
}

/// Returns the container's volumes, except for the named ones that it only reads.
fn volumes_of(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<MountedVolume> {
    let replica = VolumeSlot::new(&task.service_name, &task.slot);
    let is_replica =
        task.service_lifecycle.run_of.is_none() && !task.slot.is_canary() && !task.service_name.is_empty();
    let mounts = translate::all_mounts(id, task, declared).into_iter();
    let volumes = mounts
        .filter(|mount| mount.kind == MountKind::Volume)
        .filter_map(|mount| {
            let path =
                translate::anonymous_paths(task, declared).find(|path| Path::new(path) == mount.target);
            (path.is_some() || !mount.read_only).then(|| MountedVolume {
                replica_volume: path.and_then(|path| is_replica.then(|| replica.volume(path))),
                name: mount.source,
                is_fresh: false,
            })
        });
    volumes.collect()
}

fn is_written(volume: &Volume, dir: &Path, started: Option<SystemTime>) -> bool {
    let data = &volume.mountpoint;
    if let Some(baseline) = LastUse::read(dir).and_then(|used| used.baseline) {
        return !baseline.matches(data);
    }
    let created = volume
        .created_at
        .parse::<jiff::Timestamp>()
        .ok()
        .map(SystemTime::from);
    match created {
        // A copy of a replica's volume is as new as its record, and keeps the times of its files.
        Some(created) if crate::local::is_of_container(&volume.name) => {
            let filled = created + MAX_FILL_TIME;
            has_newer_files(
                data,
                created,
                started.map_or(filled, |started| started.min(filled)),
            )
        }
        Some(_) | None => !Fingerprint::default().matches(data),
    }
}
