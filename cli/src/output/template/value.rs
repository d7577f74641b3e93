//! JSON as the values of a template.

use serde_json::Value as Json;
use std::{borrow::Cow, fmt};

pub(super) type Value<'v> = shoal_template::Value<'v, Data<'v>>;

/// A value that is not one of the engine's scalars.
#[derive(Clone, Debug)]
pub(super) enum Data<'v> {
    /// The object that the template is rendered for. Only its fields are checked for misspellings.
    Root(&'v Json),
    /// A list, a map, or a number that is not an `i64`.
    Nested(Json),
    /// The result of `split` in a table header. It holds the column title, and indexing it returns the whole
    /// title.
    SplitTitle(Json),
    /// A number of nanoseconds, which prints with a unit.
    Duration(Json),
}

impl Data<'_> {
    pub(super) fn json(&self) -> &Json {
        match self {
            Self::Root(json) => json,
            Self::Nested(json) | Self::SplitTitle(json) | Self::Duration(json) => json,
        }
    }
}

impl shoal_template::Object for Data<'_> {
    fn is_empty(&self) -> bool {
        match self.json() {
            Json::Array(items) => items.is_empty(),
            Json::Object(map) => map.is_empty(),
            other => other.as_f64() == Some(0.0),
        }
    }

    /// Returns 0, so that an object's size does not count against the rendering limits. They only have to
    /// stop runaway loops, and the fixed cost per step does that.
    fn size(&self) -> usize {
        0
    }
}

impl fmt::Display for Data<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.json().as_u64()) {
            (Self::Duration(_), Some(nanos)) => f.write_str(&super::duration::format(nanos)),
            _ => f.write_str(&show(self.json())),
        }
    }
}

pub(super) fn from_json<'v>(json: Json) -> Value<'v> {
    match json {
        Json::Null => Value::Nil,
        Json::Bool(value) => Value::Bool(value),
        Json::String(text) => text.into(),
        other => other
            .as_i64()
            .map_or_else(|| Value::Object(Data::Nested(other)), Value::Int),
    }
}

pub(super) fn to_json<'a>(value: &'a Value<'_>) -> Cow<'a, Json> {
    Cow::Owned(match value {
        Value::Nil => Json::Null,
        Value::Bool(value) => (*value).into(),
        Value::Int(number) => (*number).into(),
        Value::Float(number) => (*number).into(),
        Value::Text(_) => value.to_text().into(),
        Value::Object(data) => return Cow::Borrowed(data.json()),
    })
}

/// Formats JSON as Go's templates print it.
pub(crate) fn show(value: &Json) -> String {
    match value {
        Json::Null => "<no value>".to_owned(),
        Json::Bool(value) => value.to_string(),
        Json::Number(number) => number.to_string(),
        Json::String(text) => text.clone(),
        Json::Array(items) => {
            let items: Vec<_> = items.iter().map(show).collect();
            format!("[{}]", items.join(" "))
        }
        Json::Object(map) => {
            let pairs: Vec<_> = map
                .iter()
                .map(|(key, value)| format!("{key}:{}", show(value)))
                .collect();
            format!("map[{}]", pairs.join(" "))
        }
    }
}
