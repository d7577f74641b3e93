//! Commit: creates an image from a container's file changes and settings.
//!
//! The container is paused during the commit unless the caller opts out, and is always resumed afterwards.

use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_images::building::{BuildStoreError, CommittedImage, HistoryStep, ImageRecipe};
use shoal_images::image::{ChangeError, ContainerConfig, ImageConfig, Reference, apply_changes};
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::request::Cgroup;

use crate::container::id::ContainerId;
use crate::container::spec::ContainerSpec;

use super::{Runtime, bundle, files, freezer};

/// Marker file in the run directory of a container that is paused for a commit.
const MARKER_FILE: &str = "committing";

/// Prefix of the labels that identify a container's owner. They are not copied to the image.
const OWNER_LABEL_PREFIX: &str = "shoal.";

/// Options for a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommitSpec {
    /// The image's name. `None` creates an untagged image.
    pub name: Option<Reference>,
    /// The image's author.
    pub author: String,
    /// Comment for the image's history.
    pub message: String,
    /// Settings to merge into the image's config in order, before `changes`.
    pub configs: Vec<ImageConfig>,
    /// Dockerfile instructions to apply to the image's config, as in `docker commit --change`.
    pub changes: Vec<String>,
    /// The container's spec. Needed for a stopped container, whose files remain but whose stored spec is
    /// gone.
    pub container_spec: Option<ContainerSpec>,
    /// Whether the container keeps running. Files that it is writing may then be committed incomplete.
    pub without_pause: bool,
}

/// Error from committing a container.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The requested name contains a digest.
    #[error("cannot commit to {0}: use NAME[:TAG], without a digest")]
    Digest(String),
    /// An instruction in `changes` is invalid.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The container could not be paused.
    #[error("pausing container {id}")]
    Pause {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
    /// The image could not be built.
    #[error(transparent)]
    Building(#[from] BuildStoreError),
}

impl Runtime {
    /// Creates an image from a container, excluding the contents of its mounts.
    pub async fn commit(&self, id: &ContainerId, options: CommitSpec) -> Result<CommittedImage, CommitError> {
        if let Some(name) = options.name.as_ref().filter(|name| name.digest().is_some()) {
            return Err(CommitError::Digest(name.familiar()));
        }
        let entry = self.inner.entry(id);
        // Hold the lock so that the container is not removed during the commit.
        let _guard = entry.lock().await;
        let directory = self.inner.run_dir(id);
        let layer = self.snapshot_id(id);
        let base = match self.inner.snapshots.layers(layer.as_str()).await {
            Ok(Some(layers)) => layers.digest,
            Ok(None) => return Err(CommitError::NotFound(id.clone())),
            Err(error) => return Err(CommitError::Building(error.into())),
        };
        let image = self.inner.images.config(&base).await;
        let image = image.map_err(|error| CommitError::Building(error.into()))?;
        let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC)).ok();
        let spec = spec.or(options.container_spec);
        let name = spec.as_ref().map(|spec| spec.image.reference.clone());
        let mut config = match &spec {
            Some(spec) => merge_config(spec, image),
            None => image,
        };
        let container_config = ContainerConfig {
            image: name.unwrap_or_default(),
            config: config.clone(),
        };
        for overrides in options.configs {
            config.apply_overrides(overrides);
        }
        apply_changes(&mut config, &options.changes)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let layered = ImageRecipe {
            base: Some(base.clone()),
            container: Some((layer.to_string(), container_config)),
            changes: Some(layer.into()),
            mounted: files::mount_points(&directory).into_iter().collect(),
            history: vec![HistoryStep {
                created_by: command(&config),
                layer: true,
            }],
            config,
            author: options.author,
            comment: Some(options.message).filter(|message| !message.is_empty()),
            created: i64::try_from(now.as_secs()).ok(),
            created_nanos: i32::try_from(now.subsec_nanos()).unwrap_or(0),
            history_base: Some(base),
            names: options.name.into_iter().collect(),
            ..ImageRecipe::default()
        };
        let _pause = if options.without_pause {
            None
        } else {
            self.pause_for_commit(id, &directory).await?
        };
        Ok(self.inner.images.commit_image(layered).await?)
    }
}

impl Runtime {
    /// Pauses the container. Returns `None` if it is not running or is already paused.
    async fn pause_for_commit(
        &self,
        id: &ContainerId,
        directory: &RunDir,
    ) -> Result<Option<PauseGuard>, CommitError> {
        let is_running = directory.join(layout::STARTED).exists() && !directory.join(layout::EXIT).exists();
        if !is_running || self.is_paused(id) {
            return Ok(None);
        }
        let pause = PauseGuard {
            cgroup: self.cgroup(id),
            marker: directory.join(MARKER_FILE),
        };
        let frozen = match std::fs::write(&pause.marker, "") {
            Ok(()) => freezer::freeze(&pause.cgroup).await,
            Err(error) => Err(error),
        };
        frozen.map_err(|source| CommitError::Pause {
            id: id.clone(),
            source,
        })?;
        Ok(Some(pause))
    }

    /// Resumes a container that a previous daemon left paused for a commit.
    pub(super) fn resume_after_commit(&self, id: &ContainerId, directory: &RunDir) {
        let marker = directory.join(MARKER_FILE);
        if marker.exists() {
            drop(PauseGuard {
                cgroup: self.cgroup(id),
                marker,
            });
        }
    }
}

/// Guard that resumes the container on drop.
struct PauseGuard {
    cgroup: Cgroup,
    /// Marker that lets the next daemon distinguish this pause from one requested by a user.
    marker: PathBuf,
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        let resumed = freezer::thaw(&self.cgroup).and_then(|()| std::fs::remove_file(&self.marker));
        if let Err(error) = resumed {
            let marker = self.marker.display();
            tracing::error!(%marker, %error, "failed to resume container after commit");
        }
    }
}

/// Returns the image config with the container's overrides applied.
fn merge_config(spec: &ContainerSpec, image: ImageConfig) -> ImageConfig {
    let mut config = image;
    if let Some(entrypoint) = &spec.entrypoint {
        config.entrypoint = Some(entrypoint.clone());
        // The image's command only applies to the image's entrypoint.
        config.cmd = None;
    }
    if let Some(command) = &spec.command {
        config.cmd = Some(command.clone());
    }
    let is_unset = |entry: &str| {
        spec.unset_env
            .iter()
            .any(|name| entry.split('=').next() == Some(name))
    };
    config.env.retain(|entry| !is_unset(entry));
    for (name, value) in &spec.env {
        let prefix = format!("{name}=");
        config.env.retain(|existing| !existing.starts_with(&prefix));
        config.env.push(format!("{name}={value}"));
    }
    let user_labels = spec
        .labels
        .iter()
        .filter(|(name, _)| !name.starts_with(OWNER_LABEL_PREFIX));
    config
        .labels
        .extend(user_labels.map(|(name, value)| (name.clone(), value.clone())));
    if let Some(workdir) = &spec.workdir {
        config.working_dir.clone_from(workdir);
    }
    if let Some(user) = &spec.user {
        config.user.clone_from(user);
    }
    if let Some(signal) = spec.stop_signal {
        config.stop_signal = signal.to_string();
    }
    config
}

/// Returns the command line for the image's history entry.
fn command(config: &ImageConfig) -> String {
    let words = config.entrypoint.iter().chain(&config.cmd).flatten();
    words.cloned().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::spec::{Network, PinnedImage};

    #[test]
    fn image_config_includes_container_overrides() {
        let words = |text: &str| Some(text.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let image = ImageConfig {
            env: vec!["PATH=/bin".to_owned(), "A=1".to_owned()],
            entrypoint: words("start"),
            cmd: words("default"),
            user: "web".to_owned(),
            ..ImageConfig::default()
        };
        let pinned = PinnedImage {
            reference: String::new(),
            digest: String::new(),
        };
        let mut spec = ContainerSpec::new(ContainerId::random(), pinned, Network::None);
        spec.command = words("other");
        spec.env = vec![("A".to_owned(), "2".to_owned())];
        for name in ["shoal.task.id", "mine"] {
            spec.labels.insert(name.to_owned(), "x".to_owned());
        }
        let config = merge_config(&spec, image.clone());
        assert_eq!(
            (&config.entrypoint, &config.cmd),
            (&words("start"), &words("other"))
        );
        assert_eq!(
            (config.env, config.user),
            (vec!["PATH=/bin".to_owned(), "A=2".to_owned()], "web".to_owned())
        );
        assert_eq!(config.labels.into_keys().collect::<Vec<_>>(), ["mine"]);
        spec.entrypoint = words("sh");
        spec.command = None;
        let config = merge_config(&spec, image);
        assert_eq!((&config.entrypoint, &config.cmd), (&words("sh"), &None));
        assert_eq!(command(&config), "sh");
    }
}
