//! Exec: an additional process in a running container, with the same confinement as the main process.
//!
//! The daemon holds the pipes or terminal itself; the shim only starts, signals and reaps the process.
//! Dropping the session kills the process, since no client could reach it afterwards.

mod streams;

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use rustix::termios::{Winsize, tcsetwinsize};
use serde::{Deserialize, Serialize};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};

use crate::container::id::ContainerId;
use crate::container::signal::Signal;

pub use streams::{ExecStdin, ExecStream};

/// Terminal master of an exec, shared by its streams and its resize handle.
pub(crate) type Terminal = Arc<AsyncFd<OwnedFd>>;

/// Options for an exec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecSpec {
    /// The command and its arguments. The command is looked up in the container's `PATH`.
    pub args: Vec<String>,
    /// Added to the container's environment. The last value for a name wins.
    pub env: Vec<(String, String)>,
    /// Defaults to the container's working directory.
    pub workdir: Option<String>,
    /// Defaults to the container's user.
    pub user: Option<String>,
    /// Grants all available capabilities. As in Docker, the container's seccomp filter, AppArmor profile and
    /// devices still apply.
    pub privileged: bool,
    /// Allocates a terminal of this size, which merges stdout and stderr.
    pub tty: Option<TerminalSize>,
    /// Whether the caller will write to stdin. Otherwise stdin is `/dev/null`.
    pub stdin: bool,
}

/// The size of a terminal in characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Width.
    pub columns: u16,
    /// Height.
    pub rows: u16,
}

/// A chunk of process output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecOutput {
    /// Written to stdout or to the terminal.
    Stdout(Bytes),
    /// Written to stderr.
    Stderr(Bytes),
}

/// An exec failed to start, or ended without an exit code.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container is not running.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// The container is paused, so a new process could not run.
    #[error("container {0} is paused: resume it first")]
    Paused(ContainerId),
    /// The command cannot be run: not found (127) or not executable (126), as Docker reports them.
    #[error("{message}")]
    Command {
        /// The error message.
        message: String,
        /// 126 or 127.
        exit_code: i32,
    },
    /// The runtime failed to start the process.
    #[error("starting a process in container {id}: {message}")]
    Spawn {
        /// The container ID.
        id: ContainerId,
        /// The error message.
        message: String,
    },
    /// The spec is invalid or cannot be satisfied.
    #[error("{field}: {message}")]
    Spec {
        /// The invalid field.
        field: String,
        /// The problem and how to fix it.
        message: String,
    },
    /// The shim was unreachable or closed the connection.
    #[error("talking to the shim of container {id}")]
    Shim {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// A running exec. The fields can be used concurrently. Dropping `exit` kills the process.
#[derive(Debug)]
pub struct ExecSession {
    /// The process's PID on the host.
    pub pid: u32,
    /// The process's stdin, if requested. Dropping it closes a pipe but leaves a terminal open.
    pub stdin: Option<ExecStdin>,
    /// Output until the process and all its children have closed their streams.
    pub output: ExecStream,
    /// Handle for signals and resizing.
    pub control: ExecControl,
    /// Handle for awaiting the exit code.
    pub exit: ExecExit,
}

/// A signal to send, and the channel for the result.
pub(crate) type SignalRequest = (Signal, oneshot::Sender<io::Result<()>>);

/// Handle for signalling an exec process and resizing its terminal.
#[derive(Debug, Clone)]
pub struct ExecControl {
    pub(crate) id: ContainerId,
    pub(crate) terminal: Option<Terminal>,
    pub(crate) signals: mpsc::Sender<SignalRequest>,
}

/// Handle for awaiting the exit of an exec process.
#[derive(Debug)]
pub struct ExecExit {
    pub(crate) id: ContainerId,
    pub(crate) outcome: oneshot::Receiver<io::Result<i32>>,
}

impl ExecControl {
    /// Resizes the terminal, which sends SIGWINCH to the process. Does nothing without a terminal.
    pub fn resize(&self, size: TerminalSize) -> Result<(), ExecError> {
        let Some(terminal) = &self.terminal else {
            return Ok(());
        };
        let size = Winsize {
            ws_col: size.columns,
            ws_row: size.rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(terminal.get_ref(), size).map_err(|errno| self.shim_error(errno.into()))
    }

    /// Sends a signal to the process. Returns [`ExecError::Shim`] if the process has exited.
    pub async fn signal(&self, signal: Signal) -> Result<(), ExecError> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let exited = || self.shim_error(io::Error::new(io::ErrorKind::NotFound, "the process has ended"));
        self.signals
            .send((signal, reply_tx))
            .await
            .map_err(|_closed| exited())?;
        reply_rx
            .await
            .map_err(|_closed| exited())?
            .map_err(|source| self.shim_error(source))
    }

    fn shim_error(&self, source: io::Error) -> ExecError {
        ExecError::Shim {
            id: self.id.clone(),
            source,
        }
    }
}

impl ExecExit {
    /// Waits for the process to exit. Returns its exit code, or 128 plus the signal number if a signal killed
    /// it. Cancel-safe, but must not be called again after it has returned.
    pub async fn wait(&mut self) -> Result<i32, ExecError> {
        let outcome = (&mut self.outcome).await;
        outcome
            .unwrap_or_else(|_closed| Err(io::ErrorKind::BrokenPipe.into()))
            .map_err(|source| ExecError::Shim {
                id: self.id.clone(),
                source,
            })
    }
}
