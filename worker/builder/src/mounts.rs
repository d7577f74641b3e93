//! Implements `RUN --mount`: bind, tmpfs and secret mounts, and through `cache_mount` caches.
//!
//! Mounted files never become part of a layer.

use crate::{
    attributes::Overrides,
    cache_mount::Cache,
    copy::CopyOperation,
    selection::escape_pattern,
    spec::Secret,
    stage::StageBuilder,
    tree::{self, file_error},
};
use rustix::fs::{FileType, OFlags};
use shoal_agent_runtime::{ContainerSpec, Contents, Mount, MountKind as Kind, PayloadFile, PayloadFiles};
use shoal_dockerfile::{Copy, Key, Mount as StepMount, MountKind, Run, Source};
use shoal_images::building::WorkDirectory;
use shoal_images::error_chain;
use std::{
    ffi::OsStr,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};
use tokio::sync::OwnedMutexGuard;

/// The name of the copy that a bind mount exposes, within its temporary directory.
const COPY_NAME: &str = "files";

/// The resources that a step's mounts need until its program exits.
#[derive(Debug, Default)]
pub(crate) struct MountResources {
    directories: Vec<WorkDirectory>,
    pub(crate) cache_guards: Vec<OwnedMutexGuard<()>>,
    /// The secret files, if any.
    pub(crate) secrets: Option<PayloadFiles>,
    /// The mount points, without a leading slash.
    pub(crate) targets: Vec<PathBuf>,
}

impl StageBuilder<'_> {
    /// Returns the cache keys of the sources of the step's bind and cache mounts, in order.
    pub(crate) async fn mount_keys(&self, step: &Run) -> Result<Vec<Key>, String> {
        let mut keys = Vec::new();
        for mount in &step.mounts {
            if let MountKind::Bind { from, source }
            | MountKind::Cache {
                from: Some((from, source)),
                ..
            } = &mount.kind
            {
                keys.push(self.source_key(&copy_of(from, source)).await?.with_extra(source));
            }
        }
        Ok(keys)
    }

    /// Adds the step's mounts to `spec`.
    pub(crate) async fn add_mounts(
        &self,
        step: &Run,
        spec: &mut ContainerSpec,
    ) -> Result<MountResources, String> {
        let mut resources = MountResources::default();
        let mut contents = Contents::new();
        for requested in &step.mounts {
            let mount = match &requested.kind {
                MountKind::Bind { from, source } => {
                    self.bind_mount(requested, from, source, &mut resources).await?
                }
                MountKind::Cache {
                    id,
                    sharing,
                    owner,
                    mode,
                    from,
                } => {
                    let cache = Cache {
                        id,
                        sharing: *sharing,
                        access: (*owner, *mode),
                        from: from.as_ref(),
                    };
                    self.cache_mount(&cache, spec, &mut resources).await?
                }
                MountKind::Tmpfs { size_bytes } => Mount {
                    kind: Kind::Tmpfs,
                    source: String::new(),
                    target: PathBuf::new(),
                    read_only: false,
                    options: if *size_bytes > 0 {
                        vec![format!("size={size_bytes}")]
                    } else {
                        Vec::new()
                    },
                },
                MountKind::Secret { .. } => {
                    if self.add_secret(requested, spec, &mut contents)? {
                        let target = requested.target.trim_start_matches('/');
                        resources.targets.push(PathBuf::from(target));
                    }
                    continue;
                }
            };
            resources
                .targets
                .push(PathBuf::from(requested.target.trim_start_matches('/')));
            spec.mounts.push(Mount {
                target: PathBuf::from(&requested.target),
                read_only: requested.read_only,
                ..mount
            });
        }
        if !contents.is_empty() {
            let files = spec.payloads.clone();
            let files_result =
                tokio::task::spawn_blocking(move || PayloadFiles::make(files, &contents)).await;
            let files_result = files_result.map_err(|error| error.to_string())?;
            resources.secrets =
                Some(files_result.map_err(|error| format!("the secrets cannot be mounted: {error}"))?);
        }
        Ok(resources)
    }

    /// Adds a secret as a file or an environment variable. Returns true for a file. As in Docker, a missing
    /// secret is skipped unless it is required.
    fn add_secret(
        &self,
        requested: &StepMount,
        spec: &mut ContainerSpec,
        contents: &mut Contents,
    ) -> Result<bool, String> {
        let MountKind::Secret {
            id,
            required,
            env,
            is_file,
            owner: (uid, gid),
            mode,
        } = &requested.kind
        else {
            return Ok(false);
        };
        let Some(Secret(content)) = self.builder.spec.secrets.get(id) else {
            let missing =
                format!("the step requires the secret {id}; give it with --secret id={id},src=FILE");
            return if *required { Err(missing) } else { Ok(false) };
        };
        if let Some(name) = env {
            let text = String::from_utf8(content.to_vec());
            let text = text.map_err(|_binary| {
                format!("the secret {id} is not valid UTF-8, which an environment variable requires")
            })?;
            spec.env.push((name.clone(), text));
        }
        if !is_file {
            return Ok(false);
        }
        spec.payloads.push(PayloadFile {
            variable: None,
            target: PathBuf::from(&requested.target),
            uid: *uid,
            gid: *gid,
            mode: *mode,
            is_public: false,
        });
        contents.push(content.clone());
        Ok(true)
    }

    /// Prepares a bind mount. Read-only context files are mounted directly; everything else is copied first.
    async fn bind_mount(
        &self,
        requested: &StepMount,
        from: &Source,
        source: &str,
        resources: &mut MountResources,
    ) -> Result<Mount, String> {
        if !requested.read_only || !matches!(from, Source::Context | Source::Directory(_)) {
            return self.mount_copy(from, source, resources).await;
        }
        let root = self.open_source(from).await?;
        let opened =
            tree::open(&root, Path::new(source), OFlags::PATH).map_err(file_error("mount", source))?;
        // Use the path that resulted from resolving symlinks within the context.
        let resolved = std::fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()));
        Ok(bind(
            &resolved.map_err(|error| format!("cannot mount {source}: {error}"))?,
        ))
    }

    /// Copies a file or directory, with its own metadata, to a temporary directory and returns a mount of the
    /// copy.
    pub(crate) async fn mount_copy(
        &self,
        from: &Source,
        source: &str,
        resources: &mut MountResources,
    ) -> Result<Mount, String> {
        let root = self.open_source(from).await?;
        let images = self.builder.runtime.images().clone();
        let directory = images.work_directory().map_err(|error| error_chain(&error))?;
        let target = tree::open_root(directory.path())?;
        let step = copy_of(from, source);
        let source = PathBuf::from(source);
        let copied = tokio::task::spawn_blocking(move || {
            let operation = CopyOperation {
                source: &root,
                target: &target,
                owner: None,
                step: &step,
                images: &images,
            };
            operation.execute()?;
            let resolved = tree::resolve(&root, &source)?;
            let (parent, name) = tree::open_parent(&root, &resolved)?;
            let (kind, stat) = tree::stat_entry(&parent, name).map_err(file_error("read", &source))?;
            if kind != FileType::Directory {
                return Ok(());
            }
            let copied =
                Overrides::default().copy_metadata((&parent, name), &stat, (&target, OsStr::new(COPY_NAME)));
            copied.map_err(file_error("mount", &source))
        });
        copied.await.map_err(|error| error.to_string())??;
        let mount = bind(&directory.path().join(COPY_NAME));
        resources.directories.push(directory);
        Ok(mount)
    }
}

/// Returns the step that copies the source of a mount.
fn copy_of(from: &Source, source: &str) -> Copy {
    Copy {
        sources: vec![escape_pattern(source)],
        target: format!("/{COPY_NAME}"),
        ..Copy::everything(from.clone())
    }
}

/// Returns a bind mount of `path`, whose target the caller sets.
fn bind(path: &Path) -> Mount {
    Mount {
        kind: Kind::Bind,
        source: path.display().to_string(),
        target: PathBuf::new(),
        read_only: false,
        options: Vec::new(),
    }
}
