//! Prepares the containers that are managed plugins: a directory for the socket, and a shared mount through
//! which the plugin's mounts reach the host.
//!
//! The shared mount stays while the plugin has a container or a container uses one of its volumes. The files
//! in it are kept.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use shoal_run_dir::layout;

use crate::container::id::ContainerId;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::plugins::{ManagedPlugin, PLUGIN_LABEL, SOCKET_DIR, lock};
use crate::volumes::{is_mounted, unmount};

use super::bundle::{self, io_error};
use super::create::CreateError;
use super::{Inner, Runtime, plugin_mounts, unblock};

/// Where a managed plugin creates its socket.
const CONTAINER_SOCKET_DIR: &str = "/run/docker/plugins";

/// How long a plugin's stop waits for its volumes to be unmounted: twice the default grace period of the
/// containers that use them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Runtime {
    /// If the container is a plugin, waits a bounded time until none of its volumes is mounted. When a node is
    /// drained, this lets the volumes' users stop first.
    pub async fn drain_plugin(&self, id: &ContainerId) {
        let volumes = &self.inner.volumes;
        let Some(plugin) = volumes.plugins().managed().remove(id) else {
            return;
        };
        let drained = async {
            while volumes.plugin_mounts().values().any(|name| name == plugin.name()) {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!(
                plugin = plugin.name(),
                "stopping a plugin whose volumes are in use"
            );
        }
    }
}

/// Registers a container that is a plugin, and adds the mounts that it needs to `spec`. Blocks.
pub(super) fn prepare(inner: &Inner, spec: &mut ContainerSpec) -> Result<(), CreateError> {
    let Some(plugin) = declared_plugin(inner, spec)? else {
        return Ok(());
    };
    let bind = |source: &Path, target: &Path, propagation: &str| Mount {
        kind: MountKind::Bind,
        source: source.display().to_string(),
        target: target.to_owned(),
        read_only: false,
        options: vec![propagation.to_owned()],
    };
    let sockets = inner.run_dir(&spec.id).join(SOCKET_DIR);
    fs::create_dir(&sockets).map_err(io_error(spec, "creating the directory of its socket"))?;
    spec.mounts
        .push(bind(&sockets, Path::new(CONTAINER_SOCKET_DIR), "rprivate"));
    let _guard = lock(&inner.propagated_mounts);
    if let Some(propagated) = &plugin.propagated {
        share(&propagated.host).map_err(io_error(spec, "sharing its propagated mount"))?;
        spec.mounts
            .push(bind(&propagated.host, &propagated.container, "rshared"));
    }
    inner.volumes.plugins().register(spec.id.clone(), plugin);
    Ok(())
}

/// Registers a container of an earlier daemon if it is a plugin.
pub(super) fn adopt(inner: &Inner, id: &ContainerId) {
    let spec = bundle::read_json::<ContainerSpec>(&inner.run_dir(id).join(layout::SPEC));
    if let Some(plugin) = spec.ok().and_then(|spec| declared_plugin(inner, &spec).ok()?) {
        inner.volumes.plugins().register(id.clone(), plugin);
    }
}

/// Unmounts the propagated mounts that no container needs, with all mounts below them.
pub(super) async fn unshare_unused(inner: &Arc<Inner>) -> io::Result<()> {
    let inner = Arc::clone(inner);
    unblock(move || {
        let _guard = lock(&inner.propagated_mounts);
        let managed = inner.volumes.plugins().managed().into_values();
        let needed: Vec<PathBuf> = managed
            .filter_map(|plugin| Some(plugin.propagated?.host))
            .collect();
        for entry in fs::read_dir(plugins_dir(&inner)).into_iter().flatten() {
            let dir = entry?.path();
            if needed.contains(&dir) || !is_mounted(&dir).map_err(io::Error::other)? {
                continue;
            }
            let used = plugin_mounts::in_use(&inner).map_err(io::Error::other)?;
            if used.iter().all(|(_, mount)| !mount.path.starts_with(&dir)) {
                unmount(&dir).map_err(io::Error::other)?;
            }
        }
        Ok(())
    })
    .await
}

fn declared_plugin(inner: &Inner, spec: &ContainerSpec) -> Result<Option<ManagedPlugin>, CreateError> {
    let Some(label) = spec.labels.get(PLUGIN_LABEL) else {
        return Ok(None);
    };
    // A plugin receives other containers' data and credentials. Tying the label to a host privilege lets a
    // cluster that forbids those privileges forbid plugins too.
    let plugin = if spec.seccomp_unconfined {
        ManagedPlugin::parse(label, &inner.run_dir(&spec.id), &plugins_dir(inner))
    } else {
        Err("a plugin needs seccomp=unconfined; use \"shoal plugin install\"".to_owned())
    };
    plugin.map(Some).map_err(|message| CreateError::Spec {
        field: format!("labels[{PLUGIN_LABEL}]"),
        message,
    })
}

fn plugins_dir(inner: &Inner) -> PathBuf {
    inner.config.state_dir.join("plugins")
}

/// Makes `dir` a shared mount in a peer group of its own.
fn share(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if !is_mounted(dir).map_err(io::Error::other)? {
        mount_bind(dir, dir)?;
        mount_change(dir, MountPropagationFlags::PRIVATE)?;
    }
    Ok(mount_change(dir, MountPropagationFlags::SHARED)?)
}
