//! The real implementation of `TaskRuntime`: translates tasks, calls the runtime, and turns errors into
//! messages for users.
//!
//! Called by task runners. Lifecycle decisions are made by `TaskMachine`.

use crate::clock;
use crate::data::anonymous::AnonymousVolumes;
use crate::data::host_paths::MountWait;
use crate::data::ledger::DataLedger;
use crate::data::storage::Storage;
use crate::data::trash::{Deletion, Trash};
use crate::images::image_fetch::ImageFetcher;
use crate::network::ports;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::commands::{run_hook, run_probe};
use crate::tasks::docker_socket::DockerSocket;
use crate::tasks::health::{HealthPlan, ProbeResult};
use crate::tasks::hooks::HookResult;
use crate::tasks::payloads::{self, PayloadCache, PayloadError};
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::{ExistingContainer, Failure, ImageFacts, StartedProcess};
use crate::tasks::throttle::Throttle;
use crate::tasks::translate;
use shoal_agent_runtime::{
    ContainerId, ContainerState, ContainerWrites, CreateError, Exit, KillError, PauseError, Runtime, Signal,
    StartError,
};
use shoal_core::error_chain;
use shoal_core::model::{Hook, NetworkMode, TaskId, is_project_image};
use shoal_images::image::{Digest, ImageConfig, Progress, Reference};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, atomic::Ordering};
use std::time::{Duration, Instant};

/// Timeout for asking a manager whether a tag came from a registry. If it expires, the task starts and the
/// local image is not tagged.
const TAG_TIMEOUT: Duration = Duration::from_millis(300);

/// The `TaskRuntime` that is backed by this node's container runtime.
#[derive(Clone, Debug)]
pub struct NodeRuntime {
    runtime: Runtime,
    /// The host's address as seen from containers.
    host: IpAddr,
    others: ImageFetcher,
    payloads: PayloadCache,
    docker: DockerSocket,
    storage: Storage,
    logs: crate::LogRetention,
    creations: Arc<Throttle>,
    /// Separate from `creations`, so that a backlog of starts does not delay stops.
    removals: Arc<Throttle>,
}

impl NodeRuntime {
    pub(crate) fn new(
        runtime: Runtime,
        host: IpAddr,
        others: ImageFetcher,
        payloads: PayloadCache,
        docker: DockerSocket,
        storage: Storage,
        logs: crate::LogRetention,
    ) -> Self {
        Self {
            logs,
            runtime,
            host,
            others,
            payloads,
            docker,
            storage,
            creations: Arc::default(),
            removals: Arc::default(),
        }
    }

    async fn config(&self, digest: &str) -> Option<ImageConfig> {
        let digest: Digest = digest.parse().ok()?;
        self.runtime.images().config(&digest).await.ok()
    }

    /// Returns the health check, shell and stop signal of a task's image, if this node has the image.
    async fn image_facts(&self, task: &AssignedTask) -> Option<ImageFacts> {
        let config = self.task_image_config(task).await?;
        Some(translate::image_facts(&config))
    }

    async fn task_image_config(&self, task: &AssignedTask) -> Option<ImageConfig> {
        let task = self.pinned(task).await.ok()?;
        self.config(task.spec.container.image_digest.as_deref()?).await
    }

    /// Returns the task with all image digests filled in. Digests that were not resolved when the service was
    /// created come from this node's images.
    async fn pinned<'a>(&self, task: &'a AssignedTask) -> Result<Cow<'a, AssignedTask>, Failure> {
        if task.spec.container.images().all(|(_, digest)| digest.is_some()) {
            return Ok(Cow::Borrowed(task));
        }
        let mut task = task.clone();
        let container = &mut task.spec.container;
        if container.image_digest.is_none() {
            container.image_digest = Some(self.local_digest(&container.image).await?);
        }
        for (image, digest) in container.mounted_images_mut() {
            if digest.is_none() {
                *digest = Some(self.local_digest(image).await?);
            }
        }
        Ok(Cow::Owned(task))
    }

    /// Returns the digest of the local image with this name.
    async fn local_digest(&self, image: &str) -> Result<String, Failure> {
        let reference: Reference = image.parse().map_err(|error| to_failure(&error))?;
        let found = self.runtime.images().resolve_local(&reference).await;
        match found.map_err(|error| to_failure(&error))? {
            Some(digest) => Ok(digest.to_string()),
            None => Err(Failure::new(format!(
                "image {image} is not on this node, and its service was created without resolving it: \
                 load it here, or update the service with --image {image}"
            ))),
        }
    }

    /// Fetches an image unless it is present. With `keep_tag`, an image from a registry gets the tag that the
    /// user specified.
    async fn fetch_one(
        &self,
        (image, digest): (&str, &str),
        keep_tag: bool,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let is_here = self.config(digest).await.is_some();
        if is_here && !keep_tag {
            return Ok(());
        }
        if is_project_image(image) {
            return self
                .storage
                .project_files
                .fetch(image, progress)
                .await
                .map_err(Failure::new);
        }
        let reference: Reference = image.parse().map_err(|error| to_failure(&error))?;
        let parsed: Digest = digest.parse().map_err(|error| to_failure(&error))?;
        let keep_tag = keep_tag && reference.digest().is_none();
        let images = self.runtime.images();
        let is_registry_tag = || self.others.is_registry_tag(&reference, &parsed);
        let gets_tag = if is_here {
            keep_tag
                && images.lacks_tag(&reference, &parsed).await.unwrap_or(false)
                && tokio::time::timeout(TAG_TIMEOUT, is_registry_tag()).await == Ok(true)
        } else {
            let pinned = reference.with_digest(parsed.clone());
            let fetch = || self.others.fetch(images, (&pinned, &parsed), progress);
            let fetched = self.storage.room.with_room(fetch).await;
            let is_pulled = fetched.map_err(|error| {
                Failure::new(format!(
                    "image {image} ({digest}) is neither on this node nor on another one that answers, and could not be pulled: {}",
                    error_chain(&error)
                ))
            })?;
            keep_tag && (is_pulled || is_registry_tag().await)
        };
        if gets_tag && let Err(error) = images.tag_pulled(&reference, &parsed).await {
            tracing::warn!(image, error = %error_chain(&error), "cannot tag a pulled image");
        }
        Ok(())
    }
}

impl NodeRuntime {
    /// Returns the anonymous volumes of a task's container, or `None` if the image that declares them is
    /// unavailable.
    async fn anonymous_volumes(&self, id: &ContainerId, task: &AssignedTask) -> Option<Vec<String>> {
        let config = self.task_image_config(task).await?;
        let declared = translate::image_volumes(id, task, &config.volumes).into_iter();
        let mut volumes = translate::anonymous_volumes(id, task);
        volumes.extend(declared.map(|volume| volume.source));
        volumes.retain(|name| translate::is_anonymous_of(id, name));
        Some(volumes)
    }

    fn replica_volumes(&self) -> AnonymousVolumes {
        AnonymousVolumes::new(&self.runtime)
    }

    async fn remove_volumes(&self, volumes: impl IntoIterator<Item = String>) {
        for volume in volumes {
            let trash = Trash::new(&self.runtime);
            let found = self.runtime.volumes().inspect(&volume).await;
            let is_plugin = found.is_ok_and(|volume| volume.is_plugin());
            let removal = async move {
                if let Err(error) = trash.delete(&volume, Deletion::default()).await {
                    tracing::debug!(volume, error = %error_chain(&error), "cannot remove an anonymous volume");
                }
            };
            if is_plugin {
                // A plugin may hang, which must not delay the cleanup of other containers.
                tokio::spawn(removal);
            } else {
                removal.await;
            }
        }
    }

    /// Finds the anonymous volumes of a container by name, for when its task or image is unknown.
    async fn find_anonymous_volumes(&self, id: &ContainerId) -> Vec<String> {
        let listed = self.runtime.volumes().list().await;
        let listed = listed.unwrap_or_else(|error| {
            tracing::warn!(error = %error_chain(&error), "cannot list volumes; orphaned anonymous volumes are kept");
            Vec::new()
        });
        let names = listed.into_iter().map(|volume| volume.name);
        names
            .filter(|name| translate::is_anonymous_of(id, name))
            .collect()
    }
}

fn to_failure(error: &dyn std::error::Error) -> Failure {
    Failure::new(error_chain(error))
}

impl TaskRuntime for NodeRuntime {
    async fn has_image(&self, task: &AssignedTask) -> bool {
        let Ok(task) = self.pinned(task).await else {
            return false;
        };
        for (_, digest) in task.spec.container.images() {
            if self.config(digest.unwrap_or_default()).await.is_none() {
                return false;
            }
        }
        true
    }

    async fn fetch(&self, task: &AssignedTask, progress: &Progress) -> Result<ImageFacts, Failure> {
        let task = self.pinned(task).await?;
        for (image, digest) in task.spec.container.images() {
            // Only standalone containers tag the image that they pull. As in Swarm, service tasks do not,
            // because they may be pinned to an older digest.
            self.fetch_one((image, digest.unwrap_or_default()), task.own, progress)
                .await?;
        }
        Ok(self.image_facts(&task).await.unwrap_or_default())
    }

    async fn prepare_paths(&self, task: &AssignedTask) -> Result<(), MountWait> {
        // A standalone container fails in `create` instead, since its user may be waiting for the result.
        if !task.own {
            let admitted = DataLedger::new(&self.runtime).admit(task).await;
            admitted.map_err(|error| MountWait::MissingData(error_chain(&error)))?;
        }
        self.storage
            .host_paths
            .prepare(task)
            .await
            .map_err(MountWait::Placement)
    }

    async fn prepare_payloads(&self, id: &ContainerId, task: &AssignedTask) -> Result<(), PayloadError> {
        self.payloads.prepare(id, task).await
    }

    fn forget_payloads(&self, task: &TaskId) {
        self.payloads.forget(task);
    }

    async fn inspect(&self, task: &AssignedTask) -> ImageFacts {
        self.image_facts(task).await.unwrap_or_default()
    }

    async fn create(&self, id: &ContainerId, task: &AssignedTask, attempt: u32) -> Result<(), Failure> {
        let ledger = DataLedger::new(&self.runtime);
        ledger.admit(task).await.map_err(|error| to_failure(&error))?;
        let missing = translate::bind_sources_to_create(task).into_iter();
        for path in missing.filter(|path| !self.docker.substitutes_for(path)) {
            create_dir_if_missing(&path).await.map_err(|error| {
                Failure::new(format!(
                    "cannot create the bind source {}: {error}",
                    path.display()
                ))
            })?;
        }
        let resolved = self.pinned(task).await?;
        let mut spec = translate::container_spec(
            id,
            &resolved,
            attempt,
            crate::network::uplink::host_gateway(self.host),
        )?;
        if task.spec.container.log == shoal_core::model::LogSpec::default()
            && let Ok(disk) = self.runtime.disk_space()
        {
            let files = self
                .logs
                .default_files(disk.used + disk.free, spec.log_limits.max_size);
            spec.log_limits.max_files = files.max(spec.log_limits.max_files);
        }
        if !task.own {
            // Cap the CPU limit at this node's CPU count: a service's limit may exceed what a small node has.
            let all = u64::from(self.runtime.facts().cpus) * 1_000_000_000;
            spec.limits.cpu_nanos = spec.limits.cpu_nanos.map(|limit| limit.min(all));
        }
        let config = self.task_image_config(task).await;
        let declared = config.map(|config| config.volumes).unwrap_or_default();
        spec.mounts.extend(translate::image_volumes(
            &translate::files_id(id, task),
            task,
            &declared,
        ));
        if !task.spec.container.cdi.is_empty() {
            let present = self.runtime.cdi_devices().await;
            spec.cdi_devices = translate::cdi_devices(task, &present)?;
        }
        let volumes = self.replica_volumes();
        let mounted = volumes.prepare((id, task), &declared).await;
        let mounted = mounted.map_err(|error| {
            Failure::new(format!(
                "cannot prepare an anonymous volume: {}",
                error_chain(&error)
            ))
        })?;
        let placeholder = self.docker.substitute(&mut spec.mounts).await;
        spec.payloads = payloads::files(task);
        let payloads = self.payloads.get(id, task);
        let creating = Box::pin(self.runtime.create_with(spec, payloads.as_deref()));
        let created = self.creations.run(creating).await;
        drop(placeholder);
        // A creation that fails may have filled the volumes too.
        volumes.note_use(task, mounted).await;
        if created.is_ok() {
            ledger
                .record_mounts(task)
                .await
                .map_err(|error| Failure::new(error.to_string()))?;
        } else {
            self.docker.release_placeholder(&self.runtime).await;
        }
        created.map_err(|error| Failure {
            message: error_chain(&error),
            exit_code: match &error {
                CreateError::Command { exit_code, .. } => Some(*exit_code),
                _ => None,
            },
        })
    }

    async fn namespace(&self, id: &ContainerId) -> Result<PathBuf, Failure> {
        let found = self.runtime.network_namespace(id).await;
        found.map_err(|error| to_failure(&error))
    }

    async fn check_ports(&self, task: &AssignedTask) -> Result<(), Failure> {
        // Only host-network tasks need this check. For other tasks, the overlay network reserves the ports
        // and reports conflicts.
        if task.ports.is_empty() || task.spec.container.network != NetworkMode::Host {
            return Ok(());
        }
        let published = task.ports.clone();
        let taken = tokio::task::spawn_blocking(move || ports::find_conflict(&published)).await;
        match taken {
            Ok(Some(message)) => Err(Failure::new(message)),
            // If the check itself panicked, start the task anyway. Its program reports any bind error.
            Ok(None) | Err(_) => Ok(()),
        }
    }

    async fn start(&self, id: &ContainerId) -> Result<StartedProcess, Failure> {
        match self.runtime.start(id).await {
            Ok(started) => Ok(StartedProcess {
                pid: started.pid,
                started: clock::to_instant(started.at),
            }),
            Err(error) => Err(Failure {
                message: error_chain(&error),
                exit_code: match &error {
                    StartError::Command { exit_code, .. } => Some(*exit_code),
                    _ => None,
                },
            }),
        }
    }

    async fn kill(&self, id: &ContainerId, signal: Signal) -> Result<(), Failure> {
        if signal != Signal::KILL {
            self.runtime.drain_plugin(id).await;
        }
        match self.runtime.kill(id, signal).await {
            Ok(()) | Err(KillError::NotFound(_) | KillError::NotRunning(_)) => Ok(()),
            Err(error) => Err(to_failure(&error)),
        }
    }

    async fn resume(&self, id: &ContainerId) {
        match self.runtime.unpause(id).await {
            Ok(()) | Err(PauseError::NotPaused(_) | PauseError::NotFound(_) | PauseError::NotRunning(_)) => {}
            Err(error) => {
                tracing::warn!(container = %id, error = %error_chain(&error), "cannot unpause a container");
            }
        }
    }

    async fn limit(&self, id: &ContainerId, task: &AssignedTask) -> Result<(), Failure> {
        let limits = translate::limits(&task.spec.container);
        self.runtime
            .update_limits(id, &limits)
            .await
            .map_err(|error| to_failure(&error))
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit, Failure> {
        let exit = self.runtime.wait(id).await.map_err(|error| to_failure(&error))?;
        // Unmount before the exit is reported, because the replacement may start on another node at once.
        self.runtime.release_plugin_volumes(id).await;
        // The managers must learn of files that the process wrote as it stopped.
        self.replica_volumes()
            .record_written(&self.runtime.volumes_of(id))
            .await;
        self.docker.release_placeholder(&self.runtime).await;
        self.runtime
            .lost_volume(id)
            .map_or(Ok(exit), |reason| Err(Failure::new(reason)))
    }

    async fn probe(&self, id: &ContainerId, plan: &HealthPlan) -> ProbeResult {
        run_probe(&self.runtime, id, plan).await
    }

    async fn hook(&self, id: &ContainerId, hook: &Hook) -> HookResult {
        run_hook(&self.runtime, id, hook).await
    }

    async fn remove(&self, id: &ContainerId, task: Option<&AssignedTask>) -> Result<(), Failure> {
        let volumes = match task {
            // Anonymous volumes last at least as long as a writable layer that is kept.
            Some(task) if task.layer().is_some() => Some(Vec::new()),
            Some(task) => self.anonymous_volumes(id, task).await,
            None => None,
        };
        if let Some(task) = task {
            self.adopt_volumes(id, task).await;
        }
        let mounted = self.runtime.volumes_of(id);
        let removed = self.removals.run(Box::pin(self.runtime.remove(id))).await;
        removed.map_err(|error| to_failure(&error))?;
        self.docker.release_placeholder(&self.runtime).await;
        let volumes = match volumes {
            Some(volumes) => volumes,
            None => self.find_anonymous_volumes(id).await,
        };
        // A replica's volume gets such a name if a successor has needed a fresh one.
        let demoted = mounted.iter().filter(|name| translate::is_anonymous_of(id, name));
        self.remove_volumes(BTreeSet::from_iter(volumes.into_iter().chain(demoted.cloned())))
            .await;
        self.replica_volumes().settle(&mounted).await;
        Ok(())
    }

    async fn adopt_volumes(&self, id: &ContainerId, task: &AssignedTask) {
        if !task.keeps_anonymous_volumes || self.runtime.volumes_of(id).is_empty() {
            return;
        }
        let config = self.task_image_config(task).await;
        let declared = config.map(|config| config.volumes).unwrap_or_default();
        if let Err(error) = self.replica_volumes().adopt((id, task), &declared).await {
            tracing::warn!(container = %id, error = %error_chain(&error), "cannot give an anonymous volume to its replica");
        }
    }

    fn confirm_adoption(&self) {
        self.storage.has_adopted_volumes.store(true, Ordering::SeqCst);
        self.runtime.volumes().notify_change();
    }

    async fn layers(&self) -> Vec<ContainerId> {
        self.runtime.persistent_layers().await.unwrap_or_else(|error| {
            tracing::warn!(error = %error_chain(&error), "cannot list container layers; orphaned ones are kept");
            Vec::new()
        })
    }

    async fn remove_layer(&self, layer: &ContainerId) {
        if let Err(error) = self.runtime.remove_layer(layer).await {
            tracing::warn!(%layer, error = %error_chain(&error), "cannot remove the layer of a removed container");
            return;
        }
        self.remove_volumes(self.find_anonymous_volumes(layer).await)
            .await;
    }

    async fn list(&self) -> Result<Vec<(ContainerId, ExistingContainer)>, Failure> {
        let listed = self.runtime.list().await.map_err(|error| to_failure(&error))?;
        let found = listed.into_iter().map(|status| {
            let found = match status.state {
                ContainerState::Created => ExistingContainer::Created,
                ContainerState::Exited(exit) => ExistingContainer::Exited(exit),
                ContainerState::Running => ExistingContainer::Running(StartedProcess {
                    pid: status.pid.unwrap_or(0),
                    started: status.started_at.map_or_else(Instant::now, clock::to_instant),
                }),
            };
            (status.id, found)
        });
        Ok(found.collect())
    }

    async fn container_ids(&self) -> Result<BTreeSet<ContainerId>, Failure> {
        let ids = self.runtime.container_ids().await;
        ids.map(BTreeSet::from_iter).map_err(|error| to_failure(&error))
    }

    async fn writes(&self, id: &ContainerId) -> Result<ContainerWrites, Failure> {
        self.runtime.writes(id).await.map_err(|error| to_failure(&error))
    }

    async fn logged(&self) -> Vec<ContainerId> {
        self.runtime.containers_with_logs().await.unwrap_or_else(|error| {
            tracing::warn!(error = %error_chain(&error), "cannot list container logs; orphaned ones are kept");
            Vec::new()
        })
    }
}

/// Creates a directory if nothing exists at `path`. An existing file or socket is mounted as is.
async fn create_dir_if_missing(path: &Path) -> std::io::Result<()> {
    if tokio::fs::try_exists(path).await? {
        return Ok(());
    }
    tokio::fs::create_dir_all(path).await
}

#[cfg(test)]
mod tests {
    use super::create_dir_if_missing;
    use std::os::unix::net::UnixListener;

    #[tokio::test]
    async fn creates_only_missing_bind_sources() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        std::fs::write(path("app.conf"), "conf").unwrap();
        let _listener = UnixListener::bind(path("app.sock")).unwrap();
        for name in ["app.conf", "app.sock", "data/new", "data/new"] {
            create_dir_if_missing(&path(name)).await.unwrap();
        }
        assert_eq!(std::fs::read_to_string(path("app.conf")).unwrap(), "conf");
        assert!(path("data/new").is_dir());
        let below_a_file = create_dir_if_missing(&path("app.conf/x")).await.unwrap_err();
        assert_eq!(below_a_file.kind(), std::io::ErrorKind::NotADirectory);
    }
}
