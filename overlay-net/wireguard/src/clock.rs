//! Clocks. The monotonic one counts from boot and is the same for all processes, so session ages stay valid
//! when a new process takes over the device.

use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Returns the milliseconds since boot, including suspend. Never returns zero, so callers can use zero for
/// "not set".
pub(crate) fn now() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let nanoseconds = u64::try_from(time.tv_nsec).unwrap_or_default();
    (seconds * 1000 + nanoseconds / 1_000_000).max(1)
}

/// Returns the wall clock time in nanoseconds since the Unix epoch.
pub(crate) fn wall() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
