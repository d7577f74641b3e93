//! Sends a signal to a container's main process, after verifying that the PID still belongs to it, and detects
//! a process that survives SIGKILL.

use shoal_run_dir::layout;
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;
use crate::container::signal::Signal;

use super::process::Process;
use super::{KillAttempt, Runtime, cgroup, exit_monitor, freezer, list};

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
    #[error("container {id} is still running: sending {signal}")]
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

/// The reason why a container's main process is still running although it was to be killed.
#[derive(Debug, thiserror::Error)]
pub enum KillFailure {
    /// The kernel refused the signal with this error, for example because of an AppArmor profile.
    #[error("SIGKILL was refused: {0}")]
    Refused(String),
    /// The process with this PID received the signal, but has not exited in time.
    #[error("its process (pid {0}) did not exit after SIGKILL, and may be stuck in the kernel")]
    Stuck(u32),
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
        let sent = process.signal(signal.number());
        if signal == Signal::KILL
            && let Some(entry) = self.inner.existing_entry(id)
        {
            entry.last_kill.send_replace(match &sent {
                Ok(()) => KillAttempt::Sent,
                Err(error) => KillAttempt::Refused(error.to_string()),
            });
        }
        sent.map_err(failed)?;
        if signal == Signal::KILL || signal == list::stop_signal(&directory).unwrap_or(Signal::TERM) {
            freezer::thaw(&self.cgroup(id)).map_err(failed)?;
        }
        Ok(())
    }

    /// Waits until an attempt to kill the container has failed, whoever made it. Returns `None` once no attempt
    /// can fail any more, because the process or the container is gone. Cancel-safe.
    ///
    /// A refusal before this call does not count, because its cause may have been removed since.
    pub async fn kill_failure(&self, id: &ContainerId) -> Option<KillFailure> {
        let mut attempts = self.inner.existing_entry(id)?.last_kill.subscribe();
        let mut is_sent = matches!(*attempts.borrow_and_update(), KillAttempt::Sent);
        while !is_sent {
            attempts.changed().await.ok()?;
            match &*attempts.borrow_and_update() {
                KillAttempt::None => {}
                KillAttempt::Sent => is_sent = true,
                KillAttempt::Refused(error) => return Some(KillFailure::Refused(error.clone())),
            }
        }
        let process = exit_monitor::open_main_process(&self.inner.run_dir(id)).ok()??;
        let has_exited = process.exits_within(cgroup::KILL_TIMEOUT).await;
        (!has_exited).then_some(KillFailure::Stuck(process.pid))
    }
}
