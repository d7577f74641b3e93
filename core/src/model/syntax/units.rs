//! Parses durations and decimal numbers in compose files, Dockerfiles and flags.
//!
//! Values that are stored are parsed exactly, without floating-point numbers.

use std::time::Duration;

/// Parses a Compose duration such as `1m30s`. The units are `ns`, `us`, `ms`, `s`, `m`, `h`, `d` and `w`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    sum_terms(text, parse_scaled)
}

/// Like [`parse_duration`], but rounds or saturates a number that is too precise or too large. For time
/// ranges in queries.
pub fn parse_duration_lossy(text: &str) -> Option<Duration> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the cast saturates"
    )]
    fn scale(number: &str, unit: u64) -> Option<u64> {
        Some((number.parse::<f64>().ok()? * unit as f64) as u64)
    }
    sum_terms(text, scale)
}

/// Parses a decimal number and multiplies it by `unit`, for example to convert `0.5` CPUs to nanocores.
pub fn parse_scaled(number: &str, unit: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.len() > 9 {
        return None;
    }
    let digits = |text: &str| -> Option<u64> {
        if text.is_empty() {
            return Some(0);
        }
        text.bytes()
            .all(|byte| byte.is_ascii_digit())
            .then(|| text.parse().ok())?
    };
    let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    let total = u128::from(digits(whole)?) * u128::from(unit)
        + u128::from(digits(fraction)?) * u128::from(unit) / scale;
    u64::try_from(total).ok()
}

/// Adds the terms of a duration. `scale` multiplies a term's number by its unit in nanoseconds.
fn sum_terms(text: &str, scale: fn(&str, u64) -> Option<u64>) -> Option<Duration> {
    let mut rest = text.trim();
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    if rest.is_empty() {
        return None;
    }
    let mut total = Duration::ZERO;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(digits);
        let end = tail
            .find(|c: char| c.is_ascii_digit() || c == '.')
            .unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(end);
        let nanos: u64 = match unit {
            "ns" => 1,
            "us" | "µs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "d" => 86_400_000_000_000,
            "w" => 604_800_000_000_000,
            _ => return None,
        };
        total = total.checked_add(scale(number, nanos).map(Duration::from_nanos)?)?;
        rest = tail;
    }
    Some(total)
}

/// Formats an approximate duration: `5 minutes`, `About an hour`.
pub fn human_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let minutes = seconds / 60;
    // Round to the nearest hour, as Docker does.
    let hours = (seconds + 1800) / 3600;
    match (seconds, minutes, hours) {
        (0, ..) => "Less than a second".to_owned(),
        (1, ..) => "1 second".to_owned(),
        (seconds, 0, _) => format!("{seconds} seconds"),
        (_, 1, _) => "About a minute".to_owned(),
        (_, minutes, _) if minutes < 60 => format!("{minutes} minutes"),
        (_, _, 1) => "About an hour".to_owned(),
        (_, _, hours) if hours < 48 => format!("{hours} hours"),
        (_, _, hours) if hours < 24 * 7 * 2 => format!("{} days", hours / 24),
        (_, _, hours) if hours < 24 * 30 * 2 => format!("{} weeks", hours / 24 / 7),
        (_, _, hours) if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        (_, _, hours) => format!("{} years", hours / 24 / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, expect) in [
            ("10s", Some(10_000)),
            ("1m30s", Some(90_000)),
            ("1h5m30s20ms", Some(3_930_020)),
            ("1.5s", Some(1_500)),
            ("0", Some(0)),
            ("1d", Some(86_400_000)),
            ("10", None),
            ("s", None),
            ("", None),
            ("-1s", None),
            ("99999999999999h", None),
            ("1x", None),
        ] {
            assert_eq!(parse_duration(text), expect.map(Duration::from_millis), "{text}");
        }
    }

    #[test]
    fn lossy_durations_round_and_saturate() {
        assert_eq!(
            parse_duration_lossy("1.0000000001s"),
            Some(Duration::from_secs(1))
        );
        assert_eq!(
            parse_duration_lossy("99999999999999h"),
            Some(Duration::from_nanos(u64::MAX))
        );
    }

    proptest::proptest! {
        #[test]
        fn printed_durations_parse_back(nanos: u64) {
            let duration = Duration::from_nanos(nanos);
            proptest::prop_assert_eq!(parse_duration(&format!("{duration:?}")), Some(duration));
        }

        #[test]
        fn lossy_parsing_accepts_all_exact_input(text in "([0-9.]{0,12}[mshµ ]{0,2}){0,3}") {
            proptest::prop_assert!(parse_duration_lossy(&text).is_some() || parse_duration(&text).is_none());
        }
    }

    #[test]
    fn decimal_numbers() {
        for (text, expect) in [
            ("0.5", Some(500_000_000)),
            ("2", Some(2_000_000_000)),
            (".25", Some(250_000_000)),
            ("", None),
            (".", None),
            ("1e3", None),
            ("-1", None),
        ] {
            assert_eq!(parse_scaled(text, 1_000_000_000), expect, "{text}");
        }
    }
}
