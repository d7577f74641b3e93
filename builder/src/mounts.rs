//! Implements `RUN --mount`: bind, cache, tmpfs and secret mounts.
//!
//! Caches are anonymous volumes on the node, so `volume prune` removes them. Mounted files never become part
//! of a layer.

use crate::{
    build::Secret,
    copy::{self, CopyOperation},
    stage::StageBuilder,
    tree,
};
use rustix::fs::OFlags;
use sha2::{Digest, Sha256};
use shoal_agent_runtime::{
    ContainerSpec, Contents, Mount, MountKind as Kind, PayloadFile, PayloadFiles, volumes::VolumeSpec,
};
use shoal_dockerfile::{
    CacheSharing, Copy, CopyOptions, IgnorePatterns, Key, Mount as StepMount, MountKind, Run, Source,
};
use shoal_images::building::WorkDirectory;
use shoal_images::error_chain;
use std::{
    collections::{BTreeMap, HashMap},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex, PoisonError},
};
use tokio::sync::OwnedMutexGuard;

/// The label that marks an anonymous volume in Docker and Shoal.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// Locks for exclusive cache mounts, by volume name. Entries are never removed.
static CACHE_LOCKS: LazyLock<Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>> =
    LazyLock::new(Mutex::default);

/// The resources that a step's mounts need until its program exits.
#[derive(Debug, Default)]
pub(crate) struct MountResources {
    directories: Vec<WorkDirectory>,
    cache_guards: Vec<OwnedMutexGuard<()>>,
    /// The secret files, if any.
    pub(crate) secrets: Option<PayloadFiles>,
    /// The mount points, without a leading slash.
    pub(crate) targets: Vec<PathBuf>,
}

impl StageBuilder<'_> {
    /// Returns the cache keys of the step's bind mount sources, in order.
    pub(crate) async fn mount_keys(&self, step: &Run) -> Result<Vec<Key>, String> {
        let mut keys = Vec::new();
        for mount in &step.mounts {
            if let MountKind::Bind { from, source } = &mount.kind {
                keys.push(self.source_key(from, std::slice::from_ref(source), &[]).await?);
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
        let (mut resources, mut contents) = (MountResources::default(), Contents::new());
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
                    if from.is_some() {
                        return Err(
                            "from= of a cache is not supported; fill the cache with a step".to_owned()
                        );
                    }
                    self.cache_mount(id, *sharing, (*owner, *mode), spec, &mut resources)
                        .await?
                }
                MountKind::Tmpfs { size_bytes } => Mount {
                    kind: Kind::Tmpfs,
                    source: String::new(),
                    target: PathBuf::new(),
                    read_only: false,
                    options: Some(format!("size={size_bytes}"))
                        .filter(|_| *size_bytes > 0)
                        .into_iter()
                        .collect(),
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
            return Ok(false);
        }
        spec.payloads.push(PayloadFile {
            target: PathBuf::from(&requested.target),
            uid: *uid,
            gid: *gid,
            mode: *mode,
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
        let mount = |path: &Path| Mount {
            kind: Kind::Bind,
            source: path.display().to_string(),
            target: PathBuf::new(),
            read_only: true,
            options: Vec::new(),
        };
        let root = self.open_source(from).await?;
        let source_fd = tree::open(&root, Path::new(source), OFlags::PATH);
        let source_fd = source_fd.map_err(tree::file_error("mount", source))?;
        if *from == Source::Context && requested.read_only {
            // Use the path that resulted from resolving symlinks within the context.
            let resolved = std::fs::read_link(format!("/proc/self/fd/{}", source_fd.as_raw_fd()));
            return Ok(mount(
                &resolved.map_err(|error| format!("cannot mount {source}: {error}"))?,
            ));
        }
        let images = self.builder.runtime.images().clone();
        let directory = images.work_directory().map_err(|error| error_chain(&error))?;
        let target = tree::open_root(directory.path())?;
        let name = Path::new(source)
            .file_name()
            .map_or_else(String::new, |name| name.display().to_string());
        let step = Copy {
            add: false,
            from: from.clone(),
            sources: vec![copy::escape_pattern(source)],
            urls: Vec::new(),
            checksum: None,
            repositories: Vec::new(),
            files: Vec::new(),
            target: "/files/".to_owned(),
            chown: String::new(),
            chmod: None,
            options: CopyOptions::default(),
        };
        let copied = tokio::task::spawn_blocking(move || {
            let operation = CopyOperation {
                source: &root,
                target: &target,
                owner: None,
                step: &step,
                exclude: &IgnorePatterns::default(),
                images: &images,
            };
            copy::copy(&operation)
        });
        copied.await.map_err(|error| error.to_string())??;
        let files = directory.path().join("files");
        let file = files.join(name);
        let stat = rustix::fs::fstat(&source_fd).map_err(tree::file_error("read", source))?;
        let is_directory =
            rustix::fs::FileType::from_raw_mode(stat.st_mode) == rustix::fs::FileType::Directory;
        resources.directories.push(directory);
        Ok(mount(if is_directory { &files } else { &file }))
    }

    async fn cache_mount(
        &self,
        id: &str,
        sharing: CacheSharing,
        (owner, mode): ((u32, u32), u32),
        spec: &mut ContainerSpec,
        resources: &mut MountResources,
    ) -> Result<Mount, String> {
        let hash = Sha256::digest(id.as_bytes());
        let name: String = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        let name = format!("build-cache-{name}");
        let lock = Arc::clone(
            CACHE_LOCKS
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(name.clone())
                .or_default(),
        );
        match sharing {
            CacheSharing::Shared => {}
            CacheSharing::Locked => resources.cache_guards.push(lock.lock_owned().await),
            CacheSharing::Private => match lock.try_lock_owned() {
                Ok(lock) => resources.cache_guards.push(lock),
                Err(_taken) => return self.temporary_cache(owner, mode, resources),
            },
        }
        let labels = [(ANONYMOUS_LABEL, ""), ("shoal.build.cache", id)];
        let labels: BTreeMap<String, String> = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let volume_spec = VolumeSpec {
            labels,
            ..VolumeSpec::default()
        };
        let volume = self
            .builder
            .runtime
            .volumes()
            .ensure(&name, volume_spec.clone())
            .await;
        let volume = volume.map_err(|error| error_chain(&error))?;
        set_owner_and_mode(&volume.mountpoint, owner, mode)?;
        spec.volumes.insert(name.clone(), volume_spec);
        Ok(Mount {
            kind: Kind::Volume,
            source: name,
            target: PathBuf::new(),
            read_only: false,
            options: vec!["nocopy".to_owned()],
        })
    }

    /// Returns a mount of an empty temporary directory. It stands in for a `sharing=private` cache that
    /// another step is using.
    fn temporary_cache(
        &self,
        owner: (u32, u32),
        mode: u32,
        resources: &mut MountResources,
    ) -> Result<Mount, String> {
        let directory = self
            .builder
            .runtime
            .images()
            .work_directory()
            .map_err(|error| error_chain(&error))?;
        set_owner_and_mode(directory.path(), owner, mode)?;
        let source = directory.path().display().to_string();
        resources.directories.push(directory);
        Ok(Mount {
            kind: Kind::Bind,
            source,
            target: PathBuf::new(),
            read_only: false,
            options: Vec::new(),
        })
    }
}

fn set_owner_and_mode(directory: &Path, (uid, gid): (u32, u32), mode: u32) -> Result<(), String> {
    std::os::unix::fs::chown(directory, Some(uid), Some(gid))
        .and_then(|()| std::fs::set_permissions(directory, std::fs::Permissions::from_mode(mode)))
        .map_err(|error| format!("the owner of a cache cannot be set: {error}"))
}
