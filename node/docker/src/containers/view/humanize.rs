//! Formats durations for people, with the thresholds and rounding of `docker ps`.

/// Formats a duration, such as `About a minute` or `3 hours`.
pub(super) fn duration(nanoseconds: i64) -> String {
    let seconds = nanoseconds.max(0) / 1_000_000_000;
    let minutes = seconds / 60;
    let hours = (seconds + 1800) / 3600;
    match (seconds, minutes, hours) {
        (0, _, _) => "Less than a second".to_owned(),
        (1, _, _) => "1 second".to_owned(),
        (_, 0, _) => format!("{seconds} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, 2..60, _) => format!("{minutes} minutes"),
        (_, _, 0 | 1) => "About an hour".to_owned(),
        (_, _, 2..48) => format!("{hours} hours"),
        (_, _, 48..336) => format!("{} days", hours / 24),
        (_, _, 336..1440) => format!("{} weeks", hours / 24 / 7),
        (_, _, 1440..17520) => format!("{} months", hours / 24 / 30),
        _ => format!("{} years", hours / 24 / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_docker() {
        const HOUR: i64 = 3600;
        for (seconds, expect) in [
            (-5, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (61, "About a minute"),
            (3599, "59 minutes"),
            (HOUR, "About an hour"),
            (47 * HOUR, "47 hours"),
            (50 * HOUR, "2 days"),
            (24 * 15 * HOUR, "2 weeks"),
            (24 * 90 * HOUR, "3 months"),
            (24 * 800 * HOUR, "2 years"),
        ] {
            assert_eq!(duration(seconds * 1_000_000_000), expect, "{seconds}");
        }
    }
}
