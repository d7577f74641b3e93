//! Looks up a container's namespace files, mainly so that the caller can add network interfaces.
//!
//! Called between create and start, and by a restarted daemon that adopts running containers.

use std::path::PathBuf;

use shoal_run_dir::layout;
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;

use super::{Inner, Runtime};

/// Error from looking up a container's namespace.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    /// The container does not exist or is not fully created.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has exited, so its namespace is gone.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// The PID record could not be read.
    #[error("reading the PID record of container {id}")]
    Read {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: shoal_run_dir::RecordError,
    },
}

impl Runtime {
    /// Returns `/proc/PID/ns/net` of the container's main process, whether or not it has started. With
    /// [`crate::Network::Host`] this is the host's namespace. The path is only valid while the container
    /// lives: open it, then call this again to check that the PID was not reused.
    #[expect(
        clippy::unused_async,
        reason = "async so that a remote runtime could offer the same API"
    )]
    pub async fn network_namespace(&self, id: &ContainerId) -> Result<PathBuf, NamespaceError> {
        self.inner.namespace(id, "net")
    }
}

impl Inner {
    /// Returns the path of one of the container's namespaces: `net`, `pid`, `ipc` or `mnt`.
    pub(super) fn namespace(&self, id: &ContainerId, kind: &str) -> Result<PathBuf, NamespaceError> {
        let directory = self.run_dir(id);
        let record =
            PidRecord::read(&directory.join(layout::INIT_PID)).map_err(|source| NamespaceError::Read {
                id: id.clone(),
                source,
            })?;
        let main_process = record.ok_or_else(|| NamespaceError::NotFound(id.clone()))?;
        if directory.join(layout::EXIT).exists() || !main_process.is_current() {
            return Err(NamespaceError::NotRunning(id.clone()));
        }
        Ok(PathBuf::from(format!("/proc/{}/ns/{kind}", main_process.pid)))
    }
}
