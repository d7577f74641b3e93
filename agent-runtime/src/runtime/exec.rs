//! Starts an exec process in a running container, for users and health checks.
//!
//! The process gets the same confinement as the main process, or is not started.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSliceMut, Seek, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{CWD, MemfdFlags, Mode, OFlags, memfd_create, openat};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketFlags, SocketType, recvmsg,
    socketpair,
};
use rustix::pipe::{PipeFlags, pipe_with};
use shoal_images::error_chain;
use shoal_images::image::ImageConfig;
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::message::{FailureKind, Reply, Request};
use shoal_run_dir::pid::PidRecord;
use shoal_run_dir::process::FinalProcess;
use shoal_run_dir::request::ExecRequest;
use tokio::io::Interest;
use tokio::sync::{mpsc, oneshot};

use crate::container::id::ContainerId;
use crate::container::spec::ContainerSpec;
use crate::exec::{
    ExecControl, ExecError, ExecExit, ExecSession, ExecSpec, ExecStdin, ExecStream, SignalRequest, Terminal,
};
use crate::oci_spec::{ExecInputs, build_exec};
use crate::sys;
use crate::user::{self, Accounts};

use super::client::{ShimClient, unexpected};
use super::{Runtime, bundle, cgroup};

/// Capacity of the signal queue. Senders wait when it is full.
const MAX_PENDING_SIGNALS: usize = 8;

/// Both ends of an exec's streams: `ours` for the daemon and `theirs` for the process.
enum Streams {
    Pipes {
        ours: [OwnedFd; 3],
        theirs: [OwnedFd; 3],
    },
    Terminal {
        ours: OwnedFd,
        theirs: OwnedFd,
    },
}

impl Runtime {
    /// Starts a process in a running container, with the same confinement as the main process.
    pub async fn exec(&self, id: &ContainerId, spec: ExecSpec) -> Result<ExecSession, ExecError> {
        let directory = self.inner.run_dir(id);
        if !directory.path().exists() {
            return Err(ExecError::NotFound(id.clone()));
        }
        if !directory.join(layout::STARTED).exists() || directory.join(layout::EXIT).exists() {
            return Err(ExecError::NotRunning(id.clone()));
        }
        if self.is_paused(id) {
            return Err(ExecError::Paused(id.clone()));
        }
        let io_error = |source| ExecError::Shim {
            id: id.clone(),
            source,
        };
        let process = self.exec_process(id, &directory, &spec).await?;
        if process.apparmor.is_some() {
            // Reload the profile if it was unloaded; the process would not start without it.
            self.inner.apparmor.profile().await;
        }
        let request = ExecRequest {
            version: shoal_run_dir::VERSION,
            process,
            cgroup: cgroup::for_container(&self.inner.facts.cgroups, &self.inner.config.tag, id.as_str()),
            stdin: spec.stdin,
            terminal_size: spec.tty.map(|size| (size.columns, size.rows)),
        };
        let request = write_to_memfd(&request).map_err(io_error)?;
        let streams = Streams::new(spec.tty.is_some()).map_err(io_error)?;
        self.inner.crash_point("shoald.exec.1-asked");
        let shim = ShimClient::connect(directory.path())
            .await
            .map_err(|_gone| ExecError::NotRunning(id.clone()))?;
        let spawn = self.inner.spawn.descriptor().map_err(io_error)?;
        let mut descriptors = vec![spawn, request.as_fd()];
        match &streams {
            Streams::Pipes { theirs, .. } => descriptors.extend(theirs.iter().map(AsFd::as_fd)),
            Streams::Terminal { theirs, .. } => descriptors.push(theirs.as_fd()),
        }
        let reply = shim.call(&Request::Exec, &descriptors).await.map_err(io_error)?;
        self.inner.crash_point("shoald.exec.2-started");
        match reply {
            Reply::ExecStarted { pid } => new_session((id, pid), shim, streams, spec.stdin).map_err(io_error),
            Reply::Failed {
                kind: FailureKind::Command,
                code,
                message,
            } => Err(ExecError::Command {
                message,
                exit_code: code,
            }),
            Reply::Failed {
                kind: FailureKind::State,
                ..
            } => Err(ExecError::NotRunning(id.clone())),
            Reply::Failed { message, .. } => Err(ExecError::Spawn {
                id: id.clone(),
                message,
            }),
            other => Err(io_error(unexpected(&other))),
        }
    }

    /// Builds the exec process, resolving its user against the container's current files.
    async fn exec_process(
        &self,
        id: &ContainerId,
        directory: &RunDir,
        exec: &ExecSpec,
    ) -> Result<FinalProcess, ExecError> {
        let id = id.clone();
        let directory = directory.clone();
        let exec = exec.clone();
        let failed_id = id.clone();
        let available_caps = self.inner.kernel.capabilities;
        let built = tokio::task::spawn_blocking(move || {
            let io_error = |source| ExecError::Shim {
                id: id.clone(),
                source,
            };
            let spec: ContainerSpec = bundle::read_json(&directory.join(layout::SPEC)).map_err(io_error)?;
            let image: ImageConfig = bundle::read_json(&directory.join(layout::IMAGE)).map_err(io_error)?;
            let main_process: FinalProcess =
                bundle::read_json(&directory.join(layout::PROCESS)).map_err(io_error)?;
            let user = match exec.user.as_deref().filter(|user| !user.is_empty()) {
                None => None,
                Some(name) => {
                    let root = open_root(&directory)
                        .map_err(io_error)?
                        .ok_or(ExecError::NotRunning(id.clone()))?;
                    let user_error = |message| ExecError::Spec {
                        field: "user".to_owned(),
                        message,
                    };
                    let accounts = Accounts::from_directory(root.as_fd())
                        .map_err(|error| user_error(error_chain(&error)))?;
                    Some(
                        user::resolve(Some(name), &spec.groups, &accounts)
                            .map_err(|error| user_error(error_chain(&error)))?,
                    )
                }
            };
            let inputs = ExecInputs {
                exec: &exec,
                spec: &spec,
                image: &image,
                main_process: &main_process,
                user: user.as_ref(),
                available_caps,
            };
            build_exec(&inputs).map_err(|error| ExecError::Spec {
                field: error.field,
                message: error.message,
            })
        });
        built.await.unwrap_or_else(|error| {
            Err(ExecError::Spawn {
                id: failed_id,
                message: error.to_string(),
            })
        })
    }
}

/// Opens the container's root directory. Returns `None` if the container has exited.
pub(super) fn open_root(directory: &RunDir) -> io::Result<Option<OwnedFd>> {
    let Some(main_process) = PidRecord::read(&directory.join(layout::INIT_PID)).map_err(io::Error::other)?
    else {
        return Ok(None);
    };
    let path = format!("/proc/{}/root", main_process.pid);
    let root = openat(
        CWD,
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    );
    // Check the PID after opening, so that a reused PID never exposes another process's root.
    Ok(root.ok().filter(|_held| main_process.is_current()))
}

fn write_to_memfd(request: &ExecRequest) -> io::Result<OwnedFd> {
    let mut file = File::from(memfd_create("shoal-exec", MemfdFlags::CLOEXEC)?);
    file.write_all(&serde_json::to_vec(request)?)?;
    file.rewind()?;
    Ok(file.into())
}

impl Streams {
    fn new(terminal: bool) -> io::Result<Self> {
        if terminal {
            let flags = SocketFlags::CLOEXEC;
            let (ours, theirs) = socketpair(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
            return Ok(Self::Terminal { ours, theirs });
        }
        let (stdin_read, stdin) = pipe_with(PipeFlags::CLOEXEC)?;
        let (stdout, stdout_write) = pipe_with(PipeFlags::CLOEXEC)?;
        let (stderr, stderr_write) = pipe_with(PipeFlags::CLOEXEC)?;
        Ok(Self::Pipes {
            ours: [stdin, stdout, stderr],
            theirs: [stdin_read, stdout_write, stderr_write],
        })
    }
}

fn new_session(
    (id, pid): (&ContainerId, u32),
    shim: ShimClient,
    streams: Streams,
    wants_stdin: bool,
) -> io::Result<ExecSession> {
    let (stdin, output, terminal) = match streams {
        Streams::Pipes {
            ours: [stdin, stdout, stderr],
            theirs,
        } => {
            drop(theirs);
            (ExecStdin::pipe(stdin)?, ExecStream::pipes(stdout, stderr)?, None)
        }
        Streams::Terminal { ours, .. } => {
            let terminal = receive_terminal(&ours)?;
            (
                ExecStdin::terminal(&terminal),
                ExecStream::terminal(&terminal),
                Some(terminal),
            )
        }
    };
    let (signals, requests) = mpsc::channel(MAX_PENDING_SIGNALS);
    let (outcome, exit_rx) = oneshot::channel();
    tokio::spawn(supervise(shim, requests, outcome));
    Ok(ExecSession {
        pid,
        stdin: wants_stdin.then_some(stdin),
        output,
        control: ExecControl {
            id: id.clone(),
            terminal,
            signals,
        },
        exit: ExecExit {
            id: id.clone(),
            outcome: exit_rx,
        },
    })
}

/// Receives the terminal master. Does not block, because it was sent before the program started.
fn receive_terminal(socket: &OwnedFd) -> io::Result<Terminal> {
    let mut byte = [0];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
    recvmsg(socket, &mut [IoSliceMut::new(&mut byte)], &mut control, flags)?;
    let master = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut rights) => rights.next(),
        _ => None,
    });
    let master = master.ok_or_else(|| io::Error::other("no terminal was received"))?;
    rustix::io::ioctl_fionbio(&master, true)?;
    Ok(Terminal::new(sys::register_fd(
        master,
        Interest::READABLE | Interest::WRITABLE,
    )?))
}

/// Owns the exec's shim connection, forwarding signals and receiving the exit code. Closing the connection
/// kills the process.
async fn supervise(
    shim: ShimClient,
    mut requests: mpsc::Receiver<SignalRequest>,
    mut outcome: oneshot::Sender<io::Result<i32>>,
) {
    let mut pending = VecDeque::new();
    let result = loop {
        tokio::select! {
            () = outcome.closed() => return,
            Some((signal, reply_tx)) = requests.recv() => {
                match shim.send(&Request::ExecSignal { signal: signal.number() }, &[]).await {
                    Ok(()) => pending.push_back(reply_tx),
                    Err(error) => break Err(error),
                }
            }
            reply = shim.receive() => match reply {
                Ok(Reply::ExecEnded { code }) => break Ok(code),
                Ok(Reply::Done) => complete_next(&mut pending, Ok(())),
                Ok(Reply::Failed { message, .. }) => complete_next(&mut pending, Err(io::Error::other(message))),
                Ok(other) => break Err(unexpected(&other)),
                Err(error) => break Err(error),
            },
        }
    };
    // The caller may have stopped waiting.
    let _ignored = outcome.send(result);
}

fn complete_next(pending: &mut VecDeque<oneshot::Sender<io::Result<()>>>, outcome: io::Result<()>) {
    if let Some(reply_tx) = pending.pop_front() {
        let _ignored = reply_tx.send(outcome);
    }
}
