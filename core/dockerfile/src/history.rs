//! Formats the entries of an image's history as BuildKit does, which prints lists and durations in Go's style.

use crate::{expand::Variables, settings::HealthCheck};
use std::{collections::BTreeSet, time::Duration};

/// The suffix of RUN, COPY and ADD entries.
pub(crate) const FILES_SUFFIX: &str = " # buildkit";

/// Formats a list as `["a" "b"]`.
pub(crate) fn quoted_list(words: &[String]) -> String {
    let words: Vec<String> = words.iter().map(|word| format!("{word:?}")).collect();
    format!("[{}]", words.join(" "))
}

/// Formats pairs as `a=b c=d`.
pub(crate) fn pairs(pairs: &[(String, String)]) -> String {
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    pairs.collect::<Vec<_>>().join(" ")
}

pub(crate) fn expose(ports: &BTreeSet<String>) -> String {
    let ports: Vec<String> = ports.iter().map(|port| format!("{port}:{{}}")).collect();
    format!("EXPOSE map[{}]", ports.join(" "))
}

/// Formats a RUN entry, which begins with the stage's ARGs: `RUN |1 name=value command`.
pub(crate) fn run(command: &[String], declared: &[String], variables: &Variables) -> String {
    let mut words = vec!["RUN".to_owned()];
    if !declared.is_empty() {
        words.push(format!("|{}", declared.len()));
    }
    for name in declared {
        words.push(format!(
            "{name}={}",
            variables.get(name).map_or("", String::as_str)
        ));
    }
    words.extend_from_slice(command);
    words.join(" ") + FILES_SUFFIX
}

pub(crate) fn health_check(check: &HealthCheck) -> String {
    let times = [
        check.interval,
        check.timeout,
        check.start_period,
        check.start_interval,
    ];
    let times = times.map(|time| format!("\"{}\"", duration(time.unwrap_or_default())));
    // Go quotes the number of retries as a character.
    let retries = match check.retries.unwrap_or(0) {
        small @ 7..=13 => format!("\\{}", char::from(b"abtnvfr"[small as usize - 7])),
        small @ 0..32 => format!("\\x{small:02x}"),
        other => char::from_u32(other)
            .unwrap_or(char::REPLACEMENT_CHARACTER)
            .to_string(),
    };
    format!(
        "HEALTHCHECK &{{{} {} '{retries}'}}",
        quoted_list(&check.test),
        times.join(" ")
    )
}

/// Formats a duration as `500ms`, `1.5s` or `1h0m0s`.
fn duration(time: Duration) -> String {
    let hours = time.as_secs() / 3600;
    let minutes = time.as_secs() / 60 % 60;
    let seconds = Duration::new(time.as_secs() % 60, time.subsec_nanos()).as_secs_f64();
    match (hours, minutes) {
        (0, 0) if !time.is_zero() && time.as_secs() == 0 => format!("{time:?}"),
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}
