//! Durations in `--format` templates. JSON has them in nanoseconds, but Docker prints them as `1m30s`.

/// The keys of an inspected object whose numbers are durations.
pub(super) const KEYS: [&str; 10] = [
    "Delay",
    "HeartbeatPeriod",
    "Interval",
    "Monitor",
    "NodeCertExpiry",
    "StartInterval",
    "StartPeriod",
    "StopGracePeriod",
    "Timeout",
    "Window",
];

const SECOND: u64 = 1_000_000_000;

/// Formats nanoseconds as Go formats a `time.Duration`.
pub(super) fn format(nanos: u64) -> String {
    let hours = nanos / (3600 * SECOND);
    let minutes = nanos / (60 * SECOND) % 60;
    let seconds = decimal(nanos % (60 * SECOND), 9);
    match nanos {
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 3)),
        1_000_000..SECOND => format!("{}ms", decimal(nanos, 6)),
        _ if hours > 0 => format!("{hours}h{minutes}m{seconds}s"),
        _ if minutes > 0 => format!("{minutes}m{seconds}s"),
        _ => format!("{seconds}s"),
    }
}

/// Formats `number` divided by 10 to the power of `places`, without trailing zeros.
fn decimal(number: u64, places: u32) -> String {
    let unit = 10_u64.pow(places);
    let width = places as usize;
    let text = format!("{}.{:0width$}", number / unit, number % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use shoal_core::model::syntax::parse_duration;
    use std::time::Duration;

    #[test]
    fn formats_as_go_does() {
        for (nanos, expect) in [
            (0, "0s"),
            (999, "999ns"),
            (1_500, "1.5µs"),
            (100_000_000, "100ms"),
            (10 * SECOND, "10s"),
            (90 * SECOND + 5_000_000, "1m30.005s"),
            (2160 * 3600 * SECOND, "2160h0m0s"),
        ] {
            assert_eq!(format(nanos), expect);
        }
    }

    proptest! {
        #[test]
        fn the_text_parses_to_the_same_duration(millis in 0..1_u64 << 40) {
            prop_assert_eq!(parse_duration(&format(millis * 1_000_000)), Some(Duration::from_millis(millis)));
        }
    }
}
