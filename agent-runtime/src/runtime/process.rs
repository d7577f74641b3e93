//! Pidfd handles for processes that are not the daemon's children.
//!
//! Unlike a bare PID, a pidfd never refers to another process and can be awaited without polling.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use shoal_run_dir::pid::PidRecord;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::sys;

/// A process that was alive or unreaped when it was opened.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) pid: u32,
    handle: AsyncFd<OwnedFd>,
}

impl Process {
    /// Opens the process of a PID record. Returns `None` if it no longer exists.
    pub(super) fn from_record(record: &PidRecord) -> io::Result<Option<Self>> {
        let process = Self::from_pid(record.pid)?;
        // Compare the start time only after opening the pidfd. In the other order, the PID could be reused
        // between the check and the open.
        Ok(process.filter(|_held| record.is_current()))
    }

    /// Opens the process that currently has `pid`.
    pub(super) fn from_pid(pid: u32) -> io::Result<Option<Self>> {
        let Some(number) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        match pidfd_open(number, PidfdFlags::NONBLOCK) {
            Ok(handle) => Ok(Some(Self {
                pid,
                handle: sys::register_fd(handle, Interest::READABLE)?,
            })),
            Err(rustix::io::Errno::SRCH | rustix::io::Errno::INVAL) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Sends a signal. Succeeds if the process has already exited.
    pub(super) fn signal(&self, signal: i32) -> io::Result<()> {
        match sys::signal_process(self.handle.get_ref().as_fd(), signal) {
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
            other => other,
        }
    }

    /// Waits for the process to exit.
    pub(super) async fn wait(&self) -> io::Result<()> {
        self.handle.readable().await.map(|_ready| ())
    }

    /// Returns the wait(2) status of the reaped process, if the kernel provides it.
    pub(super) fn exit_status(&self) -> Option<i32> {
        sys::exit_status(self.handle.get_ref().as_fd())
    }

    /// Waits up to `timeout` and returns whether the process exited.
    pub(super) async fn exits_within(&self, timeout: Duration) -> bool {
        matches!(tokio::time::timeout(timeout, self.wait()).await, Ok(Ok(())))
    }
}
