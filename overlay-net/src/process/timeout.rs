//! A hang timeout for requests to `shoal-net`: long while the process is using the CPU or disk, and short
//! while it is idle but does not respond.
//!
//! Time is counted in timer ticks, and a tick counts once however late it fires. A suspended or overloaded
//! machine therefore does not make the process look hung.

use std::fs;
use std::io;
use std::time::Duration;

use tokio::time::timeout;

const TICK: Duration = Duration::from_millis(250);
/// Maximum number of ticks in which the process is idle. A response normally takes microseconds.
const MAX_IDLE_TICKS: u32 = 5;
/// Maximum number of ticks in total, which also catches a process stuck in a busy loop. Opening sockets for
/// 1,000 containers takes a few ticks, and many more if the process is starved of CPU.
const MAX_TICKS: u32 = 40;

/// The ticks waited so far.
#[derive(Debug, Default)]
struct TickCounter {
    idle: u32,
    total: u32,
}

impl TickCounter {
    /// Counts one tick. Returns false when a limit is reached.
    fn tick(&mut self, busy: bool) -> bool {
        self.total += 1;
        self.idle += u32::from(!busy);
        self.idle < MAX_IDLE_TICKS && self.total < MAX_TICKS
    }
}

/// Awaits `operation`, or fails with [`io::ErrorKind::TimedOut`] if the processes hang. One busy process is
/// enough to keep waiting, because they may wait for each other.
pub(super) async fn with_hang_timeout<T>(
    pids: &[u32],
    operation: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::pin!(operation);
    let mut ticks = TickCounter::default();
    let mut before = sample_all(pids);
    loop {
        if let Ok(done) = timeout(TICK, &mut operation).await {
            return done;
        }
        let now = sample_all(pids);
        let busy = now.iter().any(|sample| sample.awake) || now != before;
        before = now;
        if !ticks.tick(busy) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the process hangs"));
        }
    }
}

/// A sample of a process's CPU activity.
#[derive(Debug, Default, PartialEq, Eq)]
struct CpuSample {
    /// Whether the process is runnable or waiting for a disk.
    awake: bool,
    /// User and system CPU time.
    cpu_time: [u64; 2],
}

fn sample_all(pids: &[u32]) -> Vec<CpuSample> {
    let stat = |pid: &u32| fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    pids.iter()
        .map(|pid| parse_stat(&stat(pid)).unwrap_or_default())
        .collect()
}

/// Parses `/proc/PID/stat`. Starts after the name, which may contain any characters.
fn parse_stat(stat: &str) -> Option<CpuSample> {
    let mut words = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let awake = matches!(words.next()?, "R" | "D");
    let mut times = words.skip(10);
    let mut time = || times.next()?.parse().ok();
    Some(CpuSample {
        awake,
        cpu_time: [time()?, time()?],
    })
}

#[cfg(test)]
mod tests {
    use super::{
        CpuSample, MAX_IDLE_TICKS, MAX_TICKS, TickCounter, parse_stat, sample_all, with_hang_timeout,
    };
    use std::future::pending;
    use std::io;

    #[test]
    fn busy_process_gets_longer_timeout() {
        for (busy, expect) in [(false, MAX_IDLE_TICKS), (true, MAX_TICKS)] {
            let mut ticks = TickCounter::default();
            let steps = (1..100).find(|_| !ticks.tick(busy));
            assert_eq!(steps, Some(expect), "{busy}");
        }
    }

    #[test]
    fn parses_stat_with_any_name() {
        let stat =
            |name: &str, state: &str| format!("12 ({name}) {state} 1 12 12 0 -1 4194304 9 0 0 0 17 4 0 0 20");
        for (name, state, awake) in [
            ("shoal-net", "S", false),
            ("a) R (b)", "D", true),
            ("x", "T", false),
            ("x", "R", true),
        ] {
            let expect = CpuSample {
                awake,
                cpu_time: [17, 4],
            };
            assert_eq!(parse_stat(&stat(name, state)), Some(expect), "{name} {state}");
        }
        assert_eq!(parse_stat(""), None);
        assert!(sample_all(&[std::process::id()])[0] != CpuSample::default());
    }

    #[tokio::test]
    async fn times_out_or_returns_result() {
        // No process has this PID.
        let missing = [u32::MAX];
        let error = with_hang_timeout::<()>(&missing, pending()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        let given = with_hang_timeout(&missing, std::future::ready(Ok(7)))
            .await
            .unwrap();
        assert_eq!(given, 7);
    }
}
