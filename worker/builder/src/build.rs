//! Runs a build: executes the stages in order and tags the image of the last one.
//!
//! Errors name the Dockerfile and the line of the failed step.

use crate::{
    files::ContextFiles,
    network::StepNetwork,
    settings::{image_config, image_settings},
    spec::{BuildEvent, BuildSpec, BuiltImage, StepProgress},
    stage::{BuiltStage, StageBuilder},
};
use shoal_agent_runtime::Runtime;
use shoal_dockerfile::{
    Action, Copy, Error, Key, Options, Plan, Platform, Source, StageSettings, Step, parse,
};
use shoal_images::building::{CommittedImage, FINAL_IMAGE_PREFIX, ImageRecipe};
use shoal_images::error_chain;
use shoal_images::image::{Digest, Progress, Reference};
use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};
use tokio::sync::mpsc;

/// The comment of history entries, by which tools recognise the format of their text.
const HISTORY_COMMENT: &str = "buildkit.dockerfile.v0";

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
                let ended = builder.end_stage(&mut built).await;
                ended.map_err(|text| plan.error(plan.line(stage), text))?;
            }
            done.insert(stage, built);
            last = Some(stage);
        }
        let Some(mut built) = last.and_then(|last| done.remove(&last)) else {
            return Err(plan.error(0, "this file has nothing to build".to_owned()));
        };
        let finished = builder.commit(&mut built, true).await;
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
            Platform::check_name(&spec.platform).map_err(|text| parsed.error(text))?;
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
            contexts: spec.contexts.clone(),
            all_stages: spec.all_stages,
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
        for step in built.unreported.drain(..) {
            self.send_step(step, cached).await;
        }
    }

    pub(crate) async fn send_step(&self, step: StepProgress, cached: bool) {
        let event = BuildEvent::Step(StepProgress { cached, ..step });
        drop(self.events.send(event).await);
    }

    /// Describes the instruction `text` at `line` of a stage.
    pub(crate) fn progress(&self, stage: usize, line: u32, text: &str) -> StepProgress {
        let (number, total) = self.plan.position(line);
        StepProgress {
            stage: self.plan.name(stage),
            instruction: text.lines().next().unwrap_or_default().to_owned(),
            number,
            total,
            cached: false,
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
        let heading = self.progress(stage, line, self.plan.heading(stage));
        self.send_step(heading, false).await;
        let base = match self.plan.base(stage) {
            Source::Stage(parent) => match done.get(parent) {
                Some(parent) => parent.clone(),
                None => return Err(self.plan.error(line, format!("stage {parent} was not built"))),
            },
            Source::Image(name) => self.base_image(name, line).await?,
            Source::Scratch | Source::Context | Source::Directory(_) => self
                .scratch_image()
                .await
                .map_err(|text| self.plan.error(line, text))?,
        };
        let mut evaluation = self.plan.evaluate(stage, base.settings.clone())?;
        let mut builder = StageBuilder {
            builder: self,
            done,
            built: base,
            stage,
        };
        if let from @ Source::Directory(_) = self.plan.base(stage) {
            let text = "COPY . / # named context".to_owned();
            let step = Step {
                line,
                created_by: Some(text.clone()),
                text,
                action: Action::Copy(Copy::everything(from.clone())),
            };
            builder.step(step).await?;
        }
        for step in &mut evaluation {
            builder.step(step?).await?;
        }
        let mut built = builder.built;
        built.settings = evaluation.finish();
        Ok(built)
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
        self.spec
            .check_image(&reference, local.is_some())
            .map_err(failed)?;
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
        let details = images.inspect(&digest.to_string()).await;
        let details = details.map_err(|error| failed(error_chain(&error)))?;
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
            settings: StageSettings::from_image(image_settings(details.config, details.author)),
            history: Vec::new(),
            history_base: Some(digest),
            unreported: Vec::new(),
        })
    }

    pub(crate) async fn scratch_image(&self) -> Result<BuiltStage, String> {
        let empty = self.runtime.images().commit_image(ImageRecipe {
            key: Some(Key::scratch().to_string()),
            ..ImageRecipe::default()
        });
        Ok(BuiltStage {
            image: empty.await.map_err(|error| error_chain(&error))?.digest,
            key: Key::scratch(),
            settings: StageSettings::scratch(),
            history: Vec::new(),
            history_base: None,
            unreported: Vec::new(),
        })
    }

    /// Reports the end of a stage other than the target.
    async fn end_stage(&self, built: &mut BuiltStage) -> Result<(), String> {
        if self.spec.all_stages {
            let image = self.commit(built, false).await?;
            drop(self.events.send(BuildEvent::StageImage(image.id)).await);
        }
        self.report_settings_steps(built, false).await;
        Ok(())
    }

    /// Commits the image of a stage. The target's image gets the build's labels and names. A repeated build
    /// reuses the cached image, including its creation time.
    async fn commit(&self, built: &mut BuiltStage, is_target: bool) -> Result<BuiltImage, String> {
        let images = self.runtime.images();
        let mut settings = built.settings.image.clone();
        let mut names = Vec::new();
        if is_target {
            settings.labels.extend(self.spec.labels.clone());
            names.clone_from(&self.spec.names);
        }
        let author = settings.author.clone();
        let described = format!(
            "{settings:?} {:?} {:?} {:?} {:?}",
            built.image,
            built.history_base,
            built.history,
            self.source_date_epoch()
        );
        let is_listed = is_target && !self.spec.is_intermediate;
        let prefix = if is_listed { FINAL_IMAGE_PREFIX } else { "" };
        let key = format!(
            "{prefix}{}",
            built
                .key
                .with_extra(&(described + self.spec.stack.as_deref().unwrap_or_default()))
        );
        let cached = if self.spec.no_cache {
            None
        } else {
            images
                .cached_step(&key)
                .await
                .map_err(|error| error_chain(&error))?
        };
        self.report_settings_steps(built, cached.is_some()).await;
        if let Some(digest) = cached {
            for name in &names {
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
            base: Some(built.image.clone()),
            config: image_config(settings),
            author,
            created: self.source_date_epoch().or(i64::try_from(now).ok()),
            history_base: built.history_base.clone(),
            history: built.history.clone(),
            history_comment: Some(HISTORY_COMMENT.to_owned()),
            names,
            key: Some(key),
            ..ImageRecipe::default()
        });
        let CommittedImage { id, digest, .. } = committed.await.map_err(|error| error_chain(&error))?;
        Ok(BuiltImage { id, digest })
    }
}
