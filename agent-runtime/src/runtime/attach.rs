//! Attaches to a container's main process, before or after its program starts.
//!
//! The shim only takes part in setting up the streams. Closing them affects neither the shim nor the
//! container.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use futures::StreamExt;
use rustix::pipe::{PipeFlags, pipe_with};
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::message::{FailureKind, Input, Reply, Request};
use tokio::io::Interest;

use crate::attach::{AttachControl, AttachError, AttachSession, AttachSpec, AttachStream};
use crate::container::id::ContainerId;
use crate::exec::{ExecOutput, ExecStdin, ExecStream, Terminal};
use crate::logs::{LogRecord, LogStream, replay};
use crate::sys;

use super::Runtime;
use super::client::{ShimClient, unexpected};

/// Shim protocol version that introduced attach.
const ATTACH_PROTOCOL: u32 = 2;

/// The shim's reply to an attach request.
struct AttachReply {
    input: Input,
    log_size: u64,
    descriptors: Vec<OwnedFd>,
}

impl Runtime {
    /// Attaches to a container's main process. Attaching before [`start`](Self::start) captures all output.
    /// Fails for an exited container, whose output is in its log.
    pub async fn attach(&self, id: &ContainerId, spec: AttachSpec) -> Result<AttachSession, AttachError> {
        let shim_error = |source| AttachError::Shim {
            id: id.clone(),
            source,
        };
        let shim = self.connect_for_attach(id).await?;
        let pipe = || pipe_with(PipeFlags::CLOEXEC).map_err(|errno| shim_error(errno.into()));
        let (stdout, stdout_write) = pipe()?;
        let (stderr, stderr_write) = pipe()?;
        let request = Request::Attach { replay: spec.replay };
        let pipes = [stdout_write.as_fd(), stderr_write.as_fd()];
        let reply = shim.call_for_descriptors(&request, &pipes).await;
        let reply = match reply {
            Err(_gone) if has_exited(&self.inner.run_dir(id)) => {
                return Err(AttachError::NotRunning(id.clone()));
            }
            other => other.map_err(shim_error)?,
        };
        let attached = match reply {
            (Reply::Attached { input, log_size }, descriptors) => AttachReply {
                input,
                log_size,
                descriptors,
            },
            (
                Reply::Failed {
                    kind: FailureKind::State,
                    ..
                },
                _,
            ) => return Err(AttachError::NotRunning(id.clone())),
            (Reply::Failed { message, .. }, _) => return Err(shim_error(io::Error::other(message))),
            (other, _) => return Err(shim_error(unexpected(&other))),
        };
        self.inner.crash_point("shoald.attach.1-attached");
        let live = ExecStream::pipes(stdout, stderr).map_err(shim_error)?;
        new_session(id, spec, attached, live)
    }

    /// Closes a container's stdin. The program sees EOF once every session's [`stdin`](AttachSession::stdin)
    /// is dropped. Idempotent, and a no-op for an exited container or a terminal.
    pub async fn close_stdin(&self, id: &ContainerId) -> Result<(), AttachError> {
        let shim = match self.connect_for_attach(id).await {
            Err(AttachError::NotRunning(_)) => return Ok(()),
            other => other?,
        };
        let shim_error = |source| AttachError::Shim {
            id: id.clone(),
            source,
        };
        match shim.call(&Request::CloseStdin, &[]).await.map_err(shim_error)? {
            Reply::Done => Ok(()),
            other => Err(shim_error(unexpected(&other))),
        }
    }

    async fn connect_for_attach(&self, id: &ContainerId) -> Result<ShimClient, AttachError> {
        let directory = self.inner.run_dir(id);
        if !directory.join(layout::INIT_PID).exists() {
            return Err(AttachError::NotFound(id.clone()));
        }
        let shim = match ShimClient::connect(directory.path()).await {
            Err(_gone) if has_exited(&directory) => return Err(AttachError::NotRunning(id.clone())),
            other => other.map_err(|source| AttachError::Shim {
                id: id.clone(),
                source,
            })?,
        };
        if shim.version() < ATTACH_PROTOCOL {
            return Err(AttachError::OldShim(id.clone()));
        }
        Ok(shim)
    }
}

fn has_exited(directory: &RunDir) -> bool {
    directory.join(layout::EXIT).exists()
}

fn new_session(
    id: &ContainerId,
    spec: AttachSpec,
    attached: AttachReply,
    live: ExecStream,
) -> Result<AttachSession, AttachError> {
    let shim_error = |source| AttachError::Shim {
        id: id.clone(),
        source,
    };
    let incomplete = || {
        shim_error(io::Error::other(
            "the shim sent fewer file descriptors than it announced",
        ))
    };
    let mut descriptors = attached.descriptors.into_iter();
    let (stdin, terminal) = match attached.input {
        Input::None => (None, None),
        Input::Pipe => {
            let fd = descriptors.next().ok_or_else(incomplete)?;
            (Some(ExecStdin::pipe(fd).map_err(shim_error)?), None)
        }
        Input::Terminal => {
            let master = descriptors.next().ok_or_else(incomplete)?;
            let master = sys::register_fd(master, Interest::WRITABLE).map_err(shim_error)?;
            let terminal = Terminal::new(master);
            (Some(ExecStdin::terminal(&terminal)), Some(terminal))
        }
    };
    if spec.stdin && stdin.is_none() {
        return Err(AttachError::NoStdin(id.clone()));
    }
    let replayed =
        replay(descriptors.map(File::from), attached.log_size).map(|record| Ok(to_exec_output(record?)));
    Ok(AttachSession {
        stdin: if spec.stdin { stdin } else { None },
        output: AttachStream(replayed.chain(live).boxed()),
        control: AttachControl {
            id: id.clone(),
            terminal,
        },
    })
}

fn to_exec_output(record: LogRecord) -> ExecOutput {
    match record.stream {
        LogStream::Stdout => ExecOutput::Stdout(record.text),
        LogStream::Stderr => ExecOutput::Stderr(record.text),
    }
}
