//! Which events a reader wants: `KEY=VALUE` pairs, the same key again being an alternative.
//!
//! Keys and values are checked when the filter is made, so that a misspelt one is refused and not "nothing happened".

use super::{Action, ClusterEvent, Reference, Subject};
use crate::model::Labels;

/// Pairs in one filter: more than anybody types.
const MOST_TERMS: usize = 100;

/// Lets everything through if it has no terms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventFilter {
    terms: Vec<Term>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Term {
    Type(Subject),
    Event(String),
    /// The object itself or one that it belongs to, by name, id, or the beginning of an id.
    Object(Subject, String),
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
    #[error("expected at most {MOST_TERMS} filters, found {found}")]
    TooMany { found: usize },
}

fn subjects() -> String {
    Subject::ALL.map(Subject::name).join(", ")
}

fn actions() -> String {
    let mut names: Vec<&str> = Action::ALL.map(Action::name).into();
    names.push(HEALTH_STATUS);
    names.join(", ")
}

/// Stands for both results of health checks, as in Docker.
const HEALTH_STATUS: &str = "health_status";

impl EventFilter {
    pub fn new(pairs: impl IntoIterator<Item = (String, String)>) -> Result<Self, FilterError> {
        let terms: Vec<Term> = pairs.into_iter().map(term).collect::<Result<_, _>>()?;
        if terms.len() > MOST_TERMS {
            return Err(FilterError::TooMany { found: terms.len() });
        }
        Ok(Self { terms })
    }

    /// Values of one key are alternatives; different keys must all match.
    pub fn passes(&self, event: &ClusterEvent) -> bool {
        self.terms.iter().all(|term| {
            let mut same = self.terms.iter().filter(|other| other.same_key(term));
            same.any(|other| other.matches(event))
        })
    }
}

fn term((key, value): (String, String)) -> Result<Term, FilterError> {
    if value.is_empty() {
        return Err(FilterError::Empty { key });
    }
    let subject = |name: &str| Subject::ALL.into_iter().find(|subject| subject.name() == name);
    match key.as_str() {
        "type" => subject(&value)
            .map(Term::Type)
            .ok_or(FilterError::Type { found: value }),
        "event" => {
            let known = value == HEALTH_STATUS || Action::ALL.iter().any(|action| action.name() == value);
            match known {
                true => Ok(Term::Event(value)),
                false => Err(FilterError::Event { found: value }),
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
            Self::Object(subject, wanted) => {
                let is_meant = |of: &Reference| {
                    of.subject == *subject && (of.name == *wanted || of.id.starts_with(wanted.as_str()))
                };
                is_meant(&event.object) || event.related.iter().any(is_meant)
            }
            Self::Label(wanted) => has_label(&event.labels, wanted),
        }
    }
}

/// `KEY_FILE` or `KEY=VALUE`.
fn has_label(labels: &Labels, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
        None => labels.contains_key(wanted),
    }
}
