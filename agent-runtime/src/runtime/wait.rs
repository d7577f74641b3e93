//! Waits for a container to exit. Supports any number of waiters, and never misses an earlier exit.

use crate::container::id::ContainerId;
use crate::container::status::Exit;

use super::{Runtime, exit_monitor};

/// Error from waiting for a container.
#[derive(Debug, thiserror::Error)]
pub enum WaitError {
    /// The container does not exist or was removed during the wait.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The run directory could not be read.
    #[error("reading the exit of container {id}")]
    Read {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl Runtime {
    /// Waits for the container to exit and returns its status. Cancel-safe, and may be called repeatedly.
    pub async fn wait(&self, id: &ContainerId) -> Result<Exit, WaitError> {
        let directory = self.inner.run_dir(id);
        if !directory.path().exists() {
            return Err(WaitError::NotFound(id.clone()));
        }
        let recorded = exit_monitor::read(&directory).map_err(|source| WaitError::Read {
            id: id.clone(),
            source,
        })?;
        // The monitor returns the logs of a database first. Until then, its files are incomplete.
        if let Some(exit) = recorded
            && !self.holds_logs(id)
        {
            return Ok(exit);
        }
        let entry = self.inner.entry(id);
        self.inner.monitor(&entry, id);
        entry
            .wait_for_exit()
            .await
            .ok_or_else(|| WaitError::NotFound(id.clone()))
    }
}
