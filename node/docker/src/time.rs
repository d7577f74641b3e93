//! Docker's time formats.
//!
//! JSON uses RFC 3339. Queries also accept fractional Unix seconds and durations.

use crate::error::ApiError;
use jiff::Timestamp;
use shoal_core::model::WallTime;
use shoal_docker_json::Dialect;

const SECOND: i64 = 1_000_000_000;

/// The Unix time of Go's zero time, the start of the year 1.
const GO_ZERO_SECONDS: i64 = -62_135_596_800;

/// Formats Unix nanoseconds as RFC 3339, and 0 as Go's zero time.
pub(crate) fn rfc3339(nanoseconds: i64) -> String {
    Dialect::Engine.time(WallTime(nanoseconds))
}

/// Converts Unix nanoseconds to whole seconds.
pub(crate) fn seconds(nanoseconds: i64) -> i64 {
    nanoseconds.div_euclid(SECOND)
}

pub(crate) fn now() -> i64 {
    i64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX)
}

/// Parses a query time into Unix nanoseconds: `1797558193`, `1797558193.000000001`, RFC 3339, or a duration
/// before now (`10m`). Go's zero time, which clients send for an unset time, yields 0.
pub(crate) fn parse(name: &str, text: &str) -> Result<i64, ApiError> {
    let fail = || {
        ApiError::bad_request(format!(
            "{name}: expected a time such as 1797558193 or 2026-12-18T01:43:13Z, found {text:?}"
        ))
    };
    if let Some(nanoseconds) = unix(text) {
        return Ok(nanoseconds);
    }
    let in_utc = |_| {
        text.parse::<jiff::civil::DateTime>()
            .and_then(|time| jiff::tz::Offset::UTC.to_timestamp(time))
    };
    if let Ok(time) = text.parse::<Timestamp>().or_else(in_utc) {
        return i64::try_from(time.as_nanosecond()).map_err(|_overflow| fail());
    }
    duration(text)
        .map(|before| now().saturating_sub(before))
        .ok_or_else(fail)
}

fn unix(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.chars().all(|c| c.is_ascii_digit()) {
        return None;
    }
    let fraction: i64 = format!("{fraction:0<9}").parse().ok()?;
    match whole.parse::<i64>().ok()? {
        GO_ZERO_SECONDS => Some(0),
        whole => Some(whole.saturating_mul(SECOND).saturating_add(fraction)),
    }
}

/// Parses a duration such as `1h30m` into nanoseconds. Saturating at 292 years is harmless.
fn duration(text: &str) -> Option<i64> {
    let duration = shoal_core::model::syntax::parse_duration_lossy(text)?;
    Some(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_query_times() {
        for (text, expect) in [
            ("0", Some(0)),
            ("1797558193", Some(1_797_558_193_000_000_000)),
            ("1.000000002", Some(1_000_000_002)),
            ("1970-01-01T00:00:01Z", Some(SECOND)),
            ("1970-01-01T00:00:01", Some(SECOND)),
            ("1970-01-02", Some(86_400 * SECOND)),
            ("-62135596800", Some(0)),
            ("-62135596800.000000000", Some(0)),
            ("253402300799", Some(i64::MAX)),
            ("1.x", None),
            ("soon", None),
            ("", None),
        ] {
            assert_eq!(parse("since", text).ok(), expect, "{text}");
        }
        for (text, expect) in [
            ("1h30m", Some(5400 * SECOND)),
            ("250ms", Some(SECOND / 4)),
            ("1.5s", Some(SECOND * 3 / 2)),
            ("1x", None),
            ("", None),
        ] {
            assert_eq!(duration(text), expect, "{text}");
        }
    }

    #[test]
    fn zero_is_never() {
        assert_eq!(rfc3339(0), shoal_docker_json::NEVER);
        assert_eq!(rfc3339(SECOND), "1970-01-01T00:00:01Z");
    }
}
