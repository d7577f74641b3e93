//! Sends a signal to a container's main process, after verifying that the PID still belongs to it.

use shoal_run_dir::layout;
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;
use crate::container::signal::Signal;

use super::process::Process;
use super::{Runtime, freezer, list};

/// Error from signalling a container.
#[derive(Debug, thiserror::Error)]
pub enum KillError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has exited.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// A system call failed.
    #[error("sending {signal} to container {id}")]
    Signal {
        /// The container ID.
        id: ContainerId,
        /// The signal.
        signal: Signal,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl Runtime {
    /// Returns the stop signal that a container's spec or image sets.
    pub fn stop_signal(&self, id: &ContainerId) -> Option<Signal> {
        list::stop_signal(&self.inner.run_dir(id))
    }

    /// Sends a signal to the container's main process. Uses a pidfd, so it works even if the shim hangs and
    /// never hits a reused PID. SIGKILL and the container's stop signal also resume a paused container; other
    /// signals are delivered when it is resumed.
    #[expect(
        clippy::unused_async,
        reason = "async so that a remote runtime could offer the same API"
    )]
    pub async fn kill(&self, id: &ContainerId, signal: Signal) -> Result<(), KillError> {
        let directory = self.inner.run_dir(id);
        let failed = |source| KillError::Signal {
            id: id.clone(),
            signal,
            source,
        };
        let record = PidRecord::read(&directory.join(layout::INIT_PID))
            .map_err(|e| failed(std::io::Error::other(e)))?;
        let Some(record) = record else {
            return Err(KillError::NotFound(id.clone()));
        };
        let not_running = || KillError::NotRunning(id.clone());
        if directory.join(layout::EXIT).exists() {
            return Err(not_running());
        }
        let process = Process::from_record(&record)
            .map_err(failed)?
            .ok_or_else(not_running)?;
        process.signal(signal.number()).map_err(failed)?;
        if signal == Signal::KILL || signal == list::stop_signal(&directory).unwrap_or(Signal::TERM) {
            freezer::thaw(&self.cgroup(id)).map_err(failed)?;
        }
        Ok(())
    }
}
