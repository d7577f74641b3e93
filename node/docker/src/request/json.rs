//! Decodes a JSON request body, with Docker's error messages.

use crate::error::ApiError;
use serde_json::{Map, Value};

/// Parses a body. An empty one yields an empty object.
pub(super) fn parse(content_type: &str, bytes: &[u8]) -> Result<Value, ApiError> {
    if bytes.trim_ascii().is_empty() {
        return Ok(Value::Object(Map::new()));
    }
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    // `curl -d` sends the form type unless it is given another.
    let accepted = ["", "application/json", "application/x-www-form-urlencoded"];
    if !accepted
        .iter()
        .any(|accepted| accepted.eq_ignore_ascii_case(media_type))
    {
        return Err(ApiError::bad_request(format!(
            "unsupported Content-Type header ({content_type}): must be 'application/json'"
        )));
    }
    let mut values = serde_json::Deserializer::from_slice(bytes).into_iter::<Value>();
    let value = values.next().transpose();
    let value =
        value.map_err(|error| ApiError::bad_request(format!("invalid JSON: {}", describe(&error, bytes))))?;
    match values.next() {
        None => Ok(value.unwrap_or_default()),
        Some(_) => Err(ApiError::bad_request("unexpected content after JSON")),
    }
}

/// Describes a syntax error as Go does.
fn describe(error: &serde_json::Error, bytes: &[u8]) -> String {
    let line = bytes
        .split(|byte| *byte == b'\n')
        .nth(error.line().saturating_sub(1));
    let found = line.and_then(|line| line.get(error.column().checked_sub(1)?));
    let text = error.to_string();
    let expected = match text.split(" at line").next() {
        Some("key must be a string") => "object key string",
        Some("expected value") => "value",
        _ => return text,
    };
    found.map_or(text, |found| {
        format!(
            "invalid character {:?} looking for beginning of {expected}",
            char::from(*found)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reports_malformed_bodies_as_docker_does() {
        let error = |content_type, body: &str| parse(content_type, body.as_bytes()).unwrap_err().message;
        assert_eq!(
            error("", "{\n oops"),
            "invalid JSON: invalid character 'o' looking for beginning of object key string"
        );
        assert_eq!(error("", "{} more"), "unexpected content after JSON");
        assert!(error("text/plain", "{}").starts_with("unsupported Content-Type header (text/plain)"));
        assert_eq!(parse("text/plain", b""), Ok(json!({})));
        assert_eq!(parse("application/json; charset=utf-8", b"[1]\n"), Ok(json!([1])));
    }
}
