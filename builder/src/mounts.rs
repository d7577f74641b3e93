//! What `RUN --mount` shows to a step: files of another place, a cache that lasts, memory.
//!
//! Caches are anonymous volumes of the node, so that `volume prune` removes them. What is mounted is in no layer.

use crate::{
    build::{Secret, chain},
    copy::{self, Copying},
    stage::StageBuilder,
    tree,
};
use rustix::fs::OFlags;
use sha2::{Digest, Sha256};
use shoal_agent_runtime::{
    ContainerSpec, Contents, Mount, MountKind as Kind, PayloadFile, PayloadFiles, building::WorkDirectory,
    volumes::VolumeSpec,
};
use shoal_dockerfile::{
    CacheSharing, Copy, CopyOptions, Ignore, Key, Mount as Wanted, MountKind, Run, Source,
};
use std::{
    collections::{BTreeMap, HashMap},
    os::{fd::AsRawFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex, PoisonError},
};
use tokio::sync::OwnedMutexGuard;

/// The label by which Docker and Shoal know a volume that nobody named.
const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Caches that one step at a time may have, by volume. One for each cache that this daemon has seen.
static TURNS: LazyLock<Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>> = LazyLock::new(Mutex::default);

/// What a step's mounts need until its program has ended.
#[derive(Debug, Default)]
pub(crate) struct Held {
    directories: Vec<WorkDirectory>,
    turns: Vec<OwnedMutexGuard<()>>,
    /// The files of secrets, if there are any.
    pub(crate) secrets: Option<PayloadFiles>,
    /// Where something is mounted, without a slash in front.
    pub(crate) targets: Vec<PathBuf>,
}

impl StageBuilder<'_> {
    /// The keys of the files that the mounts of a step show, in their order.
    pub(crate) async fn mount_keys(&self, step: &Run) -> Result<Vec<Key>, String> {
        let mut keys = Vec::new();
        for mount in &step.mounts {
            if let MountKind::Bind { from, source } = &mount.kind {
                keys.push(self.source_key(from, std::slice::from_ref(source), &[]).await?);
            }
        }
        Ok(keys)
    }

    /// Adds the mounts of a step to its container.
    pub(crate) async fn mounts(&self, step: &Run, spec: &mut ContainerSpec) -> Result<Held, String> {
        let (mut held, mut contents) = (Held::default(), Contents::new());
        for wanted in &step.mounts {
            let mount = match &wanted.kind {
                MountKind::Bind { from, source } => self.bind(wanted, from, source, &mut held).await?,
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
                    self.cache(id, *sharing, (*owner, *mode), spec, &mut held).await?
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
                    if self.secret(wanted, spec, &mut contents)? {
                        let target = wanted.target.trim_start_matches('/');
                        held.targets.push(PathBuf::from(target));
                    }
                    continue;
                }
            };
            held.targets
                .push(PathBuf::from(wanted.target.trim_start_matches('/')));
            spec.mounts.push(Mount {
                target: PathBuf::from(&wanted.target),
                read_only: wanted.read_only,
                ..mount
            });
        }
        if !contents.is_empty() {
            let files = spec.payloads.clone();
            let made = tokio::task::spawn_blocking(move || PayloadFiles::make(files, &contents)).await;
            let made = made.map_err(|error| error.to_string())?;
            held.secrets = Some(made.map_err(|error| format!("the secrets cannot be mounted: {error}"))?);
        }
        Ok(held)
    }

    /// Adds a secret as a file or a variable; says whether it is a file. One that was not given is left out, as in Docker.
    fn secret(
        &self,
        wanted: &Wanted,
        spec: &mut ContainerSpec,
        contents: &mut Contents,
    ) -> Result<bool, String> {
        let MountKind::Secret {
            id,
            required,
            env,
            owner: (uid, gid),
            mode,
        } = &wanted.kind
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
            let text =
                text.map_err(|_binary| format!("the secret {id} is no text, which a variable must be"))?;
            spec.env.push((name.clone(), text));
            return Ok(false);
        }
        spec.payloads.push(PayloadFile {
            target: PathBuf::from(&wanted.target),
            uid: *uid,
            gid: *gid,
            mode: *mode,
        });
        contents.push(content.clone());
        Ok(true)
    }

    /// Files of the context are shown where they are; all others, and those that may be written, are copied first.
    async fn bind(
        &self,
        wanted: &Wanted,
        from: &Source,
        source: &str,
        held: &mut Held,
    ) -> Result<Mount, String> {
        let mount = |path: &Path| Mount {
            kind: Kind::Bind,
            source: path.display().to_string(),
            target: PathBuf::new(),
            read_only: true,
            options: Vec::new(),
        };
        let root = self.source(from).await?;
        let found = tree::open(&root, Path::new(source), OFlags::PATH);
        let found = found.map_err(tree::failed("mount", source))?;
        if *from == Source::Context && wanted.read_only {
            // Links were followed within the context: this is where they led.
            let place = std::fs::read_link(format!("/proc/self/fd/{}", found.as_raw_fd()));
            return Ok(mount(
                &place.map_err(|error| format!("cannot mount {source}: {error}"))?,
            ));
        }
        let images = self.builder.runtime.images().clone();
        let directory = images.work_directory().map_err(|error| chain(&error))?;
        let target = tree::open_root(directory.path())?;
        let name = Path::new(source)
            .file_name()
            .map_or_else(String::new, |name| name.display().to_string());
        let step = Copy {
            add: false,
            from: from.clone(),
            sources: vec![copy::literal(source)],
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
            let copying = Copying {
                source: &root,
                target: &target,
                owner: None,
                step: &step,
                exclude: &Ignore::default(),
                images: &images,
            };
            copy::copy(&copying)
        });
        copied.await.map_err(|error| error.to_string())??;
        let files = directory.path().join("files");
        let file = files.join(name);
        let stat = rustix::fs::fstat(&found).map_err(tree::failed("read", source))?;
        let is_directory =
            rustix::fs::FileType::from_raw_mode(stat.st_mode) == rustix::fs::FileType::Directory;
        held.directories.push(directory);
        Ok(mount(if is_directory { &files } else { &file }))
    }

    async fn cache(
        &self,
        id: &str,
        sharing: CacheSharing,
        (owner, mode): ((u32, u32), u32),
        spec: &mut ContainerSpec,
        held: &mut Held,
    ) -> Result<Mount, String> {
        let hash = Sha256::digest(id.as_bytes());
        let name: String = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        let name = format!("build-cache-{name}");
        let turn = Arc::clone(
            TURNS
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(name.clone())
                .or_default(),
        );
        match sharing {
            CacheSharing::Shared => {}
            CacheSharing::Locked => held.turns.push(turn.lock_owned().await),
            CacheSharing::Private => match turn.try_lock_owned() {
                Ok(turn) => held.turns.push(turn),
                Err(_taken) => return self.own_cache(owner, mode, held),
            },
        }
        let labels = [(ANONYMOUS, ""), ("shoal.build.cache", id)];
        let labels: BTreeMap<String, String> = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let wanted = VolumeSpec {
            labels,
            ..VolumeSpec::default()
        };
        let volume = self.builder.runtime.volumes().ensure(&name, wanted.clone()).await;
        let volume = volume.map_err(|error| chain(&error))?;
        dress(&volume.mountpoint, owner, mode)?;
        spec.volumes.insert(name.clone(), wanted);
        Ok(Mount {
            kind: Kind::Volume,
            source: name,
            target: PathBuf::new(),
            read_only: false,
            options: vec!["nocopy".to_owned()],
        })
    }

    /// An empty directory in place of a private cache that another step has.
    fn own_cache(&self, owner: (u32, u32), mode: u32, held: &mut Held) -> Result<Mount, String> {
        let directory = self
            .builder
            .runtime
            .images()
            .work_directory()
            .map_err(|error| chain(&error))?;
        dress(directory.path(), owner, mode)?;
        let source = directory.path().display().to_string();
        held.directories.push(directory);
        Ok(Mount {
            kind: Kind::Bind,
            source,
            target: PathBuf::new(),
            read_only: false,
            options: Vec::new(),
        })
    }
}

fn dress(directory: &Path, (uid, gid): (u32, u32), mode: u32) -> Result<(), String> {
    std::os::unix::fs::chown(directory, Some(uid), Some(gid))
        .and_then(|()| std::fs::set_permissions(directory, std::fs::Permissions::from_mode(mode)))
        .map_err(|error| format!("the owner of a cache cannot be set: {error}"))
}
