//! Polling for a condition with a deadline.
//!
//! Tests never sleep for a fixed time, which would fail on a slower machine.

use anyhow::{Result, bail};
use rustix::thread::{ClockId, Timespec, clock_nanosleep_relative};
use std::time::{Duration, Instant};

/// Minimum pause between polls, short compared to typical waits.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Maximum pause: a fifth of the shortest timeout in any test.
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The pause lasts at least this many times as long as the last poll. A poll often spawns a process, and
/// would otherwise take the CPU from the system under test.
const POLL_COST_FACTOR: u32 = 4;

/// Backoff: a pause is at least the time waited so far divided by this.
const BACKOFF_DIVISOR: u32 = 4;

/// Polls until `check` returns a value. On timeout, the error includes its last error.
pub fn until<T>(description: &str, timeout: Duration, check: impl FnMut() -> Result<T>) -> Result<T> {
    wait(description, timeout, MAX_PAUSE, check)
}

/// Like `until`, with minimal pauses, for tests that measure the time taken.
pub fn until_precise<T>(description: &str, timeout: Duration, check: impl FnMut() -> Result<T>) -> Result<T> {
    wait(description, timeout, MIN_PAUSE, check)
}

fn wait<T>(
    description: &str,
    timeout: Duration,
    max_pause: Duration,
    mut check: impl FnMut() -> Result<T>,
) -> Result<T> {
    let first = Instant::now();
    let deadline = first + timeout;
    loop {
        let poll_start = Instant::now();
        let error = match check() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let Some(remaining) = deadline.checked_duration_since(Instant::now()) else {
            bail!("waited {timeout:?} for {description}: {error:#}");
        };
        let pause = (poll_start.elapsed() * POLL_COST_FACTOR).max(first.elapsed() / BACKOFF_DIVISOR);
        let pause = pause.clamp(MIN_PAUSE, max_pause);
        // Never sleep past the deadline, so that a last poll happens then. An interrupted sleep only shortens
        // the pause.
        let pause = Timespec::try_from(pause.min(remaining))?;
        drop(clock_nanosleep_relative(ClockId::Monotonic, &pause));
    }
}
