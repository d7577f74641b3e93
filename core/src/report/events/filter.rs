//! Event filters: `KEY=VALUE` pairs, where repeating a key adds an alternative.
//!
//! Keys and values are validated up front, so a typo is an error instead of an empty result.

use super::{ClusterEvent, EventAction, EventSubject, ObjectRef};
use crate::model::Labels;

/// Maximum number of pairs in a filter; far above normal use.
const MAX_TERMS: usize = 100;

/// A filter over cluster events. An empty filter matches every event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    terms: Vec<Term>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Term {
    Type(EventSubject),
    Event(String),
    /// Matches the object or one related to it, by name, id or id prefix.
    Object(EventSubject, String),
    Label(String),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("expected one of event, label, type, {}, found {found:?}", subjects())]
    Key { found: String },
    #[error("type: expected one of {}, found {found:?}", subjects())]
    Type { found: String },
    #[error("event: expected one of {}, found {found:?}", actions())]
    Event { found: String },
    #[error("{key}: expected a value")]
    Empty { key: String },
    #[error("expected at most {MAX_TERMS} filters, found {found}")]
    TooMany { found: usize },
}

fn subjects() -> String {
    EventSubject::ALL.map(EventSubject::name).join(", ")
}

fn actions() -> String {
    let mut names: Vec<&str> = EventAction::ALL.map(EventAction::name).into();
    names.push(HEALTH_STATUS);
    names.join(", ")
}

/// Matches both health check results, as in Docker.
const HEALTH_STATUS: &str = "health_status";

impl EventFilter {
    pub fn new(pairs: impl IntoIterator<Item = (String, String)>) -> Result<Self, FilterError> {
        let terms: Vec<Term> = pairs.into_iter().map(parse_term).collect::<Result<_, _>>()?;
        if terms.len() > MAX_TERMS {
            return Err(FilterError::TooMany { found: terms.len() });
        }
        Ok(Self { terms })
    }

    /// Returns whether the event matches at least one value of every key.
    pub fn matches(&self, event: &ClusterEvent) -> bool {
        self.terms.iter().all(|term| {
            let mut same = self.terms.iter().filter(|other| other.same_key(term));
            same.any(|other| other.matches(event))
        })
    }
}

fn parse_term((key, value): (String, String)) -> Result<Term, FilterError> {
    if value.is_empty() {
        return Err(FilterError::Empty { key });
    }
    let subject = |name: &str| {
        EventSubject::ALL
            .into_iter()
            .find(|subject| subject.name() == name)
    };
    match key.as_str() {
        "type" => subject(&value)
            .map(Term::Type)
            .ok_or(FilterError::Type { found: value }),
        "event" => {
            let known =
                value == HEALTH_STATUS || EventAction::ALL.iter().any(|action| action.name() == value);
            if known {
                Ok(Term::Event(value))
            } else {
                Err(FilterError::Event { found: value })
            }
        }
        "label" => Ok(Term::Label(value)),
        _ => match subject(&key) {
            Some(subject) => Ok(Term::Object(subject, value)),
            None => Err(FilterError::Key { found: key }),
        },
    }
}

impl Term {
    fn same_key(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Object(one, _), Self::Object(other, _)) => one == other,
            (Self::Type(_), Self::Type(_))
            | (Self::Event(_), Self::Event(_))
            | (Self::Label(_), Self::Label(_)) => true,
            _ => false,
        }
    }

    fn matches(&self, event: &ClusterEvent) -> bool {
        match self {
            Self::Type(subject) => event.object.subject == *subject,
            Self::Event(name) => {
                let action = event.action.name();
                action == name || (name == HEALTH_STATUS && action.starts_with(HEALTH_STATUS))
            }
            Self::Object(subject, pattern) => {
                let is_match = |of: &ObjectRef| {
                    of.subject == *subject && (of.name == *pattern || of.id.starts_with(pattern.as_str()))
                };
                is_match(&event.object) || event.related.iter().any(is_match)
            }
            Self::Label(pattern) => has_label(&event.labels, pattern),
        }
    }
}

/// Matches `KEY` or `KEY=VALUE` against the labels.
fn has_label(labels: &Labels, pattern: &str) -> bool {
    match pattern.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
        None => labels.contains_key(pattern),
    }
}
