//! Consumes the fields of a JSON object one by one, so that none is dropped silently.
//!
//! Any remaining field with a non-zero value is rejected by its path. Go encodes absent values as null, 0,
//! `""`, `[]` or `{}`, so these count as unset. Keys that Docker ignores have already been removed from a
//! request body by [`schema`](crate::schema).

use crate::value::non_default;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::{fmt, str::FromStr, time::Duration};

/// An error from reading a request body. The text starts with the JSON path of the field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("{0}")]
    Invalid(String),
    /// An option that Docker has and Shoal does not.
    #[error("{0} is not supported by Shoal")]
    Unsupported(String),
}

/// The fields of a JSON object that have not been read yet.
#[derive(Clone, Debug)]
pub struct Fields {
    /// JSON path of the object, for errors. Empty for the request body.
    path: String,
    remaining: Map<String, Value>,
}

impl Fields {
    pub fn new(path: impl Into<String>, value: Value) -> Result<Self, ReadError> {
        let path = path.into();
        match value {
            Value::Object(remaining) => Ok(Self { path, remaining }),
            Value::Null => Ok(Self {
                path,
                remaining: Map::new(),
            }),
            other => {
                let location = if path.is_empty() { "the body" } else { &path };
                Err(ReadError::Invalid(format!(
                    "{location}: expected a JSON object, found {other}"
                )))
            }
        }
    }

    /// Returns the JSON path of a field, for errors.
    pub fn path(&self, name: &str) -> String {
        match self.path.as_str() {
            "" => name.to_owned(),
            path => format!("{path}.{name}"),
        }
    }

    /// Takes a field, or returns the type's default if it is absent or null.
    pub fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, ReadError> {
        Ok(self.take_optional(name)?.unwrap_or_default())
    }

    /// Takes a field, or returns `None` if it is absent or null.
    pub fn take_optional<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, ReadError> {
        match self.remove(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => {
                let read = serde_json::from_value(value);
                read.map(Some).map_err(|error| self.invalid(name, error))
            }
        }
    }

    /// Takes a field, or returns `None` if it is absent or has its zero value, such as `0`, `""` or `[]`.
    pub fn take_non_zero<T>(&mut self, name: &str) -> Result<Option<T>, ReadError>
    where
        T: DeserializeOwned + Default + PartialEq,
    {
        Ok(non_default(self.take(name)?))
    }

    /// Takes a number of nanoseconds, or returns `None` if it is absent or null.
    pub fn take_duration(&mut self, name: &str) -> Result<Option<Duration>, ReadError> {
        Ok(self.take_optional(name)?.map(Duration::from_nanos))
    }

    /// Takes a string and parses it. Returns `None` if it is absent or empty. `expected` describes a valid
    /// value, for errors.
    pub fn take_parsed<T: FromStr>(&mut self, name: &str, expected: &str) -> Result<Option<T>, ReadError> {
        let Some(text) = self.take_non_zero::<String>(name)? else {
            return Ok(None);
        };
        let invalid = |_| self.invalid(name, format!("expected {expected}, found {text:?}"));
        text.parse().map(Some).map_err(invalid)
    }

    /// Takes a string and maps it to one of `choices`. Returns `None` if it is absent or empty.
    pub fn take_enum<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, ReadError> {
        let Some(found) = self.take_non_zero::<String>(name)? else {
            return Ok(None);
        };
        let choice = choices.iter().find(|(choice, _)| *choice == found);
        choice.map(|(_, value)| Some(*value)).ok_or_else(|| {
            let names: Vec<&str> = choices.iter().map(|(choice, _)| *choice).collect();
            self.invalid(name, format!("expected {}, found {found:?}", names.join(", ")))
        })
    }

    /// Takes an array of objects and reads each with `read`.
    pub fn take_list<T, C: FromIterator<T>>(
        &mut self,
        name: &str,
        read: impl FnMut(Self) -> Result<T, ReadError>,
    ) -> Result<C, ReadError> {
        self.objects(name)?.into_iter().map(read).collect()
    }

    /// Returns whether the field is present and not null.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !value.is_null())
    }

    /// Returns whether the field has a non-zero value.
    pub fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_non_zero)
    }

    /// Takes a nested object, which is empty if it is absent or null.
    pub fn object(&mut self, name: &str) -> Result<Self, ReadError> {
        let value = self.remove(name).unwrap_or_default();
        Self::new(self.path(name), value)
    }

    pub fn objects(&mut self, name: &str) -> Result<Vec<Self>, ReadError> {
        let path = self.path(name);
        let values: Vec<Value> = self.take(name)?;
        let object = |(index, value)| Self::new(format!("{path}[{index}]"), value);
        values.into_iter().enumerate().map(object).collect()
    }

    /// Discards fields that need no action or have no meaning for Shoal.
    pub fn ignore(&mut self, names: &[&str]) {
        for name in names {
            self.remove(name);
        }
    }

    /// Takes a field that must be empty or one of `values`.
    pub fn expect(&mut self, name: &str, values: &[&str]) -> Result<(), ReadError> {
        let found: String = self.take(name)?;
        if found.is_empty() || values.contains(&found.as_str()) {
            return Ok(());
        }
        Err(self.unsupported(name, &found))
    }

    /// Rejects any remaining field with a non-zero value.
    pub fn finish(self) -> Result<(), ReadError> {
        match self.remaining.iter().find(|(_, value)| is_non_zero(value)) {
            None => Ok(()),
            Some((name, _)) => Err(ReadError::Unsupported(self.path(name))),
        }
    }

    /// Returns the error for a field with a malformed value.
    pub(crate) fn invalid(&self, name: &str, reason: impl fmt::Display) -> ReadError {
        ReadError::Invalid(format!("{}: {reason}", self.path(name)))
    }

    /// Returns the error for a field with a value that only Docker supports.
    pub(crate) fn unsupported(&self, name: &str, found: impl fmt::Debug) -> ReadError {
        ReadError::Unsupported(format!("{} {found:?}", self.path(name)))
    }

    fn get(&self, name: &str) -> Option<&Value> {
        let other = || {
            self.remaining
                .iter()
                .find(|(key, _)| key.eq_ignore_ascii_case(name))
        };
        self.remaining
            .get(name)
            .or_else(|| other().map(|(_, value)| value))
    }

    fn remove(&mut self, name: &str) -> Option<Value> {
        self.remaining.remove(name).or_else(|| {
            let mut keys = self.remaining.keys();
            let other = keys.find(|key| key.eq_ignore_ascii_case(name))?.clone();
            self.remaining.remove(&other)
        })
    }
}

/// Returns whether a value differs from the zero values that Go writes for absent fields.
pub fn is_non_zero(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => values.iter().any(is_non_zero),
        Value::Object(fields) => fields.values().any(is_non_zero),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rejects_remaining_field_by_path() {
        let body = json!({"Name": "a", "Zero": 0, "Inner": {"Known": 1, "Other": ["x"]}});
        let mut fields = Fields::new("", body).unwrap();
        assert_eq!(fields.take::<String>("Name"), Ok("a".to_owned()));
        let mut inner = fields.object("Inner").unwrap();
        assert_eq!(inner.take::<u32>("Known"), Ok(1));
        assert_eq!(fields.finish(), Ok(()));
        let error = inner.finish().unwrap_err();
        assert_eq!(error.to_string(), "Inner.Other is not supported by Shoal");
    }

    #[test]
    fn names_are_case_insensitive() {
        let body = json!({"replicated": {"replicas": 2}, "Other": 1, "other": 2});
        let mut fields = Fields::new("Mode", body).unwrap();
        assert!(fields.has("Replicated"));
        assert_eq!(
            fields.object("Replicated").unwrap().take::<u64>("Replicas"),
            Ok(2)
        );
        assert_eq!(fields.take::<u64>("other"), Ok(2));
    }

    #[test]
    fn type_error_names_the_field() {
        let mut fields = Fields::new("Spec", json!({"Replicas": "two"})).unwrap();
        let error = fields.take::<u64>("Replicas").unwrap_err();
        assert!(error.to_string().starts_with("Spec.Replicas: "), "{error:?}");
        assert!(Fields::new("Spec", json!([1])).is_err());
    }
}
