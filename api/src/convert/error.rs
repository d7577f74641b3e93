//! Carries `ErrorDetails` in the details of a gRPC status.
//!
//! Servers build a status with `status`. Clients extract the details with `error_details`, which works for
//! any status.

use super::Malformed;
use crate::v1;
use prost::Message;
use shoal_core::{
    request::rejection::{FieldError, Rejection, RejectionCode, RejectionSubject},
    store::format::sentences,
};
use tonic::{Code, Status};

/// The hint for errors that the client can simply retry.
pub const HINT_RETRY: &str = "try again";

/// Maximum number of field errors listed; the rest are counted. A status must fit in a header of 8 KiB.
const MAX_FAULTS: usize = 16;

/// Maximum number of characters in a message or hint, so that the status fits in a header of 8 KiB.
const MAX_TEXT_CHARS: usize = 2048;

/// Maximum length of the name of a subject. No object has a longer one.
const MAX_SUBJECT_BYTES: usize = 255;

pub use v1::ErrorDetails as Details;

impl From<RejectionCode> for v1::ErrorCode {
    fn from(code: RejectionCode) -> Self {
        match code {
            RejectionCode::Invalid => Self::Invalid,
            RejectionCode::NotFound => Self::NotFound,
            RejectionCode::Conflict => Self::Conflict,
            RejectionCode::Stale => Self::Stale,
            RejectionCode::Unsupported => Self::Unsupported,
            RejectionCode::TooLarge => Self::TooLarge,
            RejectionCode::InUse | RejectionCode::Unconfirmed => Self::InUse,
            RejectionCode::Exhausted => Self::Exhausted,
            RejectionCode::Forbidden => Self::Forbidden,
        }
    }
}

fn grpc_code(code: v1::ErrorCode) -> Code {
    use v1::ErrorCode as E;
    match code {
        E::Invalid | E::TooLarge | E::Image => Code::InvalidArgument,
        E::NotFound => Code::NotFound,
        E::Conflict => Code::AlreadyExists,
        E::Stale => Code::Aborted,
        E::InUse | E::Exhausted => Code::FailedPrecondition,
        E::Unsupported => Code::Unimplemented,
        E::NotLeader | E::OutcomeUnknown | E::Unavailable | E::Disk => Code::Unavailable,
        E::Unauthenticated => Code::Unauthenticated,
        E::Forbidden => Code::PermissionDenied,
        E::Busy => Code::ResourceExhausted,
        E::Internal | E::Unspecified => Code::Internal,
    }
}

impl v1::ErrorDetails {
    /// Creates details with a code and a message. The `with_` methods set the other fields.
    pub fn new(code: v1::ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            message: message.into(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }

    #[must_use]
    pub fn with_field(mut self, field: impl Into<String>) -> Self {
        self.field = field.into();
        self
    }

    /// Returns the name of the object of this kind that the error is about.
    pub fn subject(&self, kind: &str) -> Option<&str> {
        let found = self.subjects.iter().find(|subject| subject.kind == kind)?;
        Some(&found.name)
    }
}

pub fn refusal_details(refusal: Rejection) -> Details {
    let fault = |fault: FieldError| v1::FieldFault {
        field: fault.field,
        message: fault.message,
    };
    let code: v1::ErrorCode = refusal.code.into();
    v1::ErrorDetails {
        code: code.into(),
        field: refusal.field.unwrap_or_default(),
        message: refusal.message,
        hint: refusal.hint.unwrap_or_default(),
        request_id: String::new(),
        findings: Vec::new(),
        faults: refusal.field_errors.into_iter().map(fault).collect(),
        subjects: refusal.subjects.into_iter().map(subject_to_wire).collect(),
    }
}

fn subject_to_wire(subject: RejectionSubject) -> v1::ErrorSubject {
    v1::ErrorSubject {
        kind: subject.kind,
        name: subject.name,
    }
}

pub fn malformed_details(malformed: Malformed) -> Details {
    Details::new(v1::ErrorCode::Invalid, malformed.reason).with_field(malformed.field)
}

impl From<Malformed> for Status {
    fn from(malformed: Malformed) -> Self {
        status(malformed_details(malformed))
    }
}

/// Returns a status that carries `details`. Its own message includes the field and the error message.
pub fn status(mut details: Details) -> Status {
    let hidden = details.faults.len().saturating_sub(MAX_FAULTS);
    details.faults.truncate(MAX_FAULTS);
    if hidden > 0 {
        details.message.push_str(&format!(" (and {hidden} more errors)"));
    }
    truncate_text(&mut details.message);
    truncate_text(&mut details.hint);
    details
        .subjects
        .retain(|subject| subject.name.len() <= MAX_SUBJECT_BYTES);
    let text = if details.field.is_empty() {
        details.message.clone()
    } else {
        format!("{}: {}", details.field, details.message)
    };
    Status::with_details(grpc_code(details.code()), text, details.encode_to_vec().into())
}

fn truncate_text(text: &mut String) {
    if let Some((end, _)) = text.char_indices().nth(MAX_TEXT_CHARS) {
        text.truncate(end);
        text.push('…');
    }
}

/// Returns the details of a status. If the server sent none, derives them from its code and message.
pub fn error_details(status: &Status) -> Details {
    if let Some(mut details) = Some(status.details())
        .filter(|bytes| !bytes.is_empty())
        .and_then(|bytes| Details::decode(bytes).ok())
    {
        if details.subjects.is_empty() {
            details.subjects.extend(
                sentences::rejection_subjects(&details.message)
                    .into_iter()
                    .map(subject_to_wire),
            );
        }
        return details;
    }
    use v1::ErrorCode as E;
    let code = match status.code() {
        Code::InvalidArgument | Code::OutOfRange => E::Invalid,
        Code::NotFound => E::NotFound,
        Code::AlreadyExists => E::Conflict,
        Code::Aborted => E::Stale,
        Code::FailedPrecondition => E::InUse,
        Code::Unimplemented => E::Unsupported,
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => E::Unavailable,
        Code::Unauthenticated => E::Unauthenticated,
        Code::PermissionDenied => E::Forbidden,
        Code::ResourceExhausted => E::Busy,
        Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => E::Internal,
    };
    Details::new(code, status.message())
}
