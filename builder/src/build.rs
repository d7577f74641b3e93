//! Runs a build: executes the stages in order and tags the image of the last one.
//!
//! Errors name the Dockerfile and the line of the failed step.

use crate::{
    files::ContextFiles,
    network::StepNetwork,
    settings::{image_config, image_settings},
    stage::{BuiltStage, StageBuilder},
};
use bytes::Bytes;
use shoal_agent_runtime::Runtime;
use shoal_dockerfile::{Error, Key, Options, Plan, Platform, Source, StageSettings, parse};
use shoal_images::building::{CommittedImage, FINAL_IMAGE_PREFIX, ImageRecipe};
use shoal_images::error_chain;
use shoal_images::image::{Credential, Digest, Progress, Reference};
use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::sync::mpsc;
use zeroize::Zeroizing;

/// The inputs and options of a build.
#[derive(Clone, Debug, Default)]
pub struct BuildSpec {
    /// Name of the Dockerfile, for error messages.
    pub file: String,
    pub dockerfile: Vec<u8>,
    /// The `--build-arg` values by name.
    pub arguments: BTreeMap<String, String>,
    /// Name or index of the target stage. Defaults to the last one.
    pub target: Option<String>,
    /// Whether to ignore the build cache.
    pub no_cache: bool,
    pub names: Vec<Reference>,
    /// Credentials by registry, for pulling base images.
    pub logins: Vec<(String, Credential)>,
    /// Additional image labels, which override those of the Dockerfile.
    pub labels: BTreeMap<String, String>,
    /// Default network of RUN steps: `host`, `none`, or empty for egress only.
    pub network: String,
    /// The target platform. Empty means the node's own.
    pub platform: String,
    /// Whether to pull base images even if they are present.
    pub pull: bool,
    /// Secrets for `RUN --mount=type=secret`, by ID.
    pub secrets: BTreeMap<String, Secret>,
    /// Additional (host name, address) entries for RUN steps.
    pub hosts: Vec<(String, String)>,
    /// Size of `/dev/shm` in RUN steps. Defaults to 64 MiB, as in Docker.
    pub shm_bytes: Option<u64>,
}

/// A build secret. Zeroed on drop and redacted in `Debug` output.
#[derive(Clone)]
pub struct Secret(pub(crate) Zeroizing<Vec<u8>>);

impl From<Vec<u8>> for Secret {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

/// A progress event of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildEvent {
    /// A status line for the user, such as the next step.
    Status(String),
    /// Standard output of a RUN step.
    Stdout(Bytes),
    /// Standard error of a RUN step.
    Stderr(Bytes),
}

/// The result of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuiltImage {
    /// Docker's image id.
    pub id: Digest,
    /// The manifest's digest.
    pub digest: Digest,
}

/// The runtime and network that builds use.
#[derive(Clone, Copy)]
pub struct ImageBuilder<'a> {
    pub runtime: &'a Runtime,
    /// `None` if the node has no container networking, in which case steps have no network.
    pub network: Option<&'a dyn StepNetwork>,
}

impl std::fmt::Debug for ImageBuilder<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ImageBuilder").finish_non_exhaustive()
    }
}

impl ImageBuilder<'_> {
    /// Builds an image. Dropping the future cancels the build.
    ///
    /// # Errors
    /// Fails if the Dockerfile is invalid or a step fails. The error names the line.
    pub async fn build(
        &self,
        spec: &BuildSpec,
        context: &dyn ContextFiles,
        events: mpsc::Sender<BuildEvent>,
    ) -> Result<BuiltImage, Error> {
        let plan = self.plan(spec)?;
        let builder = Builder {
            runtime: self.runtime,
            network: self.network,
            spec,
            plan: &plan,
            context,
            events,
        };
        for name in plan.unused_arguments() {
            builder
                .send_status(format!("no ARG asks for the build argument {name}"))
                .await;
        }
        let mut done: BTreeMap<usize, BuiltStage> = BTreeMap::new();
        let mut last = None;
        let target = plan.stages().last();
        for stage in plan.stages() {
            let mut built = builder.build_stage(stage, &done).await?;
            if Some(stage) != target {
                builder.report_settings_steps(&mut built, false).await;
            }
            done.insert(stage, built);
            last = Some(stage);
        }
        let Some(built) = last.and_then(|last| done.remove(&last)) else {
            return Err(plan.error(0, "this file has nothing to build".to_owned()));
        };
        let finished = builder.finish(built).await;
        finished.map_err(|text| plan.error(0, text))
    }

    fn plan(&self, spec: &BuildSpec) -> Result<Plan, Error> {
        let facts = self.runtime.facts();
        let platform = Platform {
            os: facts.os.clone(),
            arch: facts.architecture.clone(),
            variant: String::new(),
        };
        let parsed = parse(&spec.file, &spec.dockerfile)?;
        if !spec.platform.is_empty() && !platform.matches(&spec.platform) {
            return Err(parsed.error(format!(
                "{} cannot be built on this node, which is {}; build on a node of that platform",
                spec.platform,
                platform.name()
            )));
        }
        parsed.plan(&Options {
            build_arguments: spec.arguments.clone(),
            target: spec.target.clone(),
            platform,
        })
    }
}

/// The state shared by all stages of one build.
pub(crate) struct Builder<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) network: Option<&'a dyn StepNetwork>,
    pub(crate) spec: &'a BuildSpec,
    pub(crate) plan: &'a Plan,
    pub(crate) context: &'a dyn ContextFiles,
    pub(crate) events: mpsc::Sender<BuildEvent>,
}

impl Builder<'_> {
    /// Sends a status line. Ignores a closed receiver.
    pub(crate) async fn send_status(&self, text: String) {
        drop(self.events.send(BuildEvent::Status(text)).await);
    }

    /// Reports the pending steps that only changed image settings (such as ENV or CMD), marking them as
    /// cached if `cached` is set.
    pub(crate) async fn report_settings_steps(&self, built: &mut BuiltStage, cached: bool) {
        let suffix = if cached { " (cached)" } else { "" };
        for text in built.unreported.drain(..) {
            self.send_status(format!("{text}{suffix}")).await;
        }
    }

    /// Returns `SOURCE_DATE_EPOCH`, which fixes file and image times to make the build reproducible.
    pub(crate) fn source_date_epoch(&self) -> Option<i64> {
        self.spec.arguments.get("SOURCE_DATE_EPOCH")?.parse().ok()
    }

    async fn build_stage(
        &self,
        stage: usize,
        done: &BTreeMap<usize, BuiltStage>,
    ) -> Result<BuiltStage, Error> {
        let line = self.plan.line(stage);
        let base = match self.plan.base(stage) {
            Source::Stage(parent) => match done.get(parent) {
                Some(parent) => parent.clone(),
                None => return Err(self.plan.error(line, format!("stage {parent} was not built"))),
            },
            Source::Image(name) => self.base_image(name, line).await?,
            Source::Scratch | Source::Context => self
                .scratch_image()
                .await
                .map_err(|text| self.plan.error(line, text))?,
        };
        self.send_status(format!(
            "[{}] FROM {}",
            self.plan.name(stage),
            self.base_name(stage)
        ))
        .await;
        let mut evaluation = self.plan.evaluate(stage, base.settings.clone())?;
        let mut builder = StageBuilder {
            builder: self,
            done,
            built: base,
            stage,
        };
        for step in &mut evaluation {
            builder.step(step?).await?;
        }
        let mut built = builder.built;
        built.settings = evaluation.finish();
        Ok(built)
    }

    fn base_name(&self, stage: usize) -> String {
        match self.plan.base(stage) {
            Source::Image(name) => name.clone(),
            Source::Stage(parent) => self.plan.name(*parent),
            Source::Scratch | Source::Context => "scratch".to_owned(),
        }
    }

    /// Starts a stage from an image, pulling it if necessary.
    pub(crate) async fn base_image(&self, name: &str, line: u32) -> Result<BuiltStage, Error> {
        let failed = |text: String| self.plan.error(line, text);
        let images = self.runtime.images();
        let reference: Reference = name.parse().map_err(|error| failed(error_chain(&error)))?;
        let local = images
            .resolve_local(&reference)
            .await
            .map_err(|error| failed(error_chain(&error)))?;
        let digest = match local {
            Some(digest) if !self.spec.pull || reference.digest().is_some() => digest,
            Some(_) | None => {
                self.send_status(format!("pulling {name}")).await;
                let login = self
                    .spec
                    .logins
                    .iter()
                    .find(|(registry, _)| registry == reference.registry());
                let progress = Progress::none();
                let pulled = images.pull_as(&reference, login.map(|(_, login)| login), &progress);
                let pulled = pulled.await.map_err(|error| {
                    failed(format!(
                        "{name} is no stage above, and the image cannot be pulled: {}",
                        error_chain(&error)
                    ))
                })?;
                pulled.digest
            }
        };
        let config = images
            .config(&digest)
            .await
            .map_err(|error| failed(error_chain(&error)))?;
        let layers = images
            .diff_ids(&digest)
            .await
            .map_err(|error| failed(error_chain(&error)))?;
        let layers: Vec<String> = layers.iter().map(Digest::to_string).collect();
        let key = Key::image(&layers.join(","));
        // Build on a copy of the base image that has its layers but no configuration, so that RUN containers
        // do not inherit settings such as volumes. The Dockerfile evaluation tracks the settings separately.
        let plain = images.commit_image(ImageRecipe {
            base: Some(digest.clone()),
            key: Some(key.to_string()),
            ..ImageRecipe::default()
        });
        Ok(BuiltStage {
            image: plain.await.map_err(|error| failed(error_chain(&error)))?.digest,
            key,
            settings: StageSettings::from_image(image_settings(config)),
            history: Vec::new(),
            history_base: Some(digest),
            unreported: Vec::new(),
        })
    }

    async fn scratch_image(&self) -> Result<BuiltStage, String> {
        let empty = self.runtime.images().commit_image(ImageRecipe {
            key: Some(Key::scratch().to_string()),
            ..ImageRecipe::default()
        });
        Ok(BuiltStage {
            image: empty.await.map_err(|error| error_chain(&error))?.digest,
            key: Key::scratch(),
            settings: StageSettings::from_image(shoal_dockerfile::ImageSettings::default()),
            history: Vec::new(),
            history_base: None,
            unreported: Vec::new(),
        })
    }

    /// Commits and tags the image of the last stage. A repeated build reuses the cached image, including its
    /// creation time.
    async fn finish(&self, mut built: BuiltStage) -> Result<BuiltImage, String> {
        let images = self.runtime.images();
        let mut settings = built.settings.image.clone();
        settings.labels.extend(self.spec.labels.clone());
        let author = settings.author.clone();
        let described = format!(
            "{settings:?} {:?} {:?} {:?} {:?}",
            built.image,
            built.history_base,
            built.history,
            self.source_date_epoch()
        );
        let key = format!("{FINAL_IMAGE_PREFIX}{}", built.key.with_extra(&described));
        let cached = match self.spec.no_cache {
            true => None,
            false => images
                .cached_step(&key)
                .await
                .map_err(|error| error_chain(&error))?,
        };
        self.report_settings_steps(&mut built, cached.is_some()).await;
        if let Some(digest) = cached {
            for name in &self.spec.names {
                let tagged = images.tag(&digest.to_string(), name).await;
                tagged.map_err(|error| error_chain(&error))?;
            }
            let details = images.inspect(&digest.to_string()).await;
            let id = details.map_err(|error| error_chain(&error))?.id;
            return Ok(BuiltImage { id, digest });
        }
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let committed = images.commit_image(ImageRecipe {
            base: Some(built.image),
            config: image_config(settings),
            author,
            created: self.source_date_epoch().or(i64::try_from(now).ok()),
            history_base: built.history_base,
            history: built.history,
            names: self.spec.names.clone(),
            key: Some(key),
            ..ImageRecipe::default()
        });
        let CommittedImage { id, digest, .. } = committed.await.map_err(|error| error_chain(&error))?;
        Ok(BuiltImage { id, digest })
    }
}
