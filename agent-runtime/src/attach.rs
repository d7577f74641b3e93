//! Attaching to the standard streams of a container's main process.
//!
//! Output is copied to every attached client as well as to the log. Input goes directly to the process's pipe
//! or terminal. Dropping a session does not affect the container.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::Stream;
use futures::stream::BoxStream;
use rustix::termios::{Winsize, tcsetwinsize};

use crate::container::id::ContainerId;
use crate::exec::{ExecOutput, ExecStdin, Terminal, TerminalSize};

/// Options for attaching to a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AttachSpec {
    /// Whether the caller will write to stdin. Requires a terminal or `stdin_open` in the container's spec.
    pub stdin: bool,
    /// Whether to replay the log first. Live output follows without a gap.
    pub replay: bool,
}

/// Error from attaching to a container.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has exited. Its output is in its log.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// The spec does not keep stdin open, or stdin has been closed.
    #[error("the standard input of container {0} is not open")]
    NoStdin(ContainerId),
    /// The container's shim is too old to support attach.
    #[error("container {0} was created by an older shoal; recreate it to attach")]
    OldShim(ContainerId),
    /// The shim was unreachable, closed the connection or rejected the request.
    #[error("talking to the shim of container {id}")]
    Shim {
        /// The container ID.
        id: ContainerId,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// A client attached to a container's main process. The fields can be used concurrently.
#[derive(Debug)]
pub struct AttachSession {
    /// The container's stdin, if requested. Dropping it leaves stdin open for other clients; use
    /// [`Runtime::close_stdin`](crate::Runtime::close_stdin) to close it.
    pub stdin: Option<ExecStdin>,
    /// Output until the container exits or closes its streams. The caller must keep reading: output is never
    /// dropped, so the container blocks once the pipes are full.
    pub output: AttachStream,
    /// Handle for resizing the terminal.
    pub control: AttachControl,
}

/// A container's output, as a `Stream` of [`ExecOutput`].
pub struct AttachStream(pub(crate) BoxStream<'static, io::Result<ExecOutput>>);

impl Stream for AttachStream {
    type Item = io::Result<ExecOutput>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl fmt::Debug for AttachStream {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("AttachStream")
    }
}

/// Handle to an attached container's terminal.
#[derive(Debug, Clone)]
pub struct AttachControl {
    pub(crate) id: ContainerId,
    pub(crate) terminal: Option<Terminal>,
}

impl AttachControl {
    /// Resizes the terminal, which sends SIGWINCH to the process. Does nothing without a terminal.
    pub fn resize(&self, size: TerminalSize) -> Result<(), AttachError> {
        let Some(terminal) = &self.terminal else {
            return Ok(());
        };
        let size = Winsize {
            ws_col: size.columns,
            ws_row: size.rows,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        tcsetwinsize(terminal.get_ref(), size).map_err(|errno| AttachError::Shim {
            id: self.id.clone(),
            source: errno.into(),
        })
    }
}
