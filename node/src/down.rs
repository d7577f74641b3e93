//! `shoald down`: stops what a stopped daemon left running and, with `--purge`, deletes its state.
//!
//! It runs only while no daemon holds the state directory: after `dev down`, or after a crash.

use crate::config::NodeConfig;
use crate::dirs::{NodeDirs, NodeDirsError};
use crate::docker_api;
use futures::{StreamExt, stream};
use shoal_agent_runtime::{ContainerState, ContainerStatus, OpenError, RemoveError, Runtime, Signal};
use shoal_worker::tasks::docker_socket::DockerSocket;
use shoal_worker::tasks::stop_hooks::StopHooks;
use shoal_worker::tasks::stop_order;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Stop grace period if the service specifies none. The same as Docker's default.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);
/// Number of containers that are stopped concurrently.
const STOP_CONCURRENCY: usize = 16;
const MIRROR_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A failure that left part of the node in place.
#[derive(Debug, thiserror::Error)]
pub enum DownError {
    #[error(transparent)]
    Dirs(#[from] NodeDirsError),
    #[error("opening the runtime")]
    Open(#[from] OpenError),
    #[error("listing containers")]
    List(#[from] shoal_agent_runtime::ListError),
    #[error("cannot remove {count} containers; first error")]
    Remove {
        count: usize,
        #[source]
        first: RemoveError,
    },
    #[error("removing this node's container network")]
    Network(#[from] shoal_overlay_net::OpenError),
    #[error(transparent)]
    Rootless(#[from] crate::rootless::RootlessError),
    #[error("stopping the mirrors")]
    Mirrors(#[source] std::io::Error),
    #[error("stopping shoal-docker")]
    Docker(#[source] std::io::Error),
    #[error("removing the volumes")]
    Volumes(#[from] shoal_agent_runtime::volumes::VolumeError),
    #[error("removing {path}")]
    Path {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// Removes the node's containers, network and run directory, and with `purge` also its volumes and state.
pub async fn down(config: &NodeConfig, purge: bool) -> Result<(), DownError> {
    if !config.state_dir.exists() && !config.run_dir.exists() {
        return Ok(());
    }
    let dirs = NodeDirs::acquire(config)?;
    let runtime = dirs.open_runtime(config).await?;
    shoal_worker::network::proxy::kill_all(&config.run_dir).await;
    remove_with_hooks(&runtime, &StopHooks::load(&config.state("worker"))).await?;
    if purge {
        // Remove the volumes through the runtime before deleting the state directory. A volume may have
        // external data mounted into it, which must not be deleted: `remove` unmounts it first, or fails.
        for volume in runtime.volumes().list().await? {
            runtime.volumes().remove(&volume.name, &[]).await?;
        }
    }
    drop(runtime);
    // Purge the network after the containers, because removing a container also removes its network links.
    shoal_overlay_net::purge(dirs.net_config(config)).await?;
    docker_api::kill_unused(dirs.tag.as_str(), &[]).map_err(DownError::Docker)?;
    let socket = DockerSocket::new(&config.run_dir);
    socket.remove_placeholder().map_err(DownError::Docker)?;
    crate::rootless::release(config)?;
    remove_dir(&config.run_dir)?;
    if purge {
        remove_dir(&config.state_dir)?;
    } else {
        crate::reserve::refill(&config.state_dir);
    }
    Ok(())
}

/// Stops and removes every container of this node, using its stop signal and grace period. Dependents are
/// stopped before their dependencies.
pub(crate) async fn remove_containers(runtime: &Runtime) -> Result<(), DownError> {
    remove_with_hooks(runtime, &StopHooks::default()).await
}

async fn remove_with_hooks(runtime: &Runtime, hooks: &StopHooks) -> Result<(), DownError> {
    // Without an agent, a mirror that loses its standby stays suspended, and its containers could never exit.
    let mut removal = Box::pin(remove_in_order(runtime, hooks));
    let result = loop {
        match tokio::time::timeout(MIRROR_CHECK_INTERVAL, &mut removal).await {
            Ok(result) => break result,
            Err(_elapsed) => drop(Box::pin(shoal_worker::stop_mirrors(runtime, false)).await),
        }
    };
    result.and(
        Box::pin(shoal_worker::stop_mirrors(runtime, true))
            .await
            .map_err(DownError::Mirrors),
    )
}

async fn remove_in_order(runtime: &Runtime, hooks: &StopHooks) -> Result<(), DownError> {
    let mut failures = Vec::new();
    for group in stop_order::groups(runtime.list().await?) {
        let removals = stream::iter(group).map(|status| stop_and_remove(runtime, hooks, status));
        let results: Vec<_> = removals.buffer_unordered(STOP_CONCURRENCY).collect().await;
        failures.extend(results.into_iter().filter_map(Result::err));
    }
    if !failures.is_empty() {
        let count = failures.len();
        let first = failures.swap_remove(0);
        return Err(DownError::Remove { count, first });
    }
    Ok(())
}

async fn stop_and_remove(
    runtime: &Runtime,
    hooks: &StopHooks,
    status: ContainerStatus,
) -> Result<(), RemoveError> {
    let (signal, grace) = stop_settings(&status);
    if status.state == ContainerState::Running {
        // The hooks and the process share the grace period. `remove` kills a container that is still running.
        let started = std::time::Instant::now();
        let _elapsed = tokio::time::timeout(grace, hooks.run(runtime, &status.id)).await;
        if runtime.kill(&status.id, signal).await.is_ok()
            && let Ok(Ok(exit)) =
                tokio::time::timeout(grace.saturating_sub(started.elapsed()), runtime.wait(&status.id)).await
        {
            hooks.record_exit(&status.id, exit.code).await;
        }
    }
    runtime.remove(&status.id).await
}

/// Returns the stop signal and grace period that the worker would use.
fn stop_settings(status: &ContainerStatus) -> (Signal, Duration) {
    (
        status.stop_signal.unwrap_or(Signal::TERM),
        status.stop_grace.unwrap_or(DEFAULT_GRACE),
    )
}

/// Removes a directory tree. Mount points cannot be removed, so they are only emptied.
fn remove_dir(path: &Path) -> Result<(), DownError> {
    let failed = |source| DownError::Path {
        path: path.to_owned(),
        source,
    };
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        other => return other.map_err(failed),
    }
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if entry.file_type().map_err(failed)?.is_dir() {
            remove_dir(&entry.path())?;
        } else {
            std::fs::remove_file(entry.path()).map_err(failed)?;
        }
    }
    match std::fs::remove_dir(path) {
        Err(error)
            if !matches!(
                error.kind(),
                ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty
            ) =>
        {
            Err(failed(error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_container_stop_settings() {
        let status = |stop_signal, stop_grace| ContainerStatus {
            is_paused: false,
            id: "ab".repeat(32).parse().unwrap(),
            labels: std::collections::BTreeMap::new(),
            stop_signal,
            stop_grace,
            state: ContainerState::Running,
            pid: None,
            started_at: None,
        };
        assert_eq!(stop_settings(&status(None, None)), (Signal::TERM, DEFAULT_GRACE));
        let minute = Duration::from_secs(60);
        let configured = status(Some(Signal::KILL), Some(minute));
        assert_eq!(stop_settings(&configured), (Signal::KILL, minute));
    }

    #[test]
    fn mount_point_is_emptied_but_kept() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("state");
        let mount = |path: &Path| {
            std::fs::create_dir(path).unwrap();
            rustix::mount::mount("none", path, "tmpfs", rustix::mount::MountFlags::empty(), None).unwrap();
            std::fs::create_dir_all(path.join("a/b")).unwrap();
            std::fs::write(path.join("a/file"), "").unwrap();
        };
        mount(&state);
        mount(&state.join("logs"));
        std::os::unix::fs::symlink("/etc", state.join("link")).unwrap();
        let removed = remove_dir(&state);
        let left: Vec<_> = std::fs::read_dir(&state)
            .unwrap()
            .flatten()
            .map(|entry| entry.file_name())
            .collect();
        let logs = std::fs::read_dir(state.join("logs")).map(Iterator::count);
        for path in [state.join("logs"), state.clone()] {
            rustix::mount::unmount(&path, rustix::mount::UnmountFlags::DETACH).unwrap();
        }
        removed.unwrap();
        assert_eq!((left, logs.unwrap()), (vec!["logs".into()], 0));
        remove_dir(&state).unwrap();
        assert!(!state.exists());
    }
}
