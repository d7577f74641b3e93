//! Executes the steps of one stage, or takes them from the build cache.
//!
//! Each step that changes files gets a temporary container snapshot on top of the previous image, and its
//! changes are committed as a layer. Only RUN starts a process in it.

use crate::{
    build::{BuildEvent, Builder},
    copy::{self, CopyOperation},
    fetch::Downloads,
    fingerprint::fingerprint,
    network::StepAddress,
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
    path::PathBuf,
};

/// The mount points that the runtime adds to every container, without a leading slash.
const RUNTIME_MOUNTS: [&str; 6] = [
    "proc",
    "sys",
    "dev",
    "etc/hosts",
    "etc/hostname",
    "etc/resolv.conf",
];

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
    /// Status lines not yet sent, for steps that only change image settings (such as ENV or CMD).
    pub(crate) unreported: Vec<String>,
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
        let name = self.builder.plan.name(self.stage);
        let first_line = step.text.lines().next().unwrap_or_default();
        let status = format!("[{name}] {first_line}");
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
        let cached = match self.builder.spec.no_cache {
            true => None,
            false => images
                .cached_step(&key.to_string())
                .await
                .map_err(|error| error_chain(&error))?,
        };
        // Report the preceding settings-only steps (such as ENV) now: they count as cached if this step is.
        self.builder
            .report_settings_steps(&mut self.built, cached.is_some())
            .await;
        if let Some(image) = cached {
            self.builder.send_status(format!("{status} (cached)")).await;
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
        self.builder.send_status(status).await;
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

    /// Executes the action in `container` and commits the changes.
    async fn execute_and_commit(
        &self,
        (action, fetched): (&Action, Option<Downloads>),
        key: &Key,
        container: &InternalContainer,
    ) -> Result<CommittedImage, String> {
        let mounted = match action {
            Action::Run(run) => self.run(run, container).await?,
            Action::Copy(copy) => self.copy((copy, fetched), container).await?,
            Action::MakeDirectory(directory) => self.make_directory(directory, container).await?,
            Action::Configure => Vec::new(),
        };
        let committed = self.builder.runtime.images().commit_image(ImageRecipe {
            base: Some(self.built.image.clone()),
            changes: Some(container.id().to_string()),
            consume: true,
            mounted,
            created: self.builder.source_date_epoch(),
            clamp: true,
            key: Some(key.to_string()),
            ..ImageRecipe::default()
        });
        committed.await.map_err(|error| error_chain(&error))
    }

    fn push_history(&mut self, created_by: String, layer: bool) {
        self.built.history.push(HistoryStep { created_by, layer });
    }

    /// Returns the cache key of the step's result.
    async fn key(&self, action: &Action, fetched: Option<&Downloads>) -> Result<Key, String> {
        let parent = &self.built.key;
        Ok(match action {
            Action::Configure => *parent,
            Action::MakeDirectory(step) => parent.make_directory(step),
            Action::Run(step) => parent.run(step, &self.mount_keys(step).await?),
            Action::Copy(step) => {
                let sources = self
                    .source_key(&step.from, &step.sources, &step.options.exclude)
                    .await?;
                let sources = fetched.map_or(sources, |fetched| sources.with_extra(&fetched.digests));
                parent.copy(step, &sources)
            }
        })
    }

    /// Returns the cache key of the files that a step reads. Context files are keyed by content and metadata,
    /// not by time.
    pub(crate) async fn source_key(
        &self,
        from: &Source,
        paths: &[String],
        exclude: &[String],
    ) -> Result<Key, String> {
        Ok(match from {
            Source::Context => self.context_key(paths, exclude).await?,
            Source::Scratch => Key::scratch(),
            Source::Stage(stage) => self.done.get(stage).map_or_else(Key::scratch, |stage| stage.key),
            Source::Image(name) => self.source_image(name).await?.key,
        })
    }

    async fn context_key(&self, paths: &[String], exclude: &[String]) -> Result<Key, String> {
        let context = self.builder.context;
        let excluded = exclude.iter().map(|pattern| format!("--exclude={pattern}"));
        let cache_paths: Vec<String> = paths.iter().cloned().chain(excluded).collect();
        if let Some(key) = context.cached_key(&cache_paths) {
            return Ok(key);
        }
        let (directory, read) = (context.directory().await?, paths.to_vec());
        let exclude = copy::parse_excludes(exclude)?;
        let read = move || fingerprint(&tree::open_root(&directory)?, &read, &exclude);
        let key = tokio::task::spawn_blocking(read).await;
        let key = key.map_err(|error| error.to_string())??;
        context.store_key(&cache_paths, key);
        Ok(key)
    }

    async fn source_image(&self, name: &str) -> Result<BuiltStage, String> {
        let found = self.builder.base_image(name, 0).await;
        found.map_err(|error| error.message)
    }

    pub(crate) async fn open_source(&self, from: &Source) -> Result<OwnedFd, String> {
        let image = match from {
            Source::Context => return tree::open_root(&self.builder.context.directory().await?),
            Source::Scratch => return Err("there are no files in scratch".to_owned()),
            Source::Stage(stage) => match self.done.get(stage) {
                Some(stage) => stage.image.clone(),
                None => return Err(format!("stage {stage} was not built")),
            },
            Source::Image(name) => self.source_image(name).await?.image,
        };
        let files = self.builder.runtime.images().mount_read_only(&image).await;
        files.map_err(|error| error_chain(&error))
    }

    async fn copy(
        &self,
        (step, fetched): (&Copy, Option<Downloads>),
        container: &InternalContainer,
    ) -> Result<Vec<PathBuf>, String> {
        let fetched = match fetched {
            Some(fetched) => Some(fetched),
            None => self.fetch(step).await?,
        };
        let checkouts = self.check_out(step).await?;
        let images = self.builder.runtime.images().clone();
        let source = self.open_source(&step.from).await?;
        let writable = images
            .mount_writable(&self.built.image, container.id().as_str())
            .await;
        let writable = writable.map_err(|error| error_chain(&error))?;
        let step = step.clone();
        let copied = tokio::task::spawn_blocking(move || {
            let owner = tree::resolve_owner(writable.root(), &step.chown)?;
            let operation = CopyOperation {
                source: &source,
                target: writable.root(),
                owner,
                step: &step,
                exclude: &copy::parse_excludes(&step.options.exclude)?,
                images: &images,
            };
            if !step.sources.is_empty() || !step.files.is_empty() {
                copy::copy(&operation)?;
            }
            for checkout in &checkouts {
                checkout.copy(&operation)?;
            }
            match fetched {
                Some(fetched) => fetched.copy(&operation),
                None => Ok(()),
            }
        });
        copied.await.map_err(|error| error.to_string())??;
        Ok(Vec::new())
    }

    async fn make_directory(
        &self,
        step: &MakeDirectory,
        container: &InternalContainer,
    ) -> Result<Vec<PathBuf>, String> {
        let writable = self
            .builder
            .runtime
            .images()
            .mount_writable(&self.built.image, container.id().as_str())
            .await;
        let writable = writable.map_err(|error| error_chain(&error))?;
        let step = step.clone();
        let result = tokio::task::spawn_blocking(move || {
            let owner = tree::resolve_owner(writable.root(), &step.user)?;
            tree::make_directories(writable.root(), &step.path, owner).map(drop)
        });
        result.await.map_err(|error| error.to_string())??;
        Ok(Vec::new())
    }

    /// Runs the step's program to completion. Returns the mount points to exclude from the layer.
    async fn run(&self, step: &Run, container: &InternalContainer) -> Result<Vec<PathBuf>, String> {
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
            return Err(format!(
                "The command '{command}' returned a non-zero code: {exit}"
            ));
        }
        Ok(RUNTIME_MOUNTS
            .iter()
            .map(PathBuf::from)
            .chain(resources.targets)
            .collect())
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
        let (runtime, id) = (self.builder.runtime, container.id());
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
