//! Implements `RUN --mount=type=cache`. Each cache is an anonymous volume on the node.
//!
//! As in BuildKit, mounts share a cache only if they also agree on its owner, mode and initial content.

use crate::{mounts::MountResources, stage::StageBuilder, tree};
use sha2::{Digest, Sha256};
use shoal_agent_runtime::{
    ContainerSpec, Mount, MountKind as Kind,
    volumes::{Seed, VolumeSpec},
};
use shoal_dockerfile::{CacheSharing, Source};
use shoal_images::error_chain;
use std::{
    collections::HashMap,
    fs::File,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, Mutex, PoisonError},
    time::SystemTime,
};

/// The label of a cache's volume. Its value is the cache's ID.
pub const CACHE_MOUNT_LABEL: &str = "shoal.build.cache";

/// The label that marks an anonymous volume in Docker and Shoal.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// The owner and mode of a cache whose mount sets none.
const DEFAULT_ACCESS: ((u32, u32), u32) = ((0, 0), 0o755);

/// Locks for exclusive cache mounts, by volume name. Entries are never removed.
static CACHE_LOCKS: LazyLock<Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>> =
    LazyLock::new(Mutex::default);

/// Held while a cache is created, so that no step sees it before it has its owner.
static CREATION_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The options of a cache mount.
pub(crate) struct Cache<'a> {
    pub(crate) id: &'a str,
    pub(crate) sharing: CacheSharing,
    /// The owner and mode of a new, empty cache.
    pub(crate) access: ((u32, u32), u32),
    /// The directory that a new cache is a copy of.
    pub(crate) from: Option<&'a (Source, String)>,
}

impl StageBuilder<'_> {
    pub(crate) async fn cache_mount(
        &self,
        cache: &Cache<'_>,
        spec: &mut ContainerSpec,
        resources: &mut MountResources,
    ) -> Result<Mount, String> {
        let seed = self.cache_seed(cache).await?;
        let name = self.cache_name(cache, seed.as_ref());
        let lock = {
            let mut locks = CACHE_LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(locks.entry(name.clone()).or_default())
        };
        match cache.sharing {
            // The step already mounts this cache at another target.
            _ if spec.volumes.contains_key(&name) => {}
            CacheSharing::Shared => {}
            CacheSharing::Locked => resources.cache_guards.push(lock.lock_owned().await),
            CacheSharing::Private => match lock.try_lock_owned() {
                Ok(guard) => resources.cache_guards.push(guard),
                Err(_taken) => return self.temporary_cache(cache, resources).await,
            },
        }
        let labels = [(ANONYMOUS_LABEL, ""), (CACHE_MOUNT_LABEL, cache.id)];
        let volume = VolumeSpec {
            labels: labels
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            seed,
            ..VolumeSpec::default()
        };
        self.prepare_volume(&name, &volume, cache.access).await?;
        spec.volumes.insert(name.clone(), volume);
        Ok(Mount {
            kind: Kind::Volume,
            source: name,
            target: PathBuf::new(),
            read_only: false,
            options: vec!["nocopy".to_owned()],
        })
    }

    async fn cache_seed(&self, cache: &Cache<'_>) -> Result<Option<Seed>, String> {
        let Some((from, path)) = cache.from.filter(|(from, _)| *from != Source::Scratch) else {
            return Ok(None);
        };
        let root = self.open_source(from).await?;
        let resolved = tree::resolve(&root, Path::new(path))?;
        tree::open_directory(&root, &resolved).map_err(tree::file_error("fill a cache from", path))?;
        Ok(Some(Seed {
            chosen_at: None,
            image: self.source_stage(from).await?.image.to_string(),
            path: Path::new("/").join(resolved),
        }))
    }

    fn cache_name(&self, cache: &Cache<'_>, seed: Option<&Seed>) -> String {
        let mut hasher = Sha256::new_with_prefix(cache.id);
        if let Some(seed) = seed {
            hasher.update(format!("\0from {} {}", seed.image, seed.path.display()));
        } else if cache.access != DEFAULT_ACCESS {
            hasher.update(format!("\0access {:?}", cache.access));
        }
        if let Some(namespace) = self.builder.spec.arguments.get("BUILDKIT_CACHE_MOUNT_NS") {
            hasher.update(format!("\0namespace {namespace}"));
        }
        let digits: String = hasher
            .finalize()
            .iter()
            .take(16)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        // Outside the hash, whose input the Dockerfile controls.
        let stack = self
            .builder
            .spec
            .stack
            .as_ref()
            .map(|it| format!("-{it}"))
            .unwrap_or_default();
        format!("build-cache-{digits}{stack}")
    }

    /// Creates an empty cache, or records the use of an existing one as its directory's time. The runtime
    /// creates a cache with a seed.
    async fn prepare_volume(
        &self,
        name: &str,
        spec: &VolumeSpec,
        access: ((u32, u32), u32),
    ) -> Result<(), String> {
        let volumes = self.builder.runtime.volumes();
        let _guard = CREATION_LOCK.lock().await;
        if let Ok(volume) = volumes.inspect(name).await {
            let touched =
                File::open(volume.mountpoint).and_then(|opened| opened.set_modified(SystemTime::now()));
            return touched.map_err(|error| format!("the time of a cache cannot be set: {error}"));
        }
        if spec.seed.is_none() {
            let volume = volumes.ensure(name, spec.clone()).await;
            set_access(&volume.map_err(|error| error_chain(&error))?.mountpoint, access)?;
        }
        Ok(())
    }

    /// Returns a mount of a temporary directory. It stands in for a `sharing=private` cache that another step
    /// is using.
    async fn temporary_cache(
        &self,
        cache: &Cache<'_>,
        resources: &mut MountResources,
    ) -> Result<Mount, String> {
        let scratch = (Source::Scratch, String::new());
        let (from, path) = cache.from.unwrap_or(&scratch);
        let mount = self.mount_copy(from, path, resources).await?;
        if *from == Source::Scratch {
            set_access(Path::new(&mount.source), cache.access)?;
        }
        Ok(mount)
    }
}

fn set_access(directory: &Path, ((uid, gid), mode): ((u32, u32), u32)) -> Result<(), String> {
    std::os::unix::fs::chown(directory, Some(uid), Some(gid))
        .and_then(|()| std::fs::set_permissions(directory, std::fs::Permissions::from_mode(mode)))
        .map_err(|error| format!("the owner of a cache cannot be set: {error}"))
}
