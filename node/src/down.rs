//! `shoald down`: ends what a stopped daemon left running, and with `--purge` what it kept.
//!
//! Run when no daemon holds the state directory: after `dev down` stopped it, or after it crashed.

use crate::config::NodeConfig;
use crate::docker_api;
use crate::place::{Place, PlaceError};
use futures::{StreamExt, stream};
use shoal_agent_runtime::{ContainerState, ContainerStatus, OpenError, RemoveError, Runtime, Signal};
use shoal_worker::docker_socket::DockerSocket;
use shoal_worker::stop_order;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a container has to end by its stop signal where its service says nothing: Docker's default grace.
const GRACE: Duration = Duration::from_secs(10);
/// Containers ended at the same time.
const TOGETHER: usize = 16;

/// Something is left.
#[derive(Debug, thiserror::Error)]
pub enum DownError {
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error("opening the runtime")]
    Open(#[from] OpenError),
    #[error("listing containers")]
    List(#[from] shoal_agent_runtime::ListError),
    #[error("{count} containers stay, the first because")]
    Remove {
        count: usize,
        #[source]
        first: RemoveError,
    },
    #[error("taking the network of this node's containers down")]
    Network(#[from] shoal_overlay_net::OpenError),
    #[error("ending shoal-docker")]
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

/// Takes everything down.
pub async fn down(config: &NodeConfig, purge: bool) -> Result<(), DownError> {
    if !config.state_dir.exists() && !config.run_dir.exists() {
        return Ok(());
    }
    let place = Place::take(config)?;
    let runtime = place.open_runtime(config).await?;
    end_containers(&runtime).await?;
    if purge {
        // What a volume has mounted is not this node's to remove: it is unmounted first, or stops us.
        for volume in runtime.volumes().list().await? {
            runtime.volumes().remove(&volume.name, &[]).await?;
        }
    }
    drop(runtime);
    // After the containers: their links go with them.
    shoal_overlay_net::purge(place.net(config)).await?;
    docker_api::end_others(place.tag.as_str(), &[]).map_err(DownError::Docker)?;
    let socket = DockerSocket::new(&config.run_dir);
    socket.remove_placeholder().map_err(DownError::Docker)?;
    remove_dir(&config.run_dir)?;
    if purge {
        remove_dir(&config.state_dir)?;
    }
    Ok(())
}

/// Ends every container of this node, each as its service says, and dependents before their dependencies.
pub(crate) async fn end_containers(runtime: &Runtime) -> Result<(), DownError> {
    let mut failures = Vec::new();
    for group in stop_order::groups(runtime.list().await?) {
        let ended = stream::iter(group).map(|status| end(runtime, status));
        let results: Vec<_> = ended.buffer_unordered(TOGETHER).collect().await;
        failures.extend(results.into_iter().filter_map(Result::err));
    }
    if !failures.is_empty() {
        let count = failures.len();
        let first = failures.swap_remove(0);
        return Err(DownError::Remove { count, first });
    }
    Ok(())
}

async fn end(runtime: &Runtime, status: ContainerStatus) -> Result<(), RemoveError> {
    let (signal, grace) = way_to_stop(&status);
    if status.state == ContainerState::Running && runtime.kill(&status.id, signal).await.is_ok() {
        // Whether it ended by itself or not: removing kills what is left.
        drop(tokio::time::timeout(grace, runtime.wait(&status.id)).await);
    }
    runtime.remove(&status.id).await
}

/// As the worker would, had it been asked.
fn way_to_stop(status: &ContainerStatus) -> (Signal, Duration) {
    (
        status.stop_signal.unwrap_or(Signal::TERM),
        status.stop_grace.unwrap_or(GRACE),
    )
}

/// A directory that is a mount point cannot be removed, and stays, empty.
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
    fn a_container_is_stopped_as_its_service_and_its_image_say() {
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
        assert_eq!(way_to_stop(&status(None, None)), (Signal::TERM, GRACE));
        let minute = Duration::from_secs(60);
        let said = status(Some(Signal::KILL), Some(minute));
        assert_eq!(way_to_stop(&said), (Signal::KILL, minute));
    }

    #[test]
    fn a_mount_point_stays_and_is_empty() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        let mount = |place: &Path| {
            std::fs::create_dir(place).unwrap();
            rustix::mount::mount("none", place, "tmpfs", rustix::mount::MountFlags::empty(), None).unwrap();
            std::fs::create_dir_all(place.join("a/b")).unwrap();
            std::fs::write(place.join("a/file"), "").unwrap();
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
        for place in [state.join("logs"), state.clone()] {
            rustix::mount::unmount(&place, rustix::mount::UnmountFlags::DETACH).unwrap();
        }
        removed.unwrap();
        assert_eq!((left, logs.unwrap()), (vec!["logs".into()], 0));
        remove_dir(&state).unwrap();
        assert!(!state.exists());
    }
}
