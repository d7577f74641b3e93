//! Stops `shoal-net`: requests an exit over its socket, then kills it.
//!
//! A process is identified again after its pidfd is opened, so PID reuse cannot cause another process to be
//! killed.

use std::ffi::CStr;
use std::fs;
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::ProcessConfig;
use crate::message::{Request, encode_frame};

/// How long the process gets to exit by itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The process name while it is serving.
pub(crate) const NAME: &CStr = c"shoal-net";
/// The process name after a successor has taken over, while it drains its connections.
pub(crate) const DRAINING_NAME: &CStr = c"shoal-net-old";

/// Stops the serving process.
pub(super) fn stop_serving(config: &ProcessConfig) -> io::Result<()> {
    stop(config, find(config, &[NAME])?)
}

/// Kills the serving process without asking, because it hangs.
pub(super) fn kill_serving(config: &ProcessConfig) -> io::Result<()> {
    for process in find(config, &[NAME])? {
        kill(&process)?;
    }
    Ok(())
}

/// Kills the serving process with this PID.
pub(super) fn kill_pid(config: &ProcessConfig, pid: u32) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    match pid.and_then(|pid| open_if_ours(config, pid, &[NAME])) {
        Some(process) => kill(&process),
        None => Ok(()),
    }
}

/// Stops the serving process and all draining predecessors.
pub(crate) fn stop_all(config: &ProcessConfig) -> io::Result<()> {
    stop(config, find(config, &[NAME, DRAINING_NAME])?)
}

/// Returns the PIDs of serving processes. There are two during a handover.
pub(super) fn pids(config: &ProcessConfig) -> Vec<u32> {
    let all = all_pids().unwrap_or_default().into_iter();
    let serving = all.filter(|pid| open_if_ours(config, *pid, &[NAME]).is_some());
    serving
        .filter_map(|pid| u32::try_from(pid.as_raw_nonzero().get()).ok())
        .collect()
}

fn all_pids() -> io::Result<Vec<Pid>> {
    let processes = fs::read_dir("/proc")?
        .flatten()
        .filter_map(|process| process.file_name().to_str()?.parse().ok())
        .filter_map(Pid::from_raw);
    Ok(processes.collect())
}

fn find(config: &ProcessConfig, names: &[&CStr]) -> io::Result<Vec<OwnedFd>> {
    let processes = all_pids()?.into_iter();
    Ok(processes
        .filter_map(|pid| open_if_ours(config, pid, names))
        .collect())
}

fn stop(config: &ProcessConfig, processes: Vec<OwnedFd>) -> io::Result<()> {
    if processes.is_empty() {
        return Ok(());
    }
    if let Ok(mut stream) = UnixStream::connect(&config.socket) {
        stream.set_write_timeout(Some(EXIT_TIMEOUT))?;
        let sent = stream.write_all(&encode_frame(&Request::End)?);
        if let Err(error) = sent {
            tracing::debug!(%error, "cannot ask shoal-net to exit");
        }
    }
    for process in processes {
        if !wait(&process)? {
            kill(&process)?;
        }
    }
    Ok(())
}

fn kill(process: &OwnedFd) -> io::Result<()> {
    let _may_have_ended = pidfd_send_signal(process, Signal::KILL);
    wait(process).map(|_ended| ())
}

/// Opens a pidfd if the process was started with this tag and has one of these names.
fn open_if_ours(config: &ProcessConfig, pid: Pid, names: &[&CStr]) -> Option<OwnedFd> {
    let is_match = || {
        let dir = format!("/proc/{}", pid.as_raw_nonzero());
        let name = fs::read(format!("{dir}/comm")).unwrap_or_default();
        let name = name.trim_ascii_end();
        if !names.iter().any(|known| known.to_bytes() == name) || !is_of_this_user(&dir) {
            return false;
        }
        // An exited process has an empty command line. Check it last, because reading it blocks on the
        // process's memory lock.
        let command = fs::read(format!("{dir}/cmdline")).unwrap_or_default();
        command.split(|byte| *byte == 0).nth(1) == Some(config.tag.as_str().as_bytes())
    };
    if !is_match() {
        return None;
    }
    let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
    is_match().then_some(process)
}

/// Returns whether the process with this `/proc` directory runs as our user. Name and arguments alone prove
/// nothing, because any user can choose them.
fn is_of_this_user(dir: &str) -> bool {
    let status = fs::read_to_string(format!("{dir}/status")).unwrap_or_default();
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    let real = ids.and_then(|ids| ids.split_whitespace().next()?.parse().ok());
    real == Some(rustix::process::getuid().as_raw())
}

/// Waits for the process to exit. Returns false on timeout.
fn wait(process: &OwnedFd) -> io::Result<bool> {
    let timeout = Timespec::try_from(EXIT_TIMEOUT).map_err(io::Error::other)?;
    let mut descriptors = [PollFd::from_borrowed_fd(process.as_fd(), PollFlags::IN)];
    Ok(poll(&mut descriptors, Some(&timeout))? > 0)
}
