//! The two variants of Docker's JSON, and the differences that apply to every kind of object.

use jiff::Timestamp;
use shoal_core::model::{Labels, STACK_LABEL, WallTime};

/// Go's zero time, which clients treat as "never".
pub const NEVER: &str = "0001-01-01T00:00:00Z";

/// Selects the variant of the JSON to write. Only `Engine` is ever read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// What Docker's clients expect from the Engine API. Settings that Docker lacks are left out.
    Engine,
    /// What `shoal inspect` prints: Docker's keys, plus keys for the settings that only Shoal has.
    Shoal,
}

impl Dialect {
    /// Formats a time as RFC 3339.
    pub fn time(self, time: WallTime) -> String {
        if self == Self::Engine && time.0 == 0 {
            return NEVER.to_owned();
        }
        // jiff's range includes every `i64` of nanoseconds.
        Timestamp::from_nanosecond(time.0.into()).map_or_else(|_| NEVER.to_owned(), |time| time.to_string())
    }

    /// Returns the labels to show for an object of `stack`. `Engine` adds Docker's stack label; `Shoal` does
    /// not, because it has a `Stack` key instead.
    pub(crate) fn labels(self, labels: &Labels, stack: &str) -> Labels {
        match self {
            Self::Engine => with_stack_label(labels.clone(), stack),
            Self::Shoal => labels.clone(),
        }
    }
}

/// Adds the label by which Docker marks a stack's members, unless it is already set or `stack` is empty.
pub fn with_stack_label(mut labels: Labels, stack: &str) -> Labels {
    if !stack.is_empty() {
        labels
            .entry(STACK_LABEL.to_owned())
            .or_insert_with(|| stack.to_owned());
    }
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_is_never_for_docker_clients() {
        assert_eq!(Dialect::Engine.time(WallTime(0)), NEVER);
        assert_eq!(Dialect::Shoal.time(WallTime(0)), "1970-01-01T00:00:00Z");
        assert_eq!(
            Dialect::Engine.time(WallTime(1_000_000_000)),
            "1970-01-01T00:00:01Z"
        );
    }

    #[test]
    fn members_of_a_stack_have_its_label() {
        let labels = |pairs: &[(&str, &str)]| -> Labels {
            pairs
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        let user_labels = labels(&[("a", "b")]);
        assert_eq!(with_stack_label(user_labels.clone(), ""), user_labels);
        assert_eq!(
            with_stack_label(user_labels, "st"),
            labels(&[("a", "b"), (STACK_LABEL, "st")])
        );
        // A label set by the user is kept.
        let other = labels(&[(STACK_LABEL, "other")]);
        assert_eq!(with_stack_label(other.clone(), "st"), other);
    }
}
