//! Waiting for a condition, with a deadline, and nothing else.
//!
//! A test that waits for time instead is a test that fails on a slower machine.

use anyhow::{Result, bail};
use rustix::thread::{ClockId, Timespec, clock_nanosleep_relative};
use std::time::{Duration, Instant};

/// Between two looks; short beside what is waited for.
const SHORTEST_PAUSE: Duration = Duration::from_millis(10);

/// A fifth of the shortest time that a test allows anything.
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// A look often starts a program. Pauses so many times as long leave the processor to what is waited for.
const PAUSE_TO_LOOK: u32 = 4;

/// What has not come for long seldom comes in the next moment: a pause is at least so small a part of the wait so far.
const WAIT_TO_PAUSE: u32 = 4;

/// Looks until `seen` gives a value; the error carries what it last said instead.
pub fn until<T>(what: &str, patience: Duration, seen: impl FnMut() -> Result<T>) -> Result<T> {
    wait(what, patience, LONGEST_PAUSE, seen)
}

/// The same with the shortest pauses, for whoever measures how long it took.
pub fn as_soon_as<T>(what: &str, patience: Duration, seen: impl FnMut() -> Result<T>) -> Result<T> {
    wait(what, patience, SHORTEST_PAUSE, seen)
}

fn wait<T>(
    what: &str,
    patience: Duration,
    longest_pause: Duration,
    mut seen: impl FnMut() -> Result<T>,
) -> Result<T> {
    let first = Instant::now();
    let deadline = first + patience;
    loop {
        let begun = Instant::now();
        let error = match seen() {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        let Some(left) = deadline.checked_duration_since(Instant::now()) else {
            bail!("waited {patience:?} for {what}: {error:#}");
        };
        let pause = (begun.elapsed() * PAUSE_TO_LOOK).max(first.elapsed() / WAIT_TO_PAUSE);
        let pause = pause.clamp(SHORTEST_PAUSE, longest_pause);
        // The last look begins at the deadline, not after it. An interrupted pause is a shorter one.
        let pause = Timespec::try_from(pause.min(left))?;
        drop(clock_nanosleep_relative(ClockId::Monotonic, &pause));
    }
}
