//! `Rejection`, the single error type of user requests.
//!
//! Created by `validate`, `resolve` and `request`, and passed to the user unchanged by the I/O layer. A
//! rejection states what was expected, what was found, and what to do next.

use std::fmt;

/// The reason why a request was rejected. A rejected request changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub code: RejectionCode,
    /// The path of the offending field (`ports[0].published`), if any.
    pub field: Option<String>,
    pub message: String,
    /// A suggested next step for the user.
    pub hint: Option<String>,
    /// Additional field errors in the same request.
    pub field_errors: Vec<FieldError>,
    /// The objects that the message names, if a program needs them.
    pub subjects: Box<[RejectionSubject]>,
}

/// An object that a rejection is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectionSubject {
    /// The kind of a stored object, such as `service`, or one of the constants.
    pub kind: String,
    pub name: String,
}

impl RejectionSubject {
    /// The kind of a published port, whose name is its number.
    pub const PORT: &str = "port";
    /// The kind of a machine that has the identity of a running node.
    pub const CLONE: &str = "clone";

    pub fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// A validation error in one field.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldError {
    /// True if the value is valid but not implemented, false if it is invalid.
    pub unsupported: bool,
    pub field: String,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RejectionCode {
    Invalid,
    NotFound,
    /// The name is taken.
    Conflict,
    /// The update is based on an outdated version.
    Stale,
    /// Valid, but not implemented.
    Unsupported,
    /// Larger than a stated limit.
    TooLarge,
    /// The object is in use; something else must be removed first.
    InUse,
    /// No address, subnet or port is available.
    Exhausted,
    /// The user's rights do not allow it.
    Forbidden,
    /// The request's gate does not admit one of its findings.
    Unconfirmed,
}

impl Rejection {
    pub fn new(code: RejectionCode, message: impl Into<String>) -> Self {
        Self {
            code,
            field: None,
            message: message.into(),
            hint: None,
            field_errors: Vec::new(),
            subjects: Box::default(),
        }
    }

    /// Creates the rejection of a reference to an object that does not exist.
    pub fn not_found(kind: &str, reference: &str) -> Self {
        Self::new(
            RejectionCode::NotFound,
            format!("there is no {kind} {reference:?}"),
        )
        .about(kind, reference)
    }

    #[must_use]
    pub fn about(mut self, kind: &str, name: &str) -> Self {
        self.subjects = self
            .subjects
            .into_iter()
            .chain([RejectionSubject::new(kind, name)])
            .collect();
        self
    }

    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> Self {
        self.field = Some(field.into());
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Builds a rejection from field errors, with the first as its main message. Returns `None` if there are
    /// none.
    pub fn from_field_errors(mut field_errors: Vec<FieldError>) -> Option<Self> {
        if field_errors.is_empty() {
            return None;
        }
        let first = field_errors.remove(0);
        let code = if first.unsupported {
            RejectionCode::Unsupported
        } else {
            RejectionCode::Invalid
        };
        let mut rejection = Self::new(code, first.message).with_field(first.field);
        rejection.field_errors = field_errors;
        Some(rejection)
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(field) = &self.field {
            write!(f, "{field}: ")?;
        }
        f.write_str(&self.message)?;
        for error in &self.field_errors {
            write!(f, "; {}: {}", error.field, error.message)?;
        }
        Ok(())
    }
}

impl std::error::Error for Rejection {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn displays_every_field_error() {
        let error = |field: &str, unsupported| FieldError {
            unsupported,
            field: field.to_owned(),
            message: "is wrong".to_owned(),
        };
        let rejection = Rejection::from_field_errors(vec![error("a", true), error("b[0].c", false)]).unwrap();
        assert_eq!(rejection.code, RejectionCode::Unsupported);
        assert_eq!(rejection.to_string(), "a: is wrong; b[0].c: is wrong");
        assert_eq!(Rejection::from_field_errors(Vec::new()), None);
    }
}
