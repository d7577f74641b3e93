//! Swarm's conventions for services, tasks, nodes, secrets and configs: errors, versions and label filters.
//!
//! Clients match Swarm's status codes and phrases, so an error starts with the phrase. Shoal's own message
//! follows where it adds something.

use crate::{error::ApiError, request::Request};
use http::StatusCode;
use shoal_api::{convert::error_details, v1::ErrorCode};
use shoal_core::{model::Labels, request::rejection::RejectionSubject};

/// Returns the `version` parameter, which every update requires. `kind` names the object.
pub(crate) fn version(request: &Request, kind: &str) -> Result<u64, ApiError> {
    let text = request.text("version");
    let invalid = || ApiError::bad_request(format!("invalid {kind} version '{text}': expected a number"));
    text.parse().ok().ok_or_else(invalid)
}

/// Returns whether `labels` matches all selectors. Unlike for containers, `KEY=` matches any value.
pub(crate) fn has_labels(labels: &Labels, selectors: &[String]) -> bool {
    selectors.iter().all(|selector| {
        let (key, wanted) = selector.split_once('=').unwrap_or((selector, ""));
        labels
            .get(key)
            .is_some_and(|value| wanted.is_empty() || value == wanted)
    })
}

pub(crate) fn not_found(kind: &str, reference: &str) -> ApiError {
    ApiError::not_found(format!("{kind} {reference} not found"))
}

/// Converts the error of a request for the object `reference`, which is of this `kind`.
pub(crate) fn swarm_error(status: tonic::Status, kind: &str, reference: &str) -> ApiError {
    let details = error_details(&status);
    let field = details.field.as_str();
    let first = details.subjects.first().cloned().unwrap_or_default();
    let named = first.name.as_str();
    let (code, phrase) = match (details.code(), field) {
        (ErrorCode::NotFound, "") if named == reference => return not_found(kind, reference),
        (ErrorCode::NotFound, _) if field.starts_with("task.networks") => return not_found("network", named),
        (ErrorCode::NotFound, _) if field.starts_with("task.container.payloads") => (
            StatusCode::BAD_REQUEST,
            format!("{} not found: {named}", first.kind),
        ),
        (ErrorCode::Conflict, "name") if kind == "service" => {
            let phrase =
                format!("name conflicts with an existing object: service {reference} already exists");
            (StatusCode::CONFLICT, phrase)
        }
        (ErrorCode::Conflict, "name") => {
            // Clients compare this whole message.
            let phrase = format!("rpc error: code = AlreadyExists desc = {kind} {reference} already exists");
            return ApiError::conflict(phrase);
        }
        (ErrorCode::Conflict, _) if first.kind == RejectionSubject::PORT => {
            let service = details.subject("service").unwrap_or_default();
            let phrase = format!("port '{named}' is already in use by service '{service}'");
            (StatusCode::BAD_REQUEST, phrase)
        }
        (ErrorCode::Unsupported, "mode") => (
            StatusCode::NOT_IMPLEMENTED,
            "service mode change is not allowed".to_owned(),
        ),
        _ => return status.into(),
    };
    with_hint(code, &phrase, &details.hint)
}

/// Like [`swarm_error`], but reports an object that is in use as Swarm does: with status 400 and `phrase`.
pub(crate) fn in_use_error(status: tonic::Status, kind: &str, reference: &str, phrase: &str) -> ApiError {
    let details = error_details(&status);
    if details.code() == ErrorCode::InUse {
        with_hint(StatusCode::BAD_REQUEST, phrase, &details.hint)
    } else {
        swarm_error(status, kind, reference)
    }
}

fn with_hint(code: StatusCode, phrase: &str, hint: &str) -> ApiError {
    match hint {
        "" => ApiError::new(code, phrase),
        hint => ApiError::new(code, format!("{phrase} ({hint})")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_without_a_value_matches_any_value() {
        let labels = Labels::from([("a".to_owned(), "1".to_owned())]);
        for (selectors, expect) in [
            ("a", true),
            ("a=", true),
            ("a=1", true),
            ("a=2", false),
            ("a b", false),
        ] {
            let selectors: Vec<_> = selectors.split(' ').map(str::to_owned).collect();
            assert_eq!(has_labels(&labels, &selectors), expect, "{selectors:?}");
        }
    }
}
