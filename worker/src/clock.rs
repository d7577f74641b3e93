//! Clock helpers: wall time for display, and sleeping until a state machine's deadline.
//!
//! Only the I/O layer uses these. The pure parts take the time as an argument.

use shoal_core::model::WallTime;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Returns the current wall time.
pub(crate) fn wall() -> WallTime {
    to_wall(SystemTime::now())
}

/// Converts a `SystemTime`, clamping times before the Unix epoch to it.
pub(crate) fn to_wall(at: SystemTime) -> WallTime {
    let nanos = at.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    WallTime(i64::try_from(nanos).unwrap_or(i64::MAX))
}

/// Parses an RFC 3339 timestamp. Returns the Unix epoch if it is invalid.
pub(crate) fn parse_wall(text: &str) -> WallTime {
    let nanos = text
        .parse::<jiff::Timestamp>()
        .map_or(0, jiff::Timestamp::as_nanosecond);
    WallTime(i64::try_from(nanos).unwrap_or(0))
}

/// Converts a past time to an `Instant`. Returns the current instant if the monotonic clock cannot represent
/// it.
pub(crate) fn to_instant(at: SystemTime) -> Instant {
    let age = SystemTime::now().duration_since(at).unwrap_or_default();
    let now = Instant::now();
    now.checked_sub(age).unwrap_or(now)
}

/// Sleeps until the deadline, or forever if there is none.
pub(crate) async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline.into()).await,
        None => std::future::pending().await,
    }
}
