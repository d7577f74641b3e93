//! `shoal-docker`, which answers Docker's clients: started, found again, and replaced by another build of it.
//!
//! Its listening socket outlives each process that has it: the daemon holds it beside `shoal-docker`, and either gives it to
//! the other's successor. So a container that has the socket mounted keeps it. What is asked and answered there is no business
//! of the daemon's.

use crate::socket::{self, SocketError};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_acceptconn;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use shoal_agent_runtime::is_host_root;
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

/// What it is called in lists of processes.
const NAME: &[u8] = b"shoal-docker";
/// After it ended by itself, or could not be started.
const RETRY: Duration = Duration::from_secs(1);
/// How long the kernel may take to end one that is killed.
const PATIENCE: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// What is older than that much text is not kept.
const LOG_MOST: u64 = 1 << 20;

/// Where its files are.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    /// Of this node: tells its process from those of others.
    pub(crate) tag: String,
    pub(crate) program: PathBuf,
    /// Where Docker's clients come.
    pub(crate) listen: Listen,
    /// The daemon's own.
    pub(crate) daemon: PathBuf,
    pub(crate) log: PathBuf,
}

/// One process serves each socket that there is.
#[derive(Clone, Debug)]
pub(crate) enum Listen {
    /// For those who may do anything.
    Socket(PathBuf),
    /// For those who read.
    Reading(PathBuf),
    /// For other machines, with the folder of its certificates.
    Tcp(SocketAddr, PathBuf),
}

/// What follows the node's tag in that of a process which serves such a socket.
const MARKS: [&str; 3] = ["", "-read", "-tcp"];

impl Listen {
    fn mark(&self) -> &'static str {
        match self {
            Self::Socket(_) => MARKS[0],
            Self::Reading(_) => MARKS[1],
            Self::Tcp(..) => MARKS[2],
        }
    }

    /// The arguments that tell the program.
    fn words(&self) -> Vec<OsString> {
        match self {
            Self::Socket(_) => Vec::new(),
            Self::Reading(_) => vec!["read".into()],
            Self::Tcp(_, certificates) => vec!["tls".into(), certificates.into()],
        }
    }

    fn bind(&self) -> Result<OwnedFd, StartError> {
        match self {
            Self::Socket(path) | Self::Reading(path) => {
                let bound = socket::bind(path)?.into_std();
                Ok(bound.map_err(StartError::Look)?.into())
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

    /// Is a socket that some process listens on the one that clients come to?
    fn leads_to(&self, listener: &OwnedFd) -> bool {
        match self {
            Self::Socket(path) | Self::Reading(path) => {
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
    #[error("looking for a process that serves already")]
    Look(#[source] io::Error),
}

/// The socket that a process listens on already, or a new one, at which clients wait until `keep` has started one. Where that
/// fails, `keep` tries again and says why.
pub(crate) fn listen(place: &Place) -> Option<OwnedFd> {
    let processes = processes(&[place.own_tag()]).ok()?;
    let mut listeners = processes.iter().filter_map(|(_, process)| listener_of(process));
    let found = listeners.find(|listener| place.listen.leads_to(listener));
    found.or_else(|| place.listen.bind().ok())
}

/// Keeps it running until told to stop. It goes on without the daemon then.
pub(crate) async fn keep(place: Place, mut listener: Option<OwnedFd>, stop: CancellationToken) {
    loop {
        match serving(&place, &mut listener) {
            Ok(process) => {
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = ended(process) => tracing::warn!("shoal-docker is gone; starting it again"),
                }
            }
            Err(error) => {
                let reason = crate::chain(&error);
                tracing::error!(reason, "Docker's clients are not answered; trying again");
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY) => {}
        }
    }
}

/// Returns once the process has ended.
async fn ended(process: OwnedFd) {
    let waiting = tokio::task::spawn_blocking(move || {
        let mut descriptors = [PollFd::from_borrowed_fd(process.as_fd(), PollFlags::IN)];
        // A signal may interrupt it.
        while matches!(poll(&mut descriptors, None), Ok(0) | Err(rustix::io::Errno::INTR)) {}
    });
    // Nothing in there panics.
    drop(waiting.await);
}

/// The process that serves: the one that is there if it is of this build, or a new one in its place.
fn serving(place: &Place, listener: &mut Option<OwnedFd>) -> Result<OwnedFd, StartError> {
    // Whoever listens elsewhere is reached by nobody any more.
    let leads_to = |listener: &OwnedFd| place.listen.leads_to(listener);
    *listener = listener.take().filter(leads_to);
    let mut others = Vec::new();
    for (pid, process) in processes(&[place.own_tag()]).map_err(StartError::Look)? {
        let found = listener_of(&process).filter(leads_to);
        if found.is_some() && runs(pid, place) {
            *listener = found;
            return Ok(process);
        }
        *listener = found.or(listener.take());
        others.push(process);
    }
    let ready = match listener.take() {
        Some(ready) => ready,
        None => place.listen.bind()?,
    };
    let started = start(place, &ready).map_err(|source| StartError::Start {
        program: place.program.clone(),
        source,
    });
    *listener = Some(ready);
    let process = started?;
    for other in others {
        // It serves the connections that it has to their end.
        let _may_have_ended = pidfd_send_signal(&other, Signal::TERM);
    }
    Ok(process)
}

/// The listening socket of a process, which has it as its standard input for as long as it takes connections.
fn listener_of(process: &OwnedFd) -> Option<OwnedFd> {
    let input = pidfd_getfd(process, 0, PidfdGetfdFlags::empty()).ok()?;
    socket_acceptconn(&input).unwrap_or(false).then_some(input)
}

fn start(place: &Place, listener: &OwnedFd) -> io::Result<OwnedFd> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&place.log)?;
    if log.metadata()?.len() > LOG_MOST {
        log.set_len(0)?;
    }
    let mut command = tokio::process::Command::new(&place.program);
    command.args(place.arguments());
    command.env_clear().current_dir("/");
    command
        .stdin(Stdio::from(listener.try_clone()?))
        .stdout(log.try_clone()?)
        .stderr(log);
    let child = command.spawn()?;
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
    let pid = pid.and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("it ended at once"))?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

impl Place {
    fn own_tag(&self) -> String {
        format!("{}{}", self.tag, self.listen.mark())
    }

    fn arguments(&self) -> Vec<OsString> {
        let mut arguments = vec![self.own_tag().into(), self.daemon.clone().into()];
        arguments.extend(self.listen.words());
        arguments
    }
}

/// Ends those of this node that serve none of these sockets.
pub(crate) fn end_others(tag: &str, served: &[Listen]) -> io::Result<()> {
    let is_served = |mark: &&str| served.iter().any(|listen| listen.mark() == *mark);
    let unwanted = MARKS.into_iter().filter(|mark| !is_served(mark));
    let tags: Vec<String> = unwanted.map(|mark| format!("{tag}{mark}")).collect();
    for (_, process) in processes(&tags)? {
        let _may_have_ended = pidfd_send_signal(&process, Signal::KILL);
        let mut descriptors = [PollFd::from_borrowed_fd(process.as_fd(), PollFlags::IN)];
        poll(&mut descriptors, Some(&PATIENCE))?;
    }
    Ok(())
}

/// Those that were started with one of these tags. Each is held by a descriptor, so that its number cannot come to mean
/// another's.
fn processes(tags: &[String]) -> io::Result<Vec<(Pid, OwnedFd)>> {
    let numbers = fs::read_dir("/proc")?
        .flatten()
        .filter_map(|process| process.file_name().to_str()?.parse().ok())
        .filter_map(Pid::from_raw);
    let held = |pid: Pid| {
        let is_ours = || {
            let folder = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
            let name = fs::read(folder.join("comm")).unwrap_or_default();
            if name.trim_ascii_end() != NAME || !is_host_root(pid.as_raw_nonzero().get().unsigned_abs()) {
                return false;
            }
            // One that has ended has no command line.
            let command = fs::read(folder.join("cmdline")).unwrap_or_default();
            let found = command.split(|byte| *byte == 0).nth(1);
            tags.iter().any(|tag| found == Some(tag.as_bytes()))
        };
        if !is_ours() {
            return None;
        }
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        is_ours().then_some((pid, process))
    };
    Ok(numbers.filter_map(held).collect())
}

/// Whether a process runs this very file, as it would be started now: one that was replaced by another build since is not the
/// same.
fn runs(pid: Pid, place: &Place) -> bool {
    let of = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let folder = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
    let running = of(&folder.join("exe"));
    let command = fs::read(folder.join("cmdline")).unwrap_or_default();
    let words = command
        .strip_suffix(b"\0")
        .unwrap_or(&command)
        .split(|byte| *byte == 0);
    let arguments = place.arguments();
    let has_arguments = words.skip(1).eq(arguments.iter().map(|word| word.as_bytes()));
    running.is_some() && running == of(&place.program) && has_arguments
}
