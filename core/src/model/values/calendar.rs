//! Evaluates cron schedules for jobs and backups, with a built-in time zone database.
//!
//! A fixed time that a clock change skips fires right after the gap, and one that it repeats fires once. An
//! expression with `*` or a step in its time fields follows real time instead.

use crate::model::{CronSchedule, WallTime};
use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Year},
};
use jiff::{
    Timestamp, ZonedDateTime,
    tz::{TimeZone, TimeZoneDatabase},
};

/// Maximum length of an expression. It fits a list of all minutes.
const MAX_EXPRESSION_BYTES: usize = 256;

/// The name, the valid values, and the number of values of a field.
type FieldRange = (&'static str, &'static str, u32);

const FIELDS: [FieldRange; 6] = [
    ("second", "0-59", 60),
    ("minute", "0-59", 60),
    ("hour", "0-23", 24),
    ("day", "1-31", 31),
    ("month", "1-12 or JAN-DEC", 12),
    ("weekday", "0-7 or SUN-SAT", 7),
];

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// A parsed [`CronSchedule`].
#[derive(Clone, Debug)]
pub struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CalendarError {
    #[error(
        "expected [SECOND] MINUTE HOUR DAY MONTH WEEKDAY, such as \"30 2 * * *\", found {text:?}: {reason}"
    )]
    Expression { text: String, reason: String },
    #[error("expected a time zone such as Europe/Berlin, found {0:?}")]
    Zone(String),
    #[error("{0:?} never fires: no date matches it")]
    NeverFires(String),
}

impl CronSchedule {
    pub fn calendar(&self) -> Result<Calendar, CalendarError> {
        let text = self.expression.as_str();
        let invalid = |reason: &str| CalendarError::Expression {
            text: format!("{text:.64}"),
            reason: reason.to_owned(),
        };
        if text.len() > MAX_EXPRESSION_BYTES || !text.is_ascii() || text.contains(['\n', '\r']) {
            return Err(invalid("it must be one line of at most 256 ASCII characters"));
        }
        if text.starts_with("@every") {
            return Err(invalid("write an interval as a step, such as \"*/10 * * * *\""));
        }
        if text.contains("TZ=") {
            return Err(invalid("the time zone is a separate setting"));
        }
        let cron = parser()
            .parse(text)
            .map_err(|error| invalid(&field_error(text).unwrap_or_else(|| error.to_string())))?;
        if fields(text).any(|(_, field, (_, _, count))| has_step_above(field, count)) {
            return Err(invalid("a step cannot exceed the range of its field"));
        }
        let zone = match &self.timezone {
            None => TimeZone::UTC,
            Some(name) => TimeZoneDatabase::bundled()
                .get(name)
                .ok()
                .filter(|zone| !zone.is_unknown())
                .ok_or_else(|| CalendarError::Zone(format!("{name:.64}")))?,
        };
        Ok(Calendar { cron, zone })
    }

    /// Checks that the schedule parses and fires. An expression has no year, so the start of the search is arbitrary.
    pub fn check(&self) -> Result<(), CalendarError> {
        let first = self.calendar()?.next_after(WallTime(0));
        first
            .map(drop)
            .ok_or_else(|| CalendarError::NeverFires(self.expression.clone()))
    }

    /// Returns the first scheduled time after `time`.
    pub fn next_after(&self, time: WallTime) -> Option<WallTime> {
        self.calendar().ok()?.next_after(time)
    }
}

impl Calendar {
    /// Returns the first scheduled time after `time`.
    pub fn next_after(&self, time: WallTime) -> Option<WallTime> {
        to_wall(&self.cron.find_next_occurrence(&self.local(time)?, false).ok()?)
    }

    /// Returns the last scheduled time up to and including `time`.
    pub fn last_until(&self, time: WallTime) -> Option<WallTime> {
        to_wall(
            &self
                .cron
                .find_previous_occurrence(&self.local(time)?, true)
                .ok()?,
        )
    }

    /// Formats a time in the schedule's zone, such as `2027-03-28 03:00:00 CEST`.
    pub fn format(&self, time: WallTime) -> String {
        self.local(time)
            .map(|local| local.strftime("%F %T %Z").to_string())
            .unwrap_or_default()
    }

    fn local(&self, time: WallTime) -> Option<ZonedDateTime> {
        Some(whole_seconds(time)?.to_zoned_datetime(self.zone.clone()))
    }
}

/// Formats a time as in RFC 3339, in UTC.
pub fn format_utc(time: WallTime) -> String {
    whole_seconds(time)
        .map(|time| time.to_string())
        .unwrap_or_default()
}

fn parser() -> CronParser {
    CronParser::builder()
        .year(Year::Disallowed)
        .sloppy_ranges(true)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build()
}

/// Returns the expression's fields, each with its index in `FIELDS` and its range.
fn fields(text: &str) -> impl Iterator<Item = (usize, &str, FieldRange)> {
    text.split_whitespace()
        .rev()
        .zip((0..FIELDS.len()).rev())
        .map(|(field, index)| (index, field, FIELDS[index]))
}

/// Names the invalid field, which the library's errors do not.
fn field_error(text: &str) -> Option<String> {
    if !matches!(text.split_whitespace().count(), 5 | 6) {
        return Some("it must have five or six fields".to_owned());
    }
    fields(text).find_map(|(index, field, (name, values, _))| {
        let mut alone = ["*"; 6];
        alone[index] = field;
        parser()
            .parse(&alone.join(" "))
            .is_err()
            .then(|| format!("{field:?} is not valid for the {name} ({values})"))
    })
}

/// Detects a field such as `*/90`, which fires every hour and not every 90 minutes.
fn has_step_above(field: &str, count: u32) -> bool {
    field
        .split(',')
        .filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok())
        .any(|step| step > count)
}

fn whole_seconds(time: WallTime) -> Option<Timestamp> {
    Timestamp::from_second(time.0.div_euclid(NANOS_PER_SECOND)).ok()
}

fn to_wall(time: &ZonedDateTime) -> Option<WallTime> {
    time.timestamp()
        .as_second()
        .checked_mul(NANOS_PER_SECOND)
        .map(WallTime)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn schedule(expression: &str, zone: &str) -> CronSchedule {
        CronSchedule {
            expression: expression.to_owned(),
            timezone: Some(zone.to_owned()),
        }
    }

    #[test]
    fn fixed_times_fire_once_a_day_across_both_clock_changes() {
        let year = WallTime(1_798_761_600 * NANOS_PER_SECOND)..WallTime(1_830_297_600 * NANOS_PER_SECOND);
        for zone in [
            "Europe/Berlin",
            "America/New_York",
            "Australia/Lord_Howe",
            "America/Santiago",
            "Africa/Cairo",
        ] {
            for (expression, daily) in [
                ("30 2 * * *", 1),
                ("15 2,14 * * *", 2),
                ("45 1 * * *", 1),
                ("@daily", 1),
                ("30 23 * * *", 1),
                ("*/30 * * * *", 48),
            ] {
                let calendar = schedule(expression, zone).calendar().unwrap();
                let mut time = calendar.next_after(year.start).unwrap();
                let mut count = 0;
                while time <= year.end {
                    let next = calendar.next_after(time).unwrap();
                    assert_eq!(
                        calendar.last_until(WallTime(next.0 - 1)),
                        Some(time),
                        "{expression} {zone}"
                    );
                    (time, count) = (next, count + 1);
                }
                assert_eq!(count, 365 * daily, "{expression} {zone}");
            }
        }
    }

    #[test]
    fn invalid_schedules_are_explained() {
        for (expression, zone, part) in [
            ("0 0 30 2 *", "UTC", "never fires"),
            ("@every 5m", "UTC", "as a step"),
            ("CRON_TZ=UTC 0 0 * * *", "UTC", "separate setting"),
            ("61 * * * *", "UTC", "the minute (0-59)"),
            ("*/90 * * * *", "UTC", "a step cannot"),
            ("0 0 0 1 1 * 2020", "UTC", "MINUTE"),
            ("", "UTC", "MINUTE"),
            ("* * * * *", "Europe/Atlantis", "time zone"),
            ("* * * * *", "Etc/Unknown", "time zone"),
        ] {
            let error = schedule(expression, zone).check().unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
        assert_eq!(schedule("0/10 0 29 2 *", "UTC").check(), Ok(()));
    }

    proptest! {
        #[test]
        fn the_next_time_is_strictly_later(expression in r"((\*|\*|[0-9]|[0-9*][-,/#][0-9LW]) ){5,6}", time in 0..i64::MAX) {
            let next = schedule(&expression, "Europe/Berlin").next_after(WallTime(time));
            prop_assert!(next.is_none_or(|next| next.0 > time));
        }
    }
}
