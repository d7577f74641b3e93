//! Executes the steps of one stage, or takes them from the build cache.
//!
//! Each step that changes files gets a temporary container snapshot on top of the previous image, and its
//! changes are committed as a layer. Only RUN starts a process in it.

use crate::{
    build::Builder,
    copy::CopyOperation,
    fetch::Downloads,
    fingerprint::fingerprint,
    mount_points::MountPoints,
    network::StepAddress,
    spec::{BuildEvent, StepProgress},
    tree,
};
use futures::StreamExt;
use shoal_agent_runtime::{
    ContainerSpec, InternalContainer, LogFilter, LogQuery, LogStream, Mount, MountKind, Network, PinnedImage,
};
use shoal_dockerfile::{Action, Copy, Error, Key, MakeDirectory, Run, Script, Source, StageSettings, Step};
use shoal_images::building::{CommittedImage, HistoryStep, ImageRecipe, WorkDirectory};
use shoal_images::error_chain;
use shoal_images::image::Digest;
use std::{
    collections::BTreeMap,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
};

/// The host name in RUN steps. As in BuildKit, it is fixed so that it does not make images differ.
const DEFAULT_HOSTNAME: &str = "buildkitsandbox";
/// The exit code after SIGKILL.
const KILLED: i32 = 137;

/// The state of a stage after the steps so far.
#[derive(Clone, Debug)]
pub(crate) struct BuiltStage {
    /// The image with the files so far.
    pub(crate) image: Digest,
    pub(crate) key: Key,
    pub(crate) settings: StageSettings,
    pub(crate) history: Vec<HistoryStep>,
    /// The image whose history precedes `history`.
    pub(crate) history_base: Option<Digest>,
    /// Steps not yet reported, which only change image settings (such as ENV or CMD).
    pub(crate) unreported: Vec<StepProgress>,
}

pub(crate) struct StageBuilder<'a> {
    pub(crate) builder: &'a Builder<'a>,
    pub(crate) done: &'a BTreeMap<usize, BuiltStage>,
    pub(crate) built: BuiltStage,
    pub(crate) stage: usize,
}

impl StageBuilder<'_> {
    pub(crate) async fn step(&mut self, step: Step) -> Result<(), Error> {
        let line = step.line;
        let result = self.execute(step).await;
        result.map_err(|problem| self.builder.plan.error(line, problem))
    }

    async fn execute(&mut self, mut step: Step) -> Result<(), String> {
        if let Action::Run(run) = &mut step.action {
            run.hosts.clone_from(&self.builder.spec.hosts);
            if run.network.is_empty() {
                run.network.clone_from(&self.builder.spec.network);
            }
        }
        self.builder.spec.check_action(&step.action)?;
        let status = self.builder.progress(self.stage, step.line, &step.text);
        if step.action == Action::Configure {
            self.built.unreported.push(status);
            self.push_history(step.created_by, false);
            return Ok(());
        }
        if let Action::Copy(copy) = &mut step.action {
            self.pin_repositories(copy).await?;
        }
        // Without `--checksum`, download now, because the content is part of the cache key. With it, the
        // download is needed only on a cache miss.
        let fetched = match &step.action {
            Action::Copy(copy) if copy.checksum.is_none() => self.fetch(copy).await?,
            _ => None,
        };
        let key = self.key(&step.action, fetched.as_ref()).await?;
        let images = self.builder.runtime.images();
        let cached = if self.ignores_cache() {
            None
        } else {
            images
                .cached_step(&key.to_string())
                .await
                .map_err(|error| error_chain(&error))?
        };
        // Report the preceding settings-only steps (such as ENV) now: they count as cached if this step is.
        self.builder
            .report_settings_steps(&mut self.built, cached.is_some())
            .await;
        if let Some(image) = cached {
            self.builder.send_step(status, true).await;
            let layers =
                |image: Digest| async move { images.diff_ids(&image).await.map(|layers| layers.len()) };
            let before = layers(self.built.image.clone())
                .await
                .map_err(|error| error_chain(&error))?;
            let after = layers(image.clone()).await.map_err(|error| error_chain(&error))?;
            self.built.image = image;
            self.built.key = key;
            self.push_history(step.created_by, after > before);
            return Ok(());
        }
        self.builder.send_step(status, false).await;
        let container = self.builder.runtime.internal_container();
        let committed = self
            .execute_and_commit((&step.action, fetched), &key, &container)
            .await;
        // Remove the container before reporting the result, even on failure.
        let removed = container.remove().await;
        let committed = committed?;
        removed.map_err(|error| error_chain(&error))?;
        self.built.image = committed.digest;
        self.built.key = key;
        self.push_history(step.created_by, committed.layer);
        Ok(())
    }

    fn ignores_cache(&self) -> bool {
        let spec = self.builder.spec;
        let name = self.builder.plan.name(self.stage);
        spec.no_cache
            || spec
                .no_cache_stages
                .iter()
                .any(|stage| stage.eq_ignore_ascii_case(&name))
    }

    /// Executes the action in `container` and commits the changes.
    async fn execute_and_commit(
        &self,
        (action, fetched): (&Action, Option<Downloads>),
        key: &Key,
        container: &InternalContainer,
    ) -> Result<CommittedImage, String> {
        let mut mount_points = MountPoints::default();
        match action {
            Action::Run(run) => mount_points = self.run(run, container).await?,
            Action::Copy(copy) => self.copy((copy, fetched), container).await?,
            Action::MakeDirectory(directory) => self.make_directory(directory, container).await?,
            Action::Configure => {}
        }
        let committed = self.builder.runtime.images().commit_image(ImageRecipe {
            base: Some(self.built.image.clone()),
            changes: Some(container.id().to_string()),
            consume: true,
            mounted: mount_points.targets,
            mount_parents: mount_points.parents,
            created: self.builder.source_date_epoch(),
            clamp: true,
            key: Some(key.to_string()),
            ..ImageRecipe::default()
        });
        committed.await.map_err(|error| error_chain(&error))
    }

    fn push_history(&mut self, created_by: Option<String>, layer: bool) {
        let entry = created_by.map(|created_by| HistoryStep { created_by, layer });
        self.built.history.extend(entry);
    }

    /// Returns the cache key of the step's result.
    async fn key(&self, action: &Action, fetched: Option<&Downloads>) -> Result<Key, String> {
        let own = self
            .builder
            .spec
            .stack
            .as_ref()
            .map(|it| self.built.key.with_extra(&format!("stack {it}")));
        let parent = own.as_ref().unwrap_or(&self.built.key);
        Ok(match action {
            Action::Configure => *parent,
            Action::MakeDirectory(step) => parent.make_directory(step),
            Action::Run(step) => parent.run(step, &self.mount_keys(step).await?),
            Action::Copy(step) => {
                let sources = self.source_key(step).await?;
                let sources = fetched.map_or(sources, |fetched| sources.with_extra(&fetched.digests));
                parent.copy(step, &sources)
            }
        })
    }

    /// Returns the cache key of the files that a step reads. Context files are keyed by content and metadata,
    /// not by time.
    pub(crate) async fn source_key(&self, step: &Copy) -> Result<Key, String> {
        if step.sources.is_empty() {
            return Ok(Key::scratch());
        }
        let Some(directory) = self.uploaded_directory(&step.from) else {
            return Ok(self.source_stage(&step.from).await?.key);
        };
        let context = self.builder.context;
        let mut selection = step.sources.clone();
        selection.push(format!("{directory:?} {:?}", step.options));
        if let Some(key) = context.cached_key(&selection) {
            return Ok(key);
        }
        let root = self.open_source(&step.from).await?;
        let step = step.clone();
        let key = tokio::task::spawn_blocking(move || fingerprint(&root, &step)).await;
        let key = key.map_err(|error| error.to_string())??;
        context.store_key(&selection, key);
        Ok(key)
    }

    /// Returns the directory of a context among the uploaded files, or `None` for a stage or an image.
    fn uploaded_directory<'s>(&'s self, from: &'s Source) -> Option<&'s Path> {
        match from {
            Source::Context => Some(Path::new(&self.builder.spec.context_directory)),
            Source::Directory(directory) => Some(Path::new(directory)),
            Source::Scratch | Source::Stage(_) | Source::Image(_) => None,
        }
    }

    /// Returns the stage or image that a step reads from.
    pub(crate) async fn source_stage(&self, from: &Source) -> Result<BuiltStage, String> {
        match from {
            Source::Scratch => self.builder.scratch_image().await,
            Source::Stage(stage) => self
                .done
                .get(stage)
                .cloned()
                .ok_or(format!("stage {stage} was not built")),
            Source::Image(name) => self
                .builder
                .base_image(name, 0)
                .await
                .map_err(|error| error.message),
            Source::Context | Source::Directory(_) => {
                Err("expected a stage or an image, found a context".to_owned())
            }
        }
    }

    pub(crate) async fn open_source(&self, from: &Source) -> Result<OwnedFd, String> {
        if let Some(directory) = self.uploaded_directory(from) {
            let uploaded = tree::open_root(&self.builder.context.directory().await?)?;
            return tree::open_directory(&uploaded, directory)
                .map_err(tree::file_error("open the context", directory));
        }
        let image = self.source_stage(from).await?.image;
        let files = self.builder.runtime.images().mount_read_only(&image).await;
        files.map_err(|error| error_chain(&error))
    }

    /// Resolves `--chown` or USER in the image at `root`, and reports unknown names.
    async fn owner(&self, root: &OwnedFd, text: &str) -> Result<tree::Owner, String> {
        let (owner, warning) = tree::resolve_owner(root, text)?;
        if let Some(warning) = warning {
            self.builder.send_status(warning).await;
        }
        Ok(owner)
    }

    async fn copy(
        &self,
        (step, fetched): (&Copy, Option<Downloads>),
        container: &InternalContainer,
    ) -> Result<(), String> {
        let fetched = match fetched {
            Some(fetched) => Some(fetched),
            None => self.fetch(step).await?,
        };
        let checkouts = self.check_out(step).await?;
        let images = self.builder.runtime.images().clone();
        // A step without paths does not need the context to be uploaded.
        let from = if step.sources.is_empty() {
            &Source::Scratch
        } else {
            &step.from
        };
        let source = self.open_source(from).await?;
        let writable = images
            .mount_writable(&self.built.image, container.id().as_str())
            .await;
        let writable = writable.map_err(|error| error_chain(&error))?;
        let owner = self.owner(writable.root(), &step.chown).await?;
        let step = step.clone();
        let copied = tokio::task::spawn_blocking(move || {
            let operation = CopyOperation {
                source: &source,
                target: writable.root(),
                owner,
                step: &step,
                images: &images,
            };
            operation.execute()?;
            for checkout in &checkouts {
                checkout.copy(&operation)?;
            }
            match fetched {
                Some(fetched) => fetched.copy(&operation),
                None => Ok(()),
            }
        });
        copied.await.map_err(|error| error.to_string())?
    }

    async fn make_directory(
        &self,
        step: &MakeDirectory,
        container: &InternalContainer,
    ) -> Result<(), String> {
        let writable = self
            .builder
            .runtime
            .images()
            .mount_writable(&self.built.image, container.id().as_str())
            .await;
        let writable = writable.map_err(|error| error_chain(&error))?;
        let owner = self.owner(writable.root(), &step.user).await?;
        let path = PathBuf::from(&step.path);
        let result = tokio::task::spawn_blocking(move || {
            let path = tree::resolve(writable.root(), &path)?;
            tree::make_directories(writable.root(), &path, owner).map(drop)
        });
        result.await.map_err(|error| error.to_string())?
    }

    /// Runs the step's program to completion. Returns the mount points to exclude from the layer.
    async fn run(&self, step: &Run, container: &InternalContainer) -> Result<MountPoints, String> {
        let runtime = self.builder.runtime;
        let image = PinnedImage {
            reference: self.builder.plan.name(self.stage),
            digest: self.built.image.to_string(),
        };
        let address = self.reserve_address(step).await;
        let network = match (step.network.as_str(), &address) {
            ("host", _) => Network::Host,
            (_, Some(_)) => Network::Private,
            (_, None) => Network::None,
        };
        let mut spec = ContainerSpec::new(container.id().clone(), image, network);
        spec.addresses = address.iter().map(|address| address.address()).collect();
        let hostname = self.builder.spec.arguments.get("BUILDKIT_SANDBOX_HOSTNAME");
        let hostname = hostname.filter(|name| !name.is_empty());
        spec.hostname = Some(hostname.map_or(DEFAULT_HOSTNAME, String::as_str).to_owned());
        spec.limits = self.builder.spec.limits.clone();
        spec.dns.extra_hosts.clone_from(&step.hosts);
        spec.entrypoint = Some(step.arguments.clone());
        spec.env = step.environment.iter().chain(&step.proxies).cloned().collect();
        spec.workdir = Some(step.directory.clone());
        spec.user = Some(step.user.clone()).filter(|user| !user.is_empty());
        spec.mounts.extend(self.builder.spec.shm_bytes.map(shared_memory));
        // `resources` and `script` back the mounts, so they must stay alive until the program has exited.
        let resources = self.add_mounts(step, &mut spec).await?;
        let script = step
            .script
            .as_ref()
            .map(|script| self.mount_script(script, &mut spec))
            .transpose()?;
        let created = runtime.create_with(spec, resources.secrets.as_ref()).await;
        created.map_err(|error| error_chain(&error))?;
        let exit = self.start_and_wait(container, address).await?;
        drop(script);
        if exit != 0 {
            // Docker's clients match this text.
            let command = step.arguments.join(" ");
            let limit = match self.builder.spec.limits.memory {
                Some(it) if exit == KILLED => format!(" (its memory is limited to {} MiB)", it >> 20),
                _ => String::new(),
            };
            return Err(format!(
                "The command '{command}' returned a non-zero code: {exit}{limit}"
            ));
        }
        let before = runtime.images().mount_read_only(&self.built.image).await;
        let before = before.map_err(|error| error_chain(&error))?;
        let targets = resources.targets;
        let found = tokio::task::spawn_blocking(move || MountPoints::find(&before, &targets));
        found.await.map_err(|error| error.to_string())?
    }

    /// Reserves an address if the step uses the default network.
    async fn reserve_address(&self, step: &Run) -> Option<Box<dyn StepAddress>> {
        if !step.network.is_empty() {
            return None;
        }
        let Some(network) = self.builder.network else {
            let text = "this node has no container network until it is in a cluster: the step runs without a \
                 network";
            self.builder.send_status(text.to_owned()).await;
            return None;
        };
        Some(network.reserve().await)
    }

    /// Connects the container to the network, starts it and returns its exit code.
    async fn start_and_wait(
        &self,
        container: &InternalContainer,
        mut address: Option<Box<dyn StepAddress>>,
    ) -> Result<i32, String> {
        let runtime = self.builder.runtime;
        let id = container.id();
        if let Some(address) = &mut address {
            let namespace = runtime.network_namespace(id).await;
            let namespace = namespace.map_err(|error| error_chain(&error))?;
            address.attach(id.clone(), namespace).await?;
        }
        runtime.start(id).await.map_err(|error| error_chain(&error))?;
        self.forward_output(container).await;
        let exit = runtime.wait(id).await.map_err(|error| error_chain(&error))?;
        Ok(exit.code)
    }

    /// Mounts a here-document script into the container as an executable file.
    fn mount_script(&self, script: &Script, spec: &mut ContainerSpec) -> Result<WorkDirectory, String> {
        let directory = self.builder.runtime.images().work_directory();
        let directory = directory.map_err(|error| error_chain(&error))?;
        let path = directory.path().join("script");
        std::fs::write(&path, &script.content)
            .and_then(|()| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)))
            .map_err(|error| format!("the here-document cannot be written: {error}"))?;
        spec.mounts.push(Mount {
            kind: MountKind::Bind,
            source: path.display().to_string(),
            target: PathBuf::from(Script::DIRECTORY).join(&script.name),
            read_only: true,
            options: Vec::new(),
        });
        Ok(directory)
    }

    /// Forwards the program's output until it exits.
    async fn forward_output(&self, container: &InternalContainer) {
        let query = LogQuery {
            container: container.id().clone(),
            tail: None,
            since: None,
            follow: true,
            filter: LogFilter::default(),
        };
        let Ok(records) = self.builder.runtime.logs(query).await else {
            return;
        };
        let mut records = std::pin::pin!(records);
        while let Some(record) = records.next().await {
            // Skip errors: if the log rotates faster than it is read, only the displayed output has a gap.
            if let Ok(record) = record {
                let event = match record.stream {
                    LogStream::Stderr => BuildEvent::Stderr(record.text),
                    LogStream::Stdout => BuildEvent::Stdout(record.text),
                };
                drop(self.builder.events.send(event).await);
            }
        }
    }
}

/// Returns a `/dev/shm` mount of the given size.
fn shared_memory(bytes: u64) -> Mount {
    Mount {
        kind: MountKind::Tmpfs,
        source: String::new(),
        target: PathBuf::from("/dev/shm"),
        read_only: false,
        options: vec!["mode=1777".to_owned(), format!("size={bytes}")],
    }
}
