//! Docker's template functions, and Go's built-in ones for lists and maps.
//!
//! The functions are more lenient than Docker's: where they need text, they take any value in its printed form.
//! A field that is a string in Docker may be a number here, and templates work with both.

use super::value::{Data, Value, from_json, show, to_json};
use serde_json::Value as Json;
use shoal_template::{VerbMismatch, call_builtin, printf, slice};

/// Maximum number of spaces that `pad` adds on one side, far more than a terminal's width.
const MAX_PADDING: usize = 10_000;

pub(super) fn call<'v>(function: &str, arguments: &[Value<'v>]) -> Result<Value<'v>, String> {
    Ok(match (function, arguments) {
        ("json", [value]) => to_json(value).to_string().into(),
        ("upper", [value]) => value.to_text().to_uppercase().into(),
        ("lower", [value]) => value.to_text().to_lowercase().into(),
        ("title", [value]) => capitalize(&value.to_text()).into(),
        ("split", [value, separator]) => from_json(split(&value.to_text(), &separator.to_text())),
        // Treat a missing list as empty, as Docker does.
        ("join", [Value::Nil, _]) => "".into(),
        ("join", [Value::Object(Data::Nested(Json::Array(items))), separator]) => {
            let items: Vec<_> = items.iter().map(show).collect();
            items.join(&separator.to_text()).into()
        }
        ("pad", [value, Value::Int(before), Value::Int(after)]) => {
            pad(&value.to_text(), *before, *after)?.into()
        }
        ("truncate", [value, Value::Int(length)]) => {
            let length = usize::try_from(*length).unwrap_or(0);
            value.to_text().chars().take(length).collect::<String>().into()
        }
        ("len", [value]) => Value::from_usize(len(value)),
        ("index", [value, path @ ..]) => index(&to_json(value), path),
        ("slice", [Value::Object(Data::Nested(Json::Array(items))), bounds @ ..]) => {
            from_json(slice(items, bounds).into())
        }
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            Value::Bool(others.iter().any(|other| is_equal(first, other)))
        }
        ("ne", [left, right]) => Value::Bool(!is_equal(left, right)),
        ("lt" | "le" | "gt" | "ge", values) => call_builtin(function, &with_floats(&with_nanos(values)))?,
        ("printf", [Value::Text(format), values @ ..]) => {
            let has_integer_verb = format.windows(2).any(|verb| verb == b"%d");
            let values = with_floats(&if has_integer_verb {
                with_nanos(values)
            } else {
                values.to_vec()
            });
            Value::Text(printf(format, &values, VerbMismatch::Print)?.into())
        }
        _ => call_builtin(function, arguments)?,
    })
}

/// Calls a function while rendering a table header, where each field's value is its column title. The title
/// is returned unchanged if the function would shorten it, or fails because it expects the column's real
/// values.
pub(super) fn call_in_header<'v>(
    function: &str,
    arguments: &[Value<'v>],
    titles: &Json,
) -> Result<Value<'v>, String> {
    let is_title = |value: &&Value<'v>| {
        let mut titles = titles.as_object().into_iter().flat_map(|map| map.values());
        titles.any(|title| *title == *to_json(value))
    };
    match (function, arguments, arguments.iter().find(is_title)) {
        ("split", [title, _], _) => Ok(Value::Object(Data::SplitTitle(to_json(title).into_owned()))),
        ("index", [Value::Object(Data::SplitTitle(title)), ..], _) => Ok(from_json(title.clone())),
        ("truncate" | "slice", [title, ..], _) => Ok(title.clone()),
        (_, _, title) => call(function, arguments).or_else(|error| title.cloned().ok_or(error)),
    }
}

/// Returns a label's value, or an empty string. `labels` is a map, or `KEY=VALUE,...` in the rows of a list.
pub(super) fn label<'v>(labels: &Json, key: &str) -> Value<'v> {
    let found = match labels {
        Json::String(text) => {
            let mut pairs = text.split(',').filter_map(|pair| pair.split_once('='));
            pairs
                .find(|(name, _)| *name == key)
                .map(|(_, value)| value.into())
        }
        map => map.get(key).cloned(),
    };
    found.map_or("".into(), from_json)
}

/// Returns the column title of a label, as in Docker: the last part of its key, with spaces between words.
pub(super) fn label_title<'v>(key: &str) -> Value<'v> {
    key.rsplit('.')
        .next()
        .unwrap_or(key)
        .replace(['-', '_'], " ")
        .into()
}

fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    let first: String = chars.next().into_iter().flat_map(char::to_uppercase).collect();
    first + chars.as_str()
}

fn split(text: &str, separator: &str) -> Json {
    match separator {
        "" => text.chars().map(String::from).collect(),
        _ => text.split(separator).collect(),
    }
}

/// Surrounds text with spaces, unless it is empty.
fn pad(text: &str, before: i64, after: i64) -> Result<String, String> {
    let spaces = |count: i64| match usize::try_from(count) {
        Ok(count @ ..=MAX_PADDING) => Ok(" ".repeat(count)),
        _ => Err(format!("pad: expected 0 to {MAX_PADDING} spaces, found {count}")),
    };
    match text {
        "" => Ok(String::new()),
        _ => Ok(spaces(before)? + text + &spaces(after)?),
    }
}

fn len(value: &Value<'_>) -> usize {
    match &*to_json(value) {
        Json::Null => 0,
        Json::Array(items) => items.len(),
        Json::Object(map) => map.len(),
        _ => value.to_bytes().len(),
    }
}

/// Follows the keys and indexes in `path`. As in Go, a missing key of a map of strings is the empty string.
fn index<'v>(mut json: &Json, path: &[Value<'_>]) -> Value<'v> {
    for key in path {
        let found = match key {
            Value::Int(index) => usize::try_from(*index).ok().and_then(|index| json.get(index)),
            key => json.get(key.to_text()),
        };
        let holds_strings = || {
            json.is_null()
                || json
                    .as_object()
                    .is_some_and(|map| map.values().all(Json::is_string))
        };
        match found {
            Some(inner) => json = inner,
            None if matches!(key, Value::Text(_)) && holds_strings() => return "".into(),
            None => return Value::Nil,
        }
    }
    from_json(json.clone())
}

/// Compares values as printed. A duration also equals its number of nanoseconds.
fn is_equal(left: &Value<'_>, right: &Value<'_>) -> bool {
    left.to_bytes() == right.to_bytes() || to_json(left) == to_json(right)
}

/// Converts durations to their number of nanoseconds.
fn with_nanos<'v>(values: &[Value<'v>]) -> Vec<Value<'v>> {
    let convert = |value: &Value<'v>| match value {
        Value::Object(Data::Duration(nanos)) => from_json(nanos.clone()),
        _ => value.clone(),
    };
    values.iter().map(convert).collect()
}

/// Converts JSON floating-point numbers to the template engine's floats, for comparisons and `printf`.
/// Elsewhere they stay JSON values, so that they print as in JSON.
fn with_floats<'v>(values: &[Value<'v>]) -> Vec<Value<'v>> {
    let convert = |value: &Value<'v>| match value {
        Value::Object(Data::Nested(json)) if json.is_f64() => json.as_f64().map_or(Value::Nil, Value::Float),
        _ => value.clone(),
    };
    values.iter().map(convert).collect()
}
