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
        ("index", [value, path @ ..]) => from_json(index(&to_json(value), path).cloned().unwrap_or_default()),
        ("slice", [Value::Object(Data::Nested(Json::Array(items))), bounds @ ..]) => {
            from_json(slice(items, bounds).into())
        }
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            Value::Bool(others.iter().any(|other| other.to_bytes() == first.to_bytes()))
        }
        ("ne", [left, right]) => Value::Bool(left.to_bytes() != right.to_bytes()),
        ("lt" | "le" | "gt" | "ge", values) => call_builtin(function, &with_floats(values))?,
        ("printf", [Value::Text(format), values @ ..]) => {
            Value::Text(printf(format, &with_floats(values), VerbMismatch::Print)?.into())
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
        Json::Array(items) => items.len(),
        Json::Object(map) => map.len(),
        _ => value.to_bytes().len(),
    }
}

fn index<'a>(json: &'a Json, path: &[Value<'_>]) -> Option<&'a Json> {
    path.iter().try_fold(json, |json, key| match key {
        Value::Int(index) => json.get(usize::try_from(*index).ok()?),
        key => json.get(key.to_text()),
    })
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
