//! Reaps child processes and converts their wait status to exit codes.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, WaitOptions, WaitStatus};

/// The exit status of a child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChildExit {
    pub(crate) pid: u32,
    /// Exit code, or 128 plus the signal number if the child was killed by a signal.
    pub(crate) code: i32,
    pub(crate) signal: Option<i32>,
}

/// The result of [`reap`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReapResult {
    /// A child has exited.
    Child(ChildExit),
    /// There are children, but none has exited.
    NoneExited,
    /// There are no children.
    NoChildren,
}

/// Reaps one exited child without blocking.
pub(crate) fn reap() -> ReapResult {
    match rustix::process::wait(WaitOptions::NOHANG) {
        Ok(Some((pid, status))) => ReapResult::Child(child_exit(pid, status)),
        Ok(None) => ReapResult::NoneExited,
        Err(_none) => ReapResult::NoChildren,
    }
}

fn child_exit(pid: Pid, status: WaitStatus) -> ChildExit {
    let signal = status.terminating_signal();
    let code = match signal {
        Some(signal) => 128 + signal,
        None => status.exit_status().unwrap_or(255),
    };
    ChildExit {
        pid: raw_pid(pid),
        code,
        signal,
    }
}

/// Converts a PID to its protocol representation.
pub(crate) fn raw_pid(pid: Pid) -> u32 {
    pid.as_raw_nonzero().get().cast_unsigned()
}

/// Converts a number to a PID. Signal it only until the child is reaped: after that, the PID may be reused.
pub(crate) fn pid(number: u32) -> Option<Pid> {
    i32::try_from(number).ok().and_then(Pid::from_raw)
}

/// Returns the time in nanoseconds since the Unix epoch.
pub(crate) fn now_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
