//! The real runtime behind `TaskRuntime`: translates, calls, and turns errors into sentences for users.
//!
//! Called by keepers; decides nothing.

use crate::assignment::AssignedTask;
use crate::clock;
use crate::docker_socket::DockerSocket;
use crate::health::{HealthPlan, OUTPUT_LIMIT, Probe};
use crate::hooks::HookEnd;
use crate::keeper::chain;
use crate::other_nodes::OtherNodes;
use crate::payloads::{self, NotGathered, Payloads};
use crate::ports;
use crate::runtime::TaskRuntime;
use crate::storage::Storage;
use crate::task::{Failure, Found, ImageFacts, StartedFacts};
use crate::translate;
use futures::StreamExt;
use shoal_agent_runtime::image::{Digest, ImageConfig, Progress, Reference};
use shoal_agent_runtime::{
    ContainerId, ContainerState, CreateError, ExecError, ExecOutput, ExecSpec, Exit, KillError, PauseError,
    Runtime, Signal, StartError,
};
use shoal_core::model::{Hook, NetworkMode, TaskId, is_project_image};
use std::borrow::Cow;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// What a check wrote may arrive after its exit; its children may keep its output open for ever.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// Longest delay of a start for asking a manager whether an image that is already here may be tagged.
const TAG_TIMEOUT: Duration = Duration::from_millis(300);

/// See the module.
#[derive(Clone, Debug)]
pub struct NodeRuntime {
    runtime: Runtime,
    /// The host's address towards containers.
    host: IpAddr,
    others: OtherNodes,
    payloads: Payloads,
    docker: DockerSocket,
    storage: Storage,
}

impl NodeRuntime {
    pub(crate) fn new(
        runtime: Runtime,
        host: IpAddr,
        others: OtherNodes,
        payloads: Payloads,
        docker: DockerSocket,
        storage: Storage,
    ) -> Self {
        Self {
            runtime,
            host,
            others,
            payloads,
            docker,
            storage,
        }
    }

    async fn config(&self, digest: &str) -> Option<ImageConfig> {
        let digest: Digest = digest.parse().ok()?;
        self.runtime.images().config(&digest).await.ok()
    }

    /// What this node knows of a task's image, if it has it.
    async fn facts_of(&self, task: &AssignedTask) -> Option<ImageFacts> {
        let config = self.config_of(task).await?;
        Some(translate::image_facts(&config))
    }

    async fn config_of(&self, task: &AssignedTask) -> Option<ImageConfig> {
        let task = self.pinned(task).await.ok()?;
        self.config(task.spec.container.image_digest.as_deref()?).await
    }

    /// The task with the digests of its images. Where nobody asked for them when the service was made, they are those of the
    /// images that have the names on this node.
    async fn pinned<'a>(&self, task: &'a AssignedTask) -> Result<Cow<'a, AssignedTask>, Failure> {
        if task.spec.container.images().all(|(_, digest)| digest.is_some()) {
            return Ok(Cow::Borrowed(task));
        }
        let mut task = task.clone();
        let container = &mut task.spec.container;
        if container.image_digest.is_none() {
            container.image_digest = Some(self.named_here(&container.image).await?);
        }
        for (image, digest) in container.mounted_images_mut() {
            if digest.is_none() {
                *digest = Some(self.named_here(image).await?);
            }
        }
        Ok(Cow::Owned(task))
    }

    /// The digest of the image that has the name on this node.
    async fn named_here(&self, image: &str) -> Result<String, Failure> {
        let reference: Reference = image.parse().map_err(|error| failed(&error))?;
        let found = self.runtime.images().resolve_local(&reference).await;
        match found.map_err(|error| failed(&error))? {
            Some(digest) => Ok(digest.to_string()),
            None => Err(Failure::new(format!(
                "image {image} is not on this node, and its service was made without asking what it stands for: load it here, or update the service with --image {image}"
            ))),
        }
    }

    /// Fetches an image unless it is here. With `keep_tag`, an image from a registry gets the tag that the user wrote.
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
        let reference: Reference = image.parse().map_err(|error| failed(&error))?;
        let parsed: Digest = digest.parse().map_err(|error| failed(&error))?;
        let keep_tag = keep_tag && reference.digest().is_none();
        let images = self.runtime.images();
        let is_registry_tag = || self.others.is_registry_tag(&reference, &parsed);
        let gets_tag = if is_here {
            keep_tag
                && images.lacks_tag(&reference, &parsed).await.unwrap_or(false)
                && tokio::time::timeout(TAG_TIMEOUT, is_registry_tag()).await == Ok(true)
        } else {
            let pinned = reference.with_digest(parsed.clone());
            let fetched = self.others.fetch(images, (&pinned, &parsed), progress).await;
            let is_pulled = fetched.map_err(|error| {
                Failure::new(format!(
                    "image {image} ({digest}) is neither on this node nor on another one that answers, and could not be pulled: {}",
                    chain(&error)
                ))
            })?;
            keep_tag && (is_pulled || is_registry_tag().await)
        };
        if gets_tag && let Err(error) = images.tag_pulled(&reference, &parsed).await {
            tracing::warn!(image, error = %chain(&error), "cannot tag a pulled image");
        }
        Ok(())
    }
}

impl NodeRuntime {
    /// The anonymous volumes of a task's container, if its image can still say which it declares.
    async fn volumes_of_task(&self, id: &ContainerId, task: &AssignedTask) -> Option<Vec<String>> {
        let config = self.config_of(task).await?;
        let declared = translate::image_volumes(id, task, &config.volumes).into_iter();
        let mut volumes = translate::anonymous_volumes(id, task);
        volumes.extend(declared.map(|volume| volume.source));
        Some(volumes)
    }

    async fn remove_volumes(&self, volumes: Vec<String>) {
        for volume in volumes {
            if let Err(error) = self.runtime.volumes().remove(&volume, &[]).await {
                tracing::debug!(volume, error = %chain(&error), "an anonymous volume stays");
            }
        }
    }

    /// The anonymous volumes of a container whose task or image is not known any more.
    async fn volumes_of(&self, id: &ContainerId) -> Vec<String> {
        let listed = self.runtime.volumes().list().await;
        let listed = listed.unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "volumes cannot be listed, anonymous ones of no task stay");
            Vec::new()
        });
        let names = listed.into_iter().map(|volume| volume.name);
        names
            .filter(|name| translate::is_anonymous_of(id, name))
            .collect()
    }
}

fn failed(error: &dyn std::error::Error) -> Failure {
    Failure::new(chain(error))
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
            // As in Swarm, a service's tasks move no tags: they may run an older digest.
            self.fetch_one((image, digest.unwrap_or_default()), task.own, progress)
                .await?;
        }
        Ok(self.facts_of(&task).await.unwrap_or_default())
    }

    async fn prepare_paths(&self, task: &AssignedTask) -> Result<(), String> {
        self.storage.host_paths.prepare(task).await
    }

    async fn gather_payloads(&self, id: &ContainerId, task: &AssignedTask) -> Result<(), NotGathered> {
        self.payloads.gather(id, task).await
    }

    fn forget_payloads(&self, task: &TaskId) {
        self.payloads.forget(task);
    }

    async fn inspect(&self, task: &AssignedTask) -> ImageFacts {
        self.facts_of(task).await.unwrap_or_default()
    }

    async fn create(&self, id: &ContainerId, task: &AssignedTask, attempt: u32) -> Result<(), Failure> {
        let missing = translate::directories_to_make(task).into_iter();
        for path in missing.filter(|path| !self.docker.stands_in_for(path)) {
            make_if_missing(&path).await.map_err(|error| {
                Failure::new(format!(
                    "making the mounted directory {}: {error}",
                    path.display()
                ))
            })?;
        }
        let resolved = self.pinned(task).await?;
        let mut spec = translate::container_spec(id, &resolved, attempt, self.host)?;
        if !task.own {
            // A service runs on nodes of any size, and a smaller one keeps the limit anyway.
            let all = u64::from(self.runtime.facts().cpus) * 1_000_000_000;
            spec.limits.cpu_nanos = spec.limits.cpu_nanos.map(|limit| limit.min(all));
        }
        if let Some(config) = self.config_of(task).await {
            let declared = translate::image_volumes(&translate::files_of(id, task), task, &config.volumes);
            spec.mounts.extend(declared);
        }
        self.docker.stand_in(&mut spec.mounts);
        if !task.spec.container.cdi.is_empty() {
            let present = self.runtime.cdi_devices().await;
            spec.cdi_devices = translate::cdi_devices(task, &present)?;
        }
        spec.payloads = payloads::files(task);
        let payloads = self.payloads.of(id, task);
        let created = self.runtime.create_with(spec, payloads.as_deref()).await;
        created.map_err(|error| Failure {
            message: chain(&error),
            exit_code: match &error {
                CreateError::Command { exit_code, .. } => Some(*exit_code),
                _ => None,
            },
        })
    }

    async fn namespace(&self, id: &ContainerId) -> Result<PathBuf, Failure> {
        let found = self.runtime.network_namespace(id).await;
        found.map_err(|error| failed(&error))
    }

    async fn check_ports(&self, task: &AssignedTask) -> Result<(), Failure> {
        // Ports of other tasks are held by the node's network, which says who has them instead.
        if task.ports.is_empty() || task.spec.container.network != NetworkMode::Host {
            return Ok(());
        }
        let published = task.ports.clone();
        let taken = tokio::task::spawn_blocking(move || ports::taken(&published)).await;
        match taken {
            Ok(Some(sentence)) => Err(Failure::new(sentence)),
            // A check that could not be made refuses nothing: the program will say what it cannot bind.
            Ok(None) | Err(_) => Ok(()),
        }
    }

    async fn start(&self, id: &ContainerId) -> Result<StartedFacts, Failure> {
        match self.runtime.start(id).await {
            Ok(started) => Ok(StartedFacts {
                pid: started.pid,
                started: clock::instant_of(started.at),
            }),
            Err(error) => Err(Failure {
                message: chain(&error),
                exit_code: match &error {
                    StartError::Command { exit_code, .. } => Some(*exit_code),
                    _ => None,
                },
            }),
        }
    }

    async fn kill(&self, id: &ContainerId, signal: Signal) -> Result<(), Failure> {
        match self.runtime.kill(id, signal).await {
            Ok(()) | Err(KillError::NotFound(_) | KillError::NotRunning(_)) => Ok(()),
            Err(error) => Err(failed(&error)),
        }
    }

    async fn resume(&self, id: &ContainerId) {
        match self.runtime.unpause(id).await {
            Ok(()) | Err(PauseError::NotPaused(_) | PauseError::NotFound(_) | PauseError::NotRunning(_)) => {}
            Err(error) => tracing::warn!(container = %id, error = %chain(&error), "a container stays paused"),
        }
    }

    async fn limit(&self, id: &ContainerId, task: &AssignedTask) -> Result<(), Failure> {
        let limits = translate::limits(&task.spec.container);
        self.runtime
            .update_limits(id, &limits)
            .await
            .map_err(|error| failed(&error))
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit, Failure> {
        self.runtime.wait(id).await.map_err(|error| failed(&error))
    }

    async fn probe(&self, id: &ContainerId, plan: &HealthPlan) -> Probe {
        let began = Instant::now();
        let mut output = Vec::new();
        let spec = ExecSpec {
            args: plan.command.clone(),
            env: Vec::new(),
            workdir: None,
            user: None,
            privileged: false,
            tty: None,
            stdin: false,
        };
        let run = tokio::time::timeout(plan.timeout, run(&self.runtime, id, spec, &mut output)).await;
        let (exit_code, note) = match run {
            Ok(Ok(code)) => (Some(code), None),
            Ok(Err(ExecError::Command { message, exit_code })) => (Some(exit_code), Some(message)),
            Ok(Err(error)) => (None, Some(chain(&error))),
            Err(_) => (
                None,
                Some(format!("the check did not end within {:?}", plan.timeout)),
            ),
        };
        let mut text = String::from_utf8_lossy(&output).into_owned();
        if let Some(note) = note {
            text = format!("{note}\n{text}");
        }
        Probe {
            began,
            exit_code,
            output: text,
        }
    }

    async fn hook(&self, id: &ContainerId, hook: &Hook) -> HookEnd {
        let spec = ExecSpec {
            args: hook.command.clone(),
            env: hook.env.clone().into_iter().collect(),
            workdir: hook.workdir.clone(),
            user: hook.user.clone(),
            privileged: hook.privileged,
            tty: None,
            stdin: false,
        };
        let mut output = Vec::new();
        match run(&self.runtime, id, spec, &mut output).await {
            Ok(code) => HookEnd {
                exit_code: Some(code),
                output: String::from_utf8_lossy(&output).into_owned(),
            },
            Err(ExecError::Command { message, exit_code }) => HookEnd {
                exit_code: Some(exit_code),
                output: message,
            },
            Err(error) => HookEnd {
                exit_code: None,
                output: chain(&error),
            },
        }
    }

    async fn remove(&self, id: &ContainerId, task: Option<&AssignedTask>) -> Result<(), Failure> {
        let volumes = match task {
            // They stay with its layer.
            Some(task) if task.own => Some(Vec::new()),
            Some(task) => self.volumes_of_task(id, task).await,
            None => None,
        };
        self.runtime.remove(id).await.map_err(|error| failed(&error))?;
        let volumes = match volumes {
            Some(volumes) => volumes,
            None => self.volumes_of(id).await,
        };
        self.remove_volumes(volumes).await;
        Ok(())
    }

    async fn layers(&self) -> Vec<ContainerId> {
        self.runtime.persistent_layers().await.unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "files of containers cannot be listed, those of none stay");
            Vec::new()
        })
    }

    async fn remove_layer(&self, layer: &ContainerId) {
        if let Err(error) = self.runtime.remove_layer(layer).await {
            tracing::warn!(%layer, error = %chain(&error), "the files of a removed container stay for now");
            return;
        }
        self.remove_volumes(self.volumes_of(layer).await).await;
    }

    async fn list(&self) -> Result<Vec<(ContainerId, Found)>, Failure> {
        let listed = self.runtime.list().await.map_err(|error| failed(&error))?;
        let found = listed.into_iter().map(|status| {
            let found = match status.state {
                ContainerState::Created => Found::Created,
                ContainerState::Exited(exit) => Found::Exited(exit),
                ContainerState::Running => Found::Running(StartedFacts {
                    pid: status.pid.unwrap_or(0),
                    started: status.started_at.map_or_else(Instant::now, clock::instant_of),
                }),
            };
            (status.id, found)
        });
        Ok(found.collect())
    }

    async fn logged(&self) -> Vec<ContainerId> {
        self.runtime.containers_with_logs().await.unwrap_or_else(|error| {
            tracing::warn!(error = %chain(&error), "logs cannot be listed, those of no task stay");
            Vec::new()
        })
    }

    async fn forget_logs(&self, id: &ContainerId) {
        if let Err(error) = self.runtime.forget_logs(id).await {
            tracing::warn!(container = %id, error = %chain(&error), "an old log stays");
        }
    }
}

/// Makes a directory where nothing is. What is there is mounted as it is: a file or a socket as well.
async fn make_if_missing(path: &Path) -> std::io::Result<()> {
    if tokio::fs::try_exists(path).await? {
        return Ok(());
    }
    tokio::fs::create_dir_all(path).await
}

/// Runs a check or a hook; what it prints beyond the limit is read and dropped, so that it never blocks.
async fn run(
    runtime: &Runtime,
    id: &ContainerId,
    spec: ExecSpec,
    output: &mut Vec<u8>,
) -> Result<i32, ExecError> {
    let mut session = runtime.exec(id, spec).await?;
    let mut open = true;
    let mut ended = None;
    let mut last_words = None;
    loop {
        tokio::select! {
            biased;
            next = session.output.next(), if open => match next {
                Some(Ok(ExecOutput::Stdout(bytes) | ExecOutput::Stderr(bytes))) => {
                    let room = OUTPUT_LIMIT.saturating_sub(output.len());
                    output.extend(bytes.iter().take(room));
                }
                Some(Err(_)) | None => open = false,
            },
            code = session.exit.wait(), if ended.is_none() => {
                ended = Some(code);
                last_words = Some(Instant::now() + LAST_WORDS);
            }
            () = clock::sleep_until(last_words) => open = false,
        }
        if !open && let Some(code) = ended.take() {
            return code;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::make_if_missing;
    use std::os::unix::net::UnixListener;

    #[tokio::test]
    async fn only_what_is_missing_is_made_for_a_mount() {
        let root = tempfile::tempdir().unwrap();
        let place = |name: &str| root.path().join(name);
        std::fs::write(place("app.conf"), "conf").unwrap();
        let _listener = UnixListener::bind(place("app.sock")).unwrap();
        for name in ["app.conf", "app.sock", "data/new", "data/new"] {
            make_if_missing(&place(name)).await.unwrap();
        }
        assert_eq!(std::fs::read_to_string(place("app.conf")).unwrap(), "conf");
        assert!(place("data/new").is_dir());
        let below_a_file = make_if_missing(&place("app.conf/x")).await.unwrap_err();
        assert_eq!(below_a_file.kind(), std::io::ErrorKind::NotADirectory);
    }
}
