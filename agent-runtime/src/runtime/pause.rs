//! Pauses and resumes containers with the cgroup freezer.
//!
//! The kernel holds the state, so a container stays paused across a daemon restart.

use shoal_run_dir::layout;
use shoal_run_dir::request::Cgroup;

use crate::container::id::ContainerId;

use super::{Inner, Runtime, cgroup, freezer};

/// Error from pausing or resuming a container.
#[derive(Debug, thiserror::Error)]
pub enum PauseError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has not started or has exited.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// The container is already paused.
    #[error("container {0} is already paused")]
    AlreadyPaused(ContainerId),
    /// The container is not paused.
    #[error("container {0} is not paused")]
    NotPaused(ContainerId),
    /// The cgroup freezer failed.
    #[error("freezing the processes of container {id}")]
    Freezer {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl Runtime {
    /// Freezes all processes of a running container. Execs are rejected while it is paused.
    pub async fn pause(&self, id: &ContainerId) -> Result<(), PauseError> {
        let entry = self.inner.entry(id);
        let _guard = entry.lock().await;
        self.check_running(id)?;
        if self.is_paused(id) {
            return Err(PauseError::AlreadyPaused(id.clone()));
        }
        let frozen = freezer::freeze(&self.cgroup(id)).await;
        frozen.map_err(|source| PauseError::Freezer {
            id: id.clone(),
            source,
        })
    }

    /// Resumes a paused container.
    pub async fn unpause(&self, id: &ContainerId) -> Result<(), PauseError> {
        let entry = self.inner.entry(id);
        let _guard = entry.lock().await;
        self.check_running(id)?;
        if !self.is_paused(id) {
            return Err(PauseError::NotPaused(id.clone()));
        }
        freezer::thaw(&self.cgroup(id)).map_err(|source| PauseError::Freezer {
            id: id.clone(),
            source,
        })
    }

    /// Returns whether the container is paused. Returns `false` if it does not exist.
    pub fn is_paused(&self, id: &ContainerId) -> bool {
        freezer::is_frozen(&self.cgroup(id))
    }

    fn check_running(&self, id: &ContainerId) -> Result<(), PauseError> {
        let directory = self.inner.run_dir(id);
        if !directory.path().exists() {
            return Err(PauseError::NotFound(id.clone()));
        }
        if !directory.join(layout::STARTED).exists() || directory.join(layout::EXIT).exists() {
            return Err(PauseError::NotRunning(id.clone()));
        }
        Ok(())
    }

    /// Returns the container's cgroup.
    pub(super) fn cgroup(&self, id: &ContainerId) -> Cgroup {
        self.inner.cgroup(id)
    }
}

impl Inner {
    pub(super) fn cgroup(&self, id: &ContainerId) -> Cgroup {
        cgroup::for_container(&self.facts.cgroups, &self.config.tag, id.as_str())
    }
}
