//! Starts the program of a created container. Idempotent: the program never starts twice.

use std::time::SystemTime;

use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::message::{FailureKind, Reply, Request};
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;

use super::client::{ShimClient, unexpected};
use super::{Runtime, exit_monitor};

/// The result of starting a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartInfo {
    /// Host PID of the main process.
    pub pid: u32,
    /// The start time.
    pub at: SystemTime,
}

/// Error from starting a container.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has already exited.
    #[error("container {0} has already ended")]
    Ended(ContainerId),
    /// The program cannot be run: not found (127) or not executable (126), as Docker reports them.
    #[error("{message}")]
    Command {
        /// The error message.
        message: String,
        /// 126 or 127.
        exit_code: i32,
    },
    /// The runtime failed to start the program.
    #[error("starting container {id}: {message}")]
    Spawn {
        /// The container ID.
        id: ContainerId,
        /// The error message.
        message: String,
    },
    /// The shim was unreachable or closed the connection.
    #[error("talking to the shim of container {id}")]
    Shim {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: std::io::Error,
    },
}

impl Runtime {
    /// Starts the program. If it is already running, returns the original PID and start time.
    pub async fn start(&self, id: &ContainerId) -> Result<StartInfo, StartError> {
        let entry = self.inner.entry(id);
        let _guard = entry.lock().await;
        let directory = self.inner.run_dir(id);
        if !directory.join(layout::INIT_PID).exists() {
            return Err(StartError::NotFound(id.clone()));
        }
        if directory.join(layout::EXIT).exists() {
            return Err(StartError::Ended(id.clone()));
        }
        if let Some(started) = read_start_info(&directory) {
            return Ok(started);
        }
        self.inner.crash_point("shoald.start.1-asked");
        let moved = Box::pin(self.move_logs_in(id)).await;
        moved.map_err(|error| StartError::Spawn {
            id: id.clone(),
            message: shoal_images::error_chain(&error),
        })?;
        let shim_error = |source| StartError::Shim {
            id: id.clone(),
            source,
        };
        let shim = ShimClient::connect(directory.path()).await.map_err(shim_error)?;
        let reply = shim.call(&Request::Start, &[]).await.map_err(shim_error)?;
        self.inner.crash_point("shoald.start.2-started");
        match reply {
            Reply::Started { pid, at_ns } => Ok(StartInfo {
                pid,
                at: exit_monitor::time_from_ns(at_ns),
            }),
            Reply::Failed {
                kind: FailureKind::Command,
                code,
                message,
            } => Err(StartError::Command {
                message,
                exit_code: code,
            }),
            Reply::Failed { message, .. } => Err(StartError::Spawn {
                id: id.clone(),
                message,
            }),
            other => Err(shim_error(unexpected(&other))),
        }
    }
}

fn read_start_info(directory: &RunDir) -> Option<StartInfo> {
    let at = exit_monitor::started_at(directory)?;
    let main_process = PidRecord::read(&directory.join(layout::INIT_PID))
        .ok()
        .flatten()?;
    Some(StartInfo {
        pid: main_process.pid,
        at,
    })
}
