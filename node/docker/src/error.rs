//! API errors: an HTTP status and a `{"message"}` body, which Docker clients print.
//!
//! Errors from `shoald` get Docker's phrase if it has one, and otherwise keep their message and hint.

mod phrases;

use crate::response::{HttpResponse, json_with};
use http::StatusCode;
use serde_json::json;
use shoal_api::{
    convert::{Malformed, error_details},
    v1::ErrorCode,
};
use shoal_docker_json::ReadError;
use std::fmt::Display;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Display) -> Self {
        Self {
            status,
            message: message.to_string(),
        }
    }

    /// Returns a 400 error for a malformed or invalid request.
    pub(crate) fn bad_request(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn conflict(message: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    /// Returns Docker's error for a message of `shoald`, if Docker has its own wording for it.
    pub(crate) fn rephrased(message: &str) -> Option<Self> {
        phrases::translate(message).map(|(status, text)| Self::new(status, text))
    }

    /// Returns the error for a Docker option that Shoal does not support.
    pub(crate) fn unsupported(option: impl Display) -> Self {
        ReadError::Unsupported(option.to_string()).into()
    }

    pub(crate) fn to_response(&self) -> HttpResponse {
        json_with(self.status, &json!({ "message": self.message }))
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        Self::bad_request(error)
    }
}

impl From<tonic::Status> for ApiError {
    fn from(status: tonic::Status) -> Self {
        // A status with a source was created by the local gRPC client, not by `shoald`: the connection
        // failed.
        if std::error::Error::source(&status).is_some() {
            return Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "shoald is not responding: it is restarting or has stopped. Try again in a moment",
            );
        }
        let details = error_details(&status);
        let code = details.code();
        if code == ErrorCode::Stale {
            // Docker's exact message, which clients match.
            return Self::new(StatusCode::INTERNAL_SERVER_ERROR, "update out of sequence");
        }
        if let Some(error) = Self::rephrased(&details.message) {
            return error;
        }
        let mut message = match details.message.as_str() {
            "" => format!("shoald rejected the request ({:?})", status.code()),
            message => message.to_owned(),
        };
        if !details.field.is_empty() {
            message = format!("{}: {message}", details.field);
        }
        for fault in &details.faults {
            if fault.field != details.field || fault.message != details.message {
                message.push_str(&format!("; {}: {}", fault.field, fault.message));
            }
        }
        if !details.hint.is_empty() {
            message.push_str(&format!(" ({})", details.hint));
        }
        Self::new(http_status(code), message)
    }
}

fn http_status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::Invalid | ErrorCode::TooLarge => StatusCode::BAD_REQUEST,
        ErrorCode::NotFound | ErrorCode::Image => StatusCode::NOT_FOUND,
        ErrorCode::Conflict | ErrorCode::InUse | ErrorCode::Exhausted => StatusCode::CONFLICT,
        ErrorCode::Unsupported => StatusCode::NOT_IMPLEMENTED,
        ErrorCode::Unauthenticated => StatusCode::UNAUTHORIZED,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        ErrorCode::NotLeader | ErrorCode::Busy | ErrorCode::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        ErrorCode::Stale
        | ErrorCode::OutcomeUnknown
        | ErrorCode::Disk
        | ErrorCode::Internal
        | ErrorCode::Unspecified => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// `shoald` sent a message that does not convert to its model type.
impl From<Malformed> for ApiError {
    fn from(malformed: Malformed) -> Self {
        let message = format!("malformed response from shoald: {malformed}");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::convert::{Details, status};

    #[test]
    fn keeps_message_and_maps_status() {
        let details = |code, message: &str| Details::new(code, message);
        let named = details(ErrorCode::Invalid, "expected a name").with_field("name");
        for (details, expect) in [
            (
                details(ErrorCode::NotFound, "no such thing"),
                (404, "no such thing"),
            ),
            (
                named.with_hint("give one"),
                (400, "name: expected a name (give one)"),
            ),
            (
                details(ErrorCode::Stale, "changed"),
                (500, "update out of sequence"),
            ),
            (details(ErrorCode::Conflict, "taken"), (409, "taken")),
        ] {
            let error = ApiError::from(status(details));
            assert_eq!((error.status.as_u16(), error.message.as_str()), expect);
        }
    }
}
