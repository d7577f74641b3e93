//! The steps of one stage: found in the cache, or carried out and kept.
//!
//! Every step that changes files works on the files of the image below it, with room for changes that belong to a
//! container of its own; what changed becomes a layer. RUN starts a program in that container, the others do not.

use crate::{
    build::{BuildEvent, Builder, chain},
    copy::{self, Copying},
    fetch::Fetched,
    fingerprint::fingerprint,
    network::StepAddress,
    tree,
};
use futures::StreamExt;
use shoal_agent_runtime::{
    ContainerSpec, LogFilter, LogQuery, LogStream, Mount, MountKind, Network, OwnContainer, PinnedImage,
    building::{HistoryStep, Kept, Layered, WorkDirectory},
    image::Digest,
};
use shoal_dockerfile::{Action, Copy, Error, Key, MakeDirectory, Run, Script, Source, StageSettings, Step};
use std::{
    collections::BTreeMap,
    os::{fd::OwnedFd, unix::fs::PermissionsExt},
    path::PathBuf,
};

/// What the runtime mounts in every container, without a slash in front.
const MOUNTED: [&str; 6] = [
    "proc",
    "sys",
    "dev",
    "etc/hosts",
    "etc/hostname",
    "etc/resolv.conf",
];

/// A stage as far as it is built.
#[derive(Clone, Debug)]
pub(crate) struct BuiltStage {
    /// Has all files so far.
    pub(crate) image: Digest,
    pub(crate) key: Key,
    pub(crate) settings: StageSettings,
    pub(crate) history: Vec<HistoryStep>,
    /// The image whose history comes before.
    pub(crate) history_of: Option<Digest>,
    /// Steps that only change settings, which nobody was told of yet.
    pub(crate) untold: Vec<String>,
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
        let done = self.carry_out(step).await;
        done.map_err(|problem| self.builder.plan.error(line, problem))
    }

    async fn carry_out(&mut self, mut step: Step) -> Result<(), String> {
        if let Action::Run(run) = &mut step.action {
            run.hosts.clone_from(&self.builder.spec.hosts);
            if run.network.is_empty() {
                run.network.clone_from(&self.builder.spec.network);
            }
        }
        let name = self.builder.plan.name(self.stage);
        let first_line = step.text.lines().next().unwrap_or_default();
        let said = format!("[{name}] {first_line}");
        if step.action == Action::Configure {
            self.built.untold.push(said);
            self.remember(step.created_by, false);
            return Ok(());
        }
        if let Action::Copy(copy) = &mut step.action {
            self.pin_repositories(copy).await?;
        }
        // What a checksum vouches for is fetched only if the step is carried out.
        let fetched = match &step.action {
            Action::Copy(copy) if copy.checksum.is_none() => self.fetch(copy).await?,
            _ => None,
        };
        let key = self.key(&step.action, fetched.as_ref()).await?;
        let images = self.builder.runtime.images();
        let cached = match self.builder.spec.no_cache {
            true => None,
            false => images
                .step(&key.to_string())
                .await
                .map_err(|error| chain(&error))?,
        };
        // An earlier build had the same settings if it got as far as this step.
        self.builder
            .tell_settings(&mut self.built, cached.is_some())
            .await;
        if let Some(image) = cached {
            self.builder.say(format!("{said} (cached)")).await;
            let layers =
                |image: Digest| async move { images.diff_ids(&image).await.map(|layers| layers.len()) };
            let before = layers(self.built.image.clone())
                .await
                .map_err(|error| chain(&error))?;
            let after = layers(image.clone()).await.map_err(|error| chain(&error))?;
            self.built.image = image;
            self.built.key = key;
            self.remember(step.created_by, after > before);
            return Ok(());
        }
        self.builder.say(said).await;
        let container = self.builder.runtime.own_container();
        let kept = self.change((&step.action, fetched), &key, &container).await;
        // Before anybody hears how it went, nothing is left of it.
        let removed = container.remove().await;
        let kept = kept?;
        removed.map_err(|error| chain(&error))?;
        self.built.image = kept.digest;
        self.built.key = key;
        self.remember(step.created_by, kept.layer);
        Ok(())
    }

    /// Does what the step says, in a container of its own, and keeps what changed.
    async fn change(
        &self,
        (action, fetched): (&Action, Option<Fetched>),
        key: &Key,
        container: &OwnContainer,
    ) -> Result<Kept, String> {
        let mounted = match action {
            Action::Run(run) => self.run(run, container).await?,
            Action::Copy(copy) => self.copy((copy, fetched), container).await?,
            Action::MakeDirectory(directory) => self.make_directory(directory, container).await?,
            Action::Configure => Vec::new(),
        };
        let kept = self.builder.runtime.images().keep(Layered {
            below: Some(self.built.image.clone()),
            changes: Some(container.id().clone()),
            consume: true,
            mounted,
            created: self.builder.epoch(),
            clamp: true,
            key: Some(key.to_string()),
            ..Layered::default()
        });
        kept.await.map_err(|error| chain(&error))
    }

    fn remember(&mut self, created_by: String, layer: bool) {
        self.built.history.push(HistoryStep { created_by, layer });
    }

    /// The key of what the step will make.
    async fn key(&self, action: &Action, fetched: Option<&Fetched>) -> Result<Key, String> {
        let below = &self.built.key;
        Ok(match action {
            Action::Configure => *below,
            Action::MakeDirectory(step) => below.make_directory(step),
            Action::Run(step) => below.run(step, &self.mount_keys(step).await?),
            Action::Copy(step) => {
                let sources = self
                    .source_key(&step.from, &step.sources, &step.options.exclude)
                    .await?;
                let sources = fetched.map_or(sources, |fetched| sources.described(&fetched.digests));
                below.copy(step, &sources)
            }
        })
    }

    /// The key of files that a step reads. Those of the context count by what they are, never by their time.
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
            Source::Image(name) => self.other_image(name).await?.key,
        })
    }

    async fn context_key(&self, paths: &[String], exclude: &[String]) -> Result<Key, String> {
        let context = self.builder.context;
        let excluded = exclude.iter().map(|pattern| format!("--exclude={pattern}"));
        let asked: Vec<String> = paths.iter().cloned().chain(excluded).collect();
        if let Some(key) = context.known(&asked) {
            return Ok(key);
        }
        let (directory, read) = (context.directory().await?, paths.to_vec());
        let exclude = copy::excluded(exclude)?;
        let read = move || fingerprint(&tree::open_root(&directory)?, &read, &exclude);
        let key = tokio::task::spawn_blocking(read).await;
        let key = key.map_err(|error| error.to_string())??;
        context.learn(&asked, key);
        Ok(key)
    }

    async fn other_image(&self, name: &str) -> Result<BuiltStage, String> {
        let found = self.builder.image(name, 0).await;
        found.map_err(|error| error.message)
    }

    pub(crate) async fn source(&self, from: &Source) -> Result<OwnedFd, String> {
        let image = match from {
            Source::Context => return tree::open_root(&self.builder.context.directory().await?),
            Source::Scratch => return Err("there are no files in scratch".to_owned()),
            Source::Stage(stage) => match self.done.get(stage) {
                Some(stage) => stage.image.clone(),
                None => return Err(format!("stage {stage} was not built")),
            },
            Source::Image(name) => self.other_image(name).await?.image,
        };
        let files = self.builder.runtime.images().files(&image).await;
        files.map_err(|error| chain(&error))
    }

    async fn copy(
        &self,
        (step, fetched): (&Copy, Option<Fetched>),
        container: &OwnContainer,
    ) -> Result<Vec<PathBuf>, String> {
        let fetched = match fetched {
            Some(fetched) => Some(fetched),
            None => self.fetch(step).await?,
        };
        let checkouts = self.check_out(step).await?;
        let images = self.builder.runtime.images().clone();
        let source = self.source(&step.from).await?;
        let changing = images.change(&self.built.image, container.id()).await;
        let changing = changing.map_err(|error| chain(&error))?;
        let step = step.clone();
        let copied = tokio::task::spawn_blocking(move || {
            let owner = tree::owner(changing.root(), &step.chown)?;
            let copying = Copying {
                source: &source,
                target: changing.root(),
                owner,
                step: &step,
                exclude: &copy::excluded(&step.options.exclude)?,
                images: &images,
            };
            if !step.sources.is_empty() || !step.files.is_empty() {
                copy::copy(&copying)?;
            }
            for checkout in &checkouts {
                checkout.copy(&copying)?;
            }
            match fetched {
                Some(fetched) => fetched.copy(&copying),
                None => Ok(()),
            }
        });
        copied.await.map_err(|error| error.to_string())??;
        Ok(Vec::new())
    }

    async fn make_directory(
        &self,
        step: &MakeDirectory,
        container: &OwnContainer,
    ) -> Result<Vec<PathBuf>, String> {
        let changing = self
            .builder
            .runtime
            .images()
            .change(&self.built.image, container.id())
            .await;
        let changing = changing.map_err(|error| chain(&error))?;
        let step = step.clone();
        let made = tokio::task::spawn_blocking(move || {
            let owner = tree::owner(changing.root(), &step.user)?;
            tree::make_directories(changing.root(), &step.path, owner).map(drop)
        });
        made.await.map_err(|error| error.to_string())??;
        Ok(Vec::new())
    }

    /// Runs the program to its end; its container is left with what it changed.
    async fn run(&self, step: &Run, container: &OwnContainer) -> Result<Vec<PathBuf>, String> {
        let runtime = self.builder.runtime;
        let image = PinnedImage {
            reference: self.builder.plan.name(self.stage),
            digest: self.built.image.to_string(),
        };
        let address = self.address(step).await;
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
        // All of it is held until the program has ended.
        let held = self.mounts(step, &mut spec).await?;
        let script = step
            .script
            .as_ref()
            .map(|script| self.script(script, &mut spec))
            .transpose()?;
        let created = runtime.create_with(spec, held.secrets.as_ref()).await;
        created.map_err(|error| chain(&error))?;
        let exit = self.exit(container, address).await?;
        drop(script);
        if exit != 0 {
            // In the words by which Docker's clients know it.
            let command = step.arguments.join(" ");
            return Err(format!(
                "The command '{command}' returned a non-zero code: {exit}"
            ));
        }
        Ok(MOUNTED.iter().map(PathBuf::from).chain(held.targets).collect())
    }

    /// An address for a step that is to have a way out.
    async fn address(&self, step: &Run) -> Option<Box<dyn StepAddress>> {
        if !step.network.is_empty() {
            return None;
        }
        let Some(network) = self.builder.network else {
            let text = "this node has no network for containers before it is in a cluster: the step runs without one";
            self.builder.say(text.to_owned()).await;
            return None;
        };
        Some(network.reserve().await)
    }

    /// Gives the container its link, starts its program and waits for its end.
    async fn exit(
        &self,
        container: &OwnContainer,
        mut address: Option<Box<dyn StepAddress>>,
    ) -> Result<i32, String> {
        let (runtime, id) = (self.builder.runtime, container.id());
        if let Some(address) = &mut address {
            let namespace = runtime.network_namespace(id).await;
            let namespace = namespace.map_err(|error| chain(&error))?;
            address.attach(id.clone(), namespace).await?;
        }
        runtime.start(id).await.map_err(|error| chain(&error))?;
        self.follow(container).await;
        let exit = runtime.wait(id).await.map_err(|error| chain(&error))?;
        Ok(exit.code)
    }

    /// A here-document that is a program of its own, as an executable file of the container.
    fn script(&self, script: &Script, spec: &mut ContainerSpec) -> Result<WorkDirectory, String> {
        let directory = self.builder.runtime.images().work_directory();
        let directory = directory.map_err(|error| chain(&error))?;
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

    /// Passes on what the program writes, until it has ended.
    async fn follow(&self, container: &OwnContainer) {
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
            // A part that was written faster than it was read is missing from the output, and from nothing else.
            if let Ok(record) = record {
                let event = match record.stream {
                    LogStream::Stderr => BuildEvent::Errors(record.text),
                    LogStream::Stdout => BuildEvent::Output(record.text),
                };
                drop(self.builder.events.send(event).await);
            }
        }
    }
}

/// `/dev/shm` of another size than every container has.
fn shared_memory(bytes: u64) -> Mount {
    Mount {
        kind: MountKind::Tmpfs,
        source: String::new(),
        target: PathBuf::from("/dev/shm"),
        read_only: false,
        options: vec!["mode=1777".to_owned(), format!("size={bytes}")],
    }
}
