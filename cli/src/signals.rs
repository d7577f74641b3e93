//! Termination signals, for commands that clean up before they exit.
//!
//! Once a handler is installed, the signal no longer terminates the process. Any code that blocks after that
//! point must therefore listen for the signal too.

use crate::failure::Exit;
use anyhow::Result;
use futures::Stream;

/// A listener for SIGINT, SIGTERM and SIGHUP (closed terminal).
#[cfg(unix)]
#[derive(Debug)]
pub(crate) struct TerminationSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    /// `None` if the command should outlive its terminal.
    hangup: Option<tokio::signal::unix::Signal>,
}

#[cfg(unix)]
impl TerminationSignals {
    pub(crate) fn listen() -> Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if outlives_terminal() {
                None
            } else {
                Some(signal(SignalKind::hangup())?)
            },
        })
    }

    /// Waits for the next signal and returns the corresponding exit code.
    pub(crate) async fn next(&mut self) -> Exit {
        let hangup = async {
            match &mut self.hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            _ = self.interrupt.recv() => Exit(130),
            _ = self.terminate.recv() => Exit(143),
            _ = hangup => Exit(129),
        }
    }
}

/// Returns whether the process was started with SIGHUP ignored, as by `nohup`. Installing a handler erases
/// that information, so the first result is cached and the first call must precede any handler.
#[cfg(unix)]
pub(crate) fn outlives_terminal() -> bool {
    static IGNORED: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *IGNORED.get_or_init(|| {
        // Only Linux exposes this; on other systems SIGHUP is always handled.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        ignores_hangup(&status)
    })
}

/// Parses the hexadecimal mask of ignored signals (see proc_pid_status(5)). SIGHUP is the lowest bit.
#[cfg(unix)]
fn ignores_hangup(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

/// A listener for Ctrl-C, the only signal on this platform.
#[cfg(not(unix))]
#[derive(Debug)]
pub(crate) struct TerminationSignals;

#[cfg(not(unix))]
impl TerminationSignals {
    #[expect(clippy::unnecessary_wraps, reason = "must match the Unix version")]
    pub(crate) fn listen() -> Result<Self> {
        Ok(Self)
    }

    pub(crate) async fn next(&mut self) -> Exit {
        match tokio::signal::ctrl_c().await {
            Ok(()) => Exit(130),
            Err(_) => std::future::pending().await,
        }
    }
}

impl TerminationSignals {
    /// Returns an endless stream of signals.
    pub(crate) fn into_stream(self) -> impl Stream<Item = Exit> {
        futures::stream::unfold(self, |mut signals| async {
            Some((signals.next().await, signals))
        })
    }
}

/// Waits for the next termination signal.
pub(crate) async fn wait_for_signal() -> Result<Exit> {
    Ok(TerminationSignals::listen()?.next().await)
}

#[cfg(all(test, unix))]
mod tests {
    use super::ignores_hangup;

    #[test]
    fn detects_ignored_sighup() {
        for (status, expect) in [
            ("SigBlk:\t0000000000000001\nSigIgn:\t0000000000000000\n", false),
            ("SigIgn:\t0000000000001001\nSigCgt:\t0000000000000000\n", true),
            ("SigIgn:\t0000000000001000\n", false),
            ("", false),
        ] {
            assert_eq!(ignores_hangup(status), expect, "{status:?}");
        }
    }
}
