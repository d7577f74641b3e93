//! Supervises `shoal-docker`, the Docker API server: starts it, adopts a running one, and replaces an
//! outdated build.
//!
//! Both the daemon and `shoal-docker` hold the listening socket, so it survives a restart of either. A
//! container that has the socket mounted therefore keeps working. The daemon never handles the requests on
//! it.

use crate::socket::{self, SocketError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_acceptconn;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use shoal_agent_runtime::is_host_root;
use shoal_core::error_chain;
use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The process name, as in `/proc/PID/comm`.
const PROCESS_NAME: &[u8] = b"shoal-docker";
/// Delay before a restart, after the process exited or failed to start.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long to wait for a killed process to exit.
const KILL_TIMEOUT: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// A log larger than this many bytes is truncated when the process starts.
const MAX_LOG_SIZE: u64 = 1 << 20;

/// Configuration of one `shoal-docker` process.
#[derive(Clone, Debug)]
pub(crate) struct DockerApiProcess {
    /// The node's tag: an ID passed as the first argument, to tell this node's processes from those of other
    /// nodes on the same machine.
    pub(crate) tag: String,
    pub(crate) program: PathBuf,
    /// The socket to serve.
    pub(crate) listen: Listen,
    /// Path of the daemon's local socket.
    pub(crate) daemon_socket: PathBuf,
    pub(crate) log: PathBuf,
}

/// A Docker API socket. Each one is served by its own process.
#[derive(Clone, Debug)]
pub(crate) enum Listen {
    /// Unix socket with full access.
    Socket(PathBuf),
    /// Read-only Unix socket.
    ReadOnly(PathBuf),
    /// TCP address for remote clients, and the directory with its certificates.
    Tcp(SocketAddr, PathBuf),
}

/// Suffixes for the node's tag on a process's command line, one for each `Listen` variant. They identify
/// which socket a running process serves.
const TAG_SUFFIXES: [&str; 3] = ["", "-read", "-tcp"];

impl Listen {
    fn tag_suffix(&self) -> &'static str {
        match self {
            Self::Socket(_) => TAG_SUFFIXES[0],
            Self::ReadOnly(_) => TAG_SUFFIXES[1],
            Self::Tcp(..) => TAG_SUFFIXES[2],
        }
    }

    /// Returns the `shoal-docker` arguments for this kind of socket.
    fn args(&self) -> Vec<OsString> {
        match self {
            Self::Socket(_) => Vec::new(),
            Self::ReadOnly(_) => vec!["read".into()],
            Self::Tcp(_, certificates) => vec!["tls".into(), certificates.into()],
        }
    }

    fn bind(&self) -> Result<OwnedFd, StartError> {
        match self {
            Self::Socket(path) | Self::ReadOnly(path) => {
                let bound = socket::bind(path)?.into_std();
                Ok(bound.map_err(StartError::Find)?.into())
            }
            Self::Tcp(address, _) => {
                let bound = TcpListener::bind(address);
                let failed = |source| StartError::Bind {
                    address: *address,
                    source,
                };
                Ok(bound.map_err(failed)?.into())
            }
        }
    }

    /// Returns whether an existing listener is still reachable at this socket's path or address.
    fn reaches(&self, listener: &OwnedFd) -> bool {
        match self {
            Self::Socket(path) | Self::ReadOnly(path) => {
                fs::metadata(path).is_ok_and(|found| found.file_type().is_socket())
            }
            Self::Tcp(address, _) => {
                let listener = listener.try_clone().map(TcpListener::from);
                listener.and_then(|listener| listener.local_addr()).ok() == Some(*address)
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error("starting {program}")]
    Start {
        program: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("listening on {address}")]
    Bind {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("looking for a running shoal-docker")]
    Find(#[source] io::Error),
}

/// Returns the listening socket of a running `shoal-docker`, or else binds a new one, on which clients queue
/// until `supervise` starts the process. Returns `None` on failure; `supervise` then retries and logs the
/// error.
pub(crate) fn listen(config: &DockerApiProcess) -> Option<OwnedFd> {
    let processes = find_processes(&[config.process_tag()]).ok()?;
    let mut listeners = processes.iter().filter_map(|(_, process)| dup_listener(process));
    let found = listeners.find(|listener| config.listen.reaches(listener));
    found.or_else(|| config.listen.bind().ok())
}

/// Keeps `shoal-docker` running until `stop` is cancelled. The process is left running afterwards.
pub(crate) async fn supervise(
    config: DockerApiProcess,
    mut listener: Option<OwnedFd>,
    stop: CancellationToken,
) {
    loop {
        match ensure_running(&config, &mut listener) {
            Ok(process) => {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = wait_for_exit(process) => tracing::warn!("shoal-docker exited; restarting it"),
                }
            }
            Err(error) => {
                let reason = error_chain(&error);
                tracing::error!(reason, "cannot serve the Docker API; retrying");
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RESTART_DELAY) => {}
        }
    }
}

/// Waits until the process exits.
async fn wait_for_exit(process: OwnedFd) {
    let waiting = tokio::task::spawn_blocking(move || {
        let mut descriptors = [PollFd::from_borrowed_fd(process.as_fd(), PollFlags::IN)];
        // Retry if a signal interrupts the poll.
        while matches!(poll(&mut descriptors, None), Ok(0) | Err(rustix::io::Errno::INTR)) {}
    });
    // The task cannot panic.
    drop(waiting.await);
}

/// Returns a pidfd of the serving process: the running one if it is up to date, or else a newly started
/// replacement.
fn ensure_running(config: &DockerApiProcess, listener: &mut Option<OwnedFd>) -> Result<OwnedFd, StartError> {
    // Discard a listener that clients can no longer reach.
    let is_reachable = |listener: &OwnedFd| config.listen.reaches(listener);
    *listener = listener.take().filter(is_reachable);
    let mut others = Vec::new();
    for (pid, process) in find_processes(&[config.process_tag()]).map_err(StartError::Find)? {
        let found = dup_listener(&process).filter(is_reachable);
        if found.is_some() && is_up_to_date(pid, config) {
            *listener = found;
            return Ok(process);
        }
        *listener = found.or(listener.take());
        others.push(process);
    }
    let ready = match listener.take() {
        Some(ready) => ready,
        None => config.listen.bind()?,
    };
    let started = start(config, &ready).map_err(|source| StartError::Start {
        program: config.program.clone(),
        source,
    });
    *listener = Some(ready);
    let process = started?;
    for other in others {
        // On SIGTERM the process finishes serving its open connections.
        let _may_have_ended = pidfd_send_signal(&other, Signal::TERM);
    }
    Ok(process)
}

/// Returns a duplicate of the process's listening socket, which is its stdin for as long as it accepts
/// connections.
fn dup_listener(process: &OwnedFd) -> Option<OwnedFd> {
    let input = pidfd_getfd(process, 0, PidfdGetfdFlags::empty()).ok()?;
    socket_acceptconn(&input).unwrap_or(false).then_some(input)
}

fn start(config: &DockerApiProcess, listener: &OwnedFd) -> io::Result<OwnedFd> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&config.log)?;
    if log.metadata()?.len() > MAX_LOG_SIZE {
        log.set_len(0)?;
    }
    let mut command = tokio::process::Command::new(&config.program);
    command.args(config.arguments());
    command.env_clear().current_dir("/");
    command
        .stdin(Stdio::from(listener.try_clone()?))
        .stdout(log.try_clone()?)
        .stderr(log);
    let child = command.spawn()?;
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    let pid = pid.and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the process exited immediately"))?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

impl DockerApiProcess {
    fn process_tag(&self) -> String {
        format!("{}{}", self.tag, self.listen.tag_suffix())
    }

    fn arguments(&self) -> Vec<OsString> {
        let mut arguments = vec![self.process_tag().into(), self.daemon_socket.clone().into()];
        arguments.extend(self.listen.args());
        arguments
    }
}

/// Kills this node's `shoal-docker` processes that serve none of the sockets in `served`.
pub(crate) fn kill_unused(tag: &str, served: &[Listen]) -> io::Result<()> {
    let is_served = |suffix: &&str| served.iter().any(|listen| listen.tag_suffix() == *suffix);
    let unwanted = TAG_SUFFIXES.into_iter().filter(|suffix| !is_served(suffix));
    let tags: Vec<String> = unwanted.map(|suffix| format!("{tag}{suffix}")).collect();
    for (_, process) in find_processes(&tags)? {
        let _may_have_ended = pidfd_send_signal(&process, Signal::KILL);
        let mut descriptors = [PollFd::from_borrowed_fd(process.as_fd(), PollFlags::IN)];
        poll(&mut descriptors, Some(&KILL_TIMEOUT))?;
    }
    Ok(())
}

/// Returns the `shoal-docker` processes that have one of these tags. Each comes with a pidfd, which guards
/// against PID reuse.
fn find_processes(tags: &[String]) -> io::Result<Vec<(Pid, OwnedFd)>> {
    let pids = fs::read_dir("/proc")?
        .flatten()
        .filter_map(|process| process.file_name().to_str()?.parse().ok())
        .filter_map(Pid::from_raw);
    let open = |pid: Pid| {
        let is_ours = || {
            let dir = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
            let name = fs::read(dir.join("comm")).unwrap_or_default();
            if name.trim_ascii_end() != PROCESS_NAME
                || !is_host_root(pid.as_raw_nonzero().get().unsigned_abs())
            {
                return false;
            }
            // A process that has exited has an empty command line.
            let command = fs::read(dir.join("cmdline")).unwrap_or_default();
            let found = command.split(|byte| *byte == 0).nth(1);
            tags.iter().any(|tag| found == Some(tag.as_bytes()))
        };
        if !is_ours() {
            return None;
        }
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        is_ours().then_some((pid, process))
    };
    Ok(pids.filter_map(open).collect())
}

/// Returns whether the process runs the current executable file with the current arguments. False if the file
/// has been replaced since.
fn is_up_to_date(pid: Pid, config: &DockerApiProcess) -> bool {
    let file_id = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let dir = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let running = file_id(&dir.join("exe"));
    let command = fs::read(dir.join("cmdline")).unwrap_or_default();
    let words = command
        .strip_suffix(b"\0")
        .unwrap_or(&command)
        .split(|byte| *byte == 0);
    let arguments = config.arguments();
    let has_arguments = words.skip(1).eq(arguments.iter().map(|word| word.as_bytes()));
    running.is_some() && running == file_id(&config.program) && has_arguments
}
