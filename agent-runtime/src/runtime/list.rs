//! Lists this daemon's containers. Those of a daemon with another data directory are never included.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_images::image::ImageConfig;
use shoal_run_dir::layout::{self, CONTAINERS, RunDir};
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;
use crate::container::signal::Signal;
use crate::container::spec::ContainerSpec;
use crate::container::status::{ContainerState, ContainerStatus};

use super::{Inner, Runtime, bundle, exit_monitor, freezer, unblock};

/// Error from listing containers.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// The run directory could not be read.
    #[error("reading {path}")]
    Read {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl Runtime {
    /// Returns all containers sorted by ID, including exited ones that have not been removed. Omits internal
    /// containers.
    pub async fn list(&self) -> Result<Vec<ContainerStatus>, ListError> {
        let inner = Arc::clone(&self.inner);
        let listed = unblock(move || Ok(inner.list())).await;
        listed.map_err(|source| ListError::Read {
            path: self.inner.config.run_dir.clone(),
            source,
        })?
    }
}

impl Inner {
    fn list(&self) -> Result<Vec<ContainerStatus>, ListError> {
        let mut ids = self.container_ids()?;
        {
            let internal = self.internal();
            ids.retain(|id| !internal.contains(id));
        }
        ids.iter().filter_map(|id| self.status(id).transpose()).collect()
    }

    /// Returns the sorted IDs of all containers that have a run directory.
    pub(super) fn container_ids(&self) -> Result<Vec<ContainerId>, ListError> {
        let path = self.config.run_dir.join(CONTAINERS);
        let failed = |source| ListError::Read {
            path: path.clone(),
            source,
        };
        let mut ids = Vec::new();
        for entry in fs::read_dir(&path).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            ids.extend(name.to_str().and_then(|name| name.parse::<ContainerId>().ok()));
        }
        ids.sort();
        Ok(ids)
    }

    /// Returns a container's status, or `None` if it is still being created or has just been removed.
    fn status(&self, id: &ContainerId) -> Result<Option<ContainerStatus>, ListError> {
        let directory = self.run_dir(id);
        let failed = |source| ListError::Read {
            path: directory.path().to_owned(),
            source,
        };
        let main_process = PidRecord::read(&directory.join(layout::INIT_PID))
            .map_err(|e| failed(std::io::Error::other(e)))?;
        let exit = exit_monitor::read(&directory).map_err(failed)?;
        let started_at = exit_monitor::started_at(&directory);
        // An unreadable spec must not hide the container.
        let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC)).ok();
        let (state, pid) = match (exit, main_process) {
            (Some(exit), _) => (ContainerState::Exited(exit), None),
            (None, Some(main_process)) if started_at.is_some() => {
                (ContainerState::Running, Some(main_process.pid))
            }
            (None, Some(main_process)) => (ContainerState::Created, Some(main_process.pid)),
            (None, None) => return Ok(None),
        };
        Ok(Some(ContainerStatus {
            id: id.clone(),
            stop_signal: resolve_stop_signal(spec.as_ref(), &directory),
            stop_grace: spec.as_ref().and_then(|spec| spec.stop_grace),
            labels: spec.map(|spec| spec.labels).unwrap_or_default(),
            state,
            is_paused: pid.is_some() && freezer::is_frozen(&self.cgroup(id)),
            pid,
            started_at,
        }))
    }
}

/// Returns a container's stop signal, or `None` if neither its spec nor its image sets one.
pub(super) fn stop_signal(directory: &RunDir) -> Option<Signal> {
    let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC)).ok();
    resolve_stop_signal(spec.as_ref(), directory)
}

fn resolve_stop_signal(spec: Option<&ContainerSpec>, directory: &RunDir) -> Option<Signal> {
    spec.and_then(|spec| spec.stop_signal)
        .or_else(|| image_stop_signal(directory))
}

fn image_stop_signal(directory: &RunDir) -> Option<Signal> {
    let image: ImageConfig = bundle::read_json(&directory.join(layout::IMAGE)).ok()?;
    image.stop_signal.parse().ok()
}
