//! Formats and parses times, durations and sizes in Docker's notation.
//!
//! Pure: the current time is an argument.

use shoal_core::model::{
    CpuNanos, WallTime,
    syntax::{self, parse_scaled},
};
use std::time::Duration;

pub(crate) use shoal_core::model::syntax::human_duration;

/// Formats an age: `5 minutes ago`. A future time counts as now, to allow for clock skew.
pub(crate) fn ago(then: WallTime, now: WallTime) -> String {
    format!("{} ago", human_duration(since(then, now)))
}

pub(crate) fn since(then: WallTime, now: WallTime) -> Duration {
    Duration::from_nanos(u64::try_from(now.0.saturating_sub(then.0)).unwrap_or(0))
}

/// Formats a size with three digits in powers of 1000, as in `image ls`: `4.26MB`.
pub(crate) fn human_size(bytes: u64) -> String {
    format_size(bytes, 1000, ["B", "kB", "MB", "GB", "TB", "PB", "EB"], 3)
}

/// Formats a size with four digits in powers of 1024, as in `stats`: `1.523MiB`.
pub(crate) fn memory_size(bytes: u64) -> String {
    format_size(bytes, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"], 4)
}

fn format_size(bytes: u64, base: u64, units: [&str; 7], significant: u32) -> String {
    let mut unit = 0;
    let mut divisor = 1_u64;
    while unit + 1 < units.len() && bytes / divisor >= base {
        divisor *= base;
        unit += 1;
    }
    let whole = bytes / divisor;
    let rest = bytes % divisor;
    let digits = significant.saturating_sub(whole.checked_ilog10().unwrap_or(0) + 1);
    let scale = 10_u128.pow(digits);
    let rounded = (u128::from(rest) * scale + u128::from(divisor) / 2) / u128::from(divisor);
    let total = u128::from(whole) * scale + rounded;
    let whole = total / scale;
    let fraction = total % scale;
    let text = if digits == 0 {
        whole.to_string()
    } else {
        let fraction = format!("{fraction:0width$}", width = usize::try_from(digits).unwrap_or(0));
        format!("{whole}.{fraction}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned()
    };
    format!("{text}{}", units[unit])
}

/// Formats a time as RFC 3339 in UTC, with up to nanosecond precision.
pub(crate) fn rfc3339(time: WallTime) -> String {
    jiff::Timestamp::from_nanosecond(i128::from(time.0))
        .map_or_else(|_| String::new(), |time| time.to_string())
}

/// Like `rfc3339`, but always with nine fractional digits, so that times align.
pub(crate) fn rfc3339_nanos(time: WallTime) -> String {
    const PRINTER: jiff::fmt::temporal::DateTimePrinter =
        jiff::fmt::temporal::DateTimePrinter::new().precision(Some(9));
    jiff::Timestamp::from_nanosecond(i128::from(time.0))
        .map_or_else(|_| String::new(), |time| PRINTER.timestamp_to_string(&time))
}

/// Formats a time as `docker ps` does: `2026-11-21 04:05:06 +0000 UTC`.
pub(crate) fn docker_time(time: WallTime) -> String {
    jiff::Timestamp::from_nanosecond(i128::from(time.0)).map_or_else(
        |_| String::new(),
        |time| time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC").to_string(),
    )
}

/// Parses a duration in Compose syntax.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    syntax::parse_duration(text)
        .ok_or_else(|| format!("expected a duration such as 10s, 1m30s or 500ms, found {text:?}"))
}

/// Parses a number of CPUs such as `0.5`.
pub(crate) fn parse_cpus(text: &str) -> Result<CpuNanos, String> {
    parse_scaled(text, 1_000_000_000)
        .map(CpuNanos)
        .ok_or_else(|| format!("expected a number of cpus such as 0.5 or 2, found {text:?}"))
}

/// Parses a time for `--since`: RFC 3339, a date, Unix seconds, or a duration before `now`.
pub(crate) fn parse_time(text: &str, now: WallTime) -> Result<WallTime, String> {
    if let Ok(duration) = parse_duration(text) {
        let nanos = i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        return Ok(WallTime(now.0.saturating_sub(nanos)));
    }
    if let Some(nanos) = parse_scaled(text, 1_000_000_000) {
        return Ok(WallTime(i64::try_from(nanos).unwrap_or(i64::MAX)));
    }
    let date = format!("{text}T00:00:00Z");
    let time = text.parse::<jiff::Timestamp>().or_else(|_| date.parse());
    time.ok()
        .and_then(|time| i64::try_from(time.as_nanosecond()).ok())
        .map(WallTime)
        .ok_or_else(|| {
            format!("expected a time such as 2026-01-02T13:23:37Z, 2026-01-02 or 42m, found {text:?}")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations() {
        for (seconds, expect) in [
            (0, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (119, "About a minute"),
            (120, "2 minutes"),
            (3599, "59 minutes"),
            (3600, "About an hour"),
            (5399, "About an hour"),
            (5400, "2 hours"),
            (47 * 3600, "47 hours"),
            (48 * 3600, "2 days"),
            (14 * 86400, "2 weeks"),
            (60 * 86400, "2 months"),
            (731 * 86400, "2 years"),
        ] {
            assert_eq!(human_duration(Duration::from_secs(seconds)), expect, "{seconds}");
        }
    }

    #[test]
    fn formats_sizes() {
        for (bytes, expect) in [
            (0, "0B"),
            (999, "999B"),
            (1000, "1kB"),
            (4_262_000, "4.26MB"),
            (13_256_000, "13.3MB"),
            (187_400_000, "187MB"),
            (1_130_000_000, "1.13GB"),
            (u64::MAX, "18.4EB"),
        ] {
            assert_eq!(human_size(bytes), expect, "{bytes}");
        }
        for (bytes, expect) in [
            (0, "0B"),
            (1023, "1023B"),
            (1_597_440, "1.523MiB"),
            (64 << 20, "64MiB"),
            (2_055_000_000, "1.914GiB"),
        ] {
            assert_eq!(memory_size(bytes), expect, "{bytes}");
        }
    }

    #[test]
    fn parses_durations_and_times() {
        for (text, expect) in [
            ("10s", Some(10_000)),
            ("1m30s", Some(90_000)),
            ("1.5s", Some(1500)),
            ("500ms", Some(500)),
            ("0", Some(0)),
            ("10", None),
            ("", None),
            ("s", None),
            ("1d", Some(86_400_000)),
            ("99999999999h", None),
        ] {
            assert_eq!(
                parse_duration(text).ok(),
                expect.map(Duration::from_millis),
                "{text}"
            );
        }
        let now = WallTime(100_000_000_000);
        for (text, expect) in [
            ("10s", Some(90_000_000_000)),
            ("1.5", Some(1_500_000_000)),
            ("1970-01-01T00:01:00Z", Some(60_000_000_000)),
            ("1970-01-02", Some(86_400_000_000_000)),
            ("yesterday", None),
        ] {
            assert_eq!(parse_time(text, now).ok().map(|time| time.0), expect, "{text}");
        }
    }

    #[test]
    fn formats_times() {
        let time = WallTime(1_700_000_000_123_000_000);
        assert_eq!(rfc3339(time), "2023-11-14T22:13:20.123Z");
        assert_eq!(docker_time(time), "2023-11-14 22:13:20 +0000 UTC");
        assert_eq!(ago(time, WallTime(time.0 + 120_000_000_000)), "2 minutes ago");
        assert_eq!(ago(WallTime(time.0 + 1), time), "Less than a second ago");
    }
}
