//! Consumes the fields of a JSON object one by one, so that none is dropped silently.
//!
//! Any remaining field with a non-zero value is rejected by its path. Go encodes absent values as null, 0,
//! `""`, `[]` or `{}`, so these count as unset. Go also matches field names case-insensitively, and some
//! clients rely on that.

use crate::error::ApiError;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

#[derive(Clone, Debug)]
pub(crate) struct Fields {
    /// JSON path of the object, for errors. Empty for the request body.
    path: String,
    remaining: Map<String, Value>,
}

impl Fields {
    pub(crate) fn new(path: impl Into<String>, value: Value) -> Result<Self, ApiError> {
        let path = path.into();
        match value {
            Value::Object(remaining) => Ok(Self { path, remaining }),
            Value::Null => Ok(Self {
                path,
                remaining: Map::new(),
            }),
            other => {
                let location = if path.is_empty() { "the body" } else { &path };
                Err(ApiError::bad_request(format!(
                    "{location}: expected a JSON object, found {other}"
                )))
            }
        }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        match self.path.as_str() {
            "" => name.to_owned(),
            path => format!("{path}.{name}"),
        }
    }

    /// Takes a field, or returns the type's default if it is absent or null.
    pub(crate) fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, ApiError> {
        Ok(self.take_optional(name)?.unwrap_or_default())
    }

    /// Takes a field, or returns `None` if it is absent or null.
    pub(crate) fn take_optional<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, ApiError> {
        match self.remove(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => {
                let read = serde_json::from_value(value);
                read.map(Some)
                    .map_err(|error| ApiError::bad_request(format!("{}: {error}", self.path(name))))
            }
        }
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

    /// Returns whether the field is present and not null.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !value.is_null())
    }

    /// Returns whether the field has a non-zero value.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_non_zero)
    }

    pub(crate) fn object(&mut self, name: &str) -> Result<Self, ApiError> {
        let value = self.remove(name).unwrap_or_default();
        Self::new(self.path(name), value)
    }

    pub(crate) fn objects(&mut self, name: &str) -> Result<Vec<Self>, ApiError> {
        let path = self.path(name);
        let values: Vec<Value> = self.take(name)?;
        let object = |(index, value)| Self::new(format!("{path}[{index}]"), value);
        values.into_iter().enumerate().map(object).collect()
    }

    /// Discards fields that need no action or have no meaning for Shoal.
    pub(crate) fn ignore(&mut self, names: &[&str]) {
        for name in names {
            self.remove(name);
        }
    }

    /// Takes a field that must be empty or one of `values`.
    pub(crate) fn expect(&mut self, name: &str, values: &[&str]) -> Result<(), ApiError> {
        let found: String = self.take(name)?;
        if found.is_empty() || values.contains(&found.as_str()) {
            return Ok(());
        }
        Err(ApiError::unsupported(format!("{} {found:?}", self.path(name))))
    }

    /// Rejects any remaining field with a non-zero value.
    pub(crate) fn finish(mut self) -> Result<(), ApiError> {
        // Portainer's forms leak these internal fields into requests.
        self.ignore(&["$$hashKey", "registryId"]);
        match self.remaining.iter().find(|(_, value)| is_non_zero(value)) {
            None => Ok(()),
            Some((name, _)) => Err(ApiError::unsupported(self.path(name))),
        }
    }
}

/// Returns whether a value differs from the zero values that Go writes for absent fields.
pub(crate) fn is_non_zero(value: &Value) -> bool {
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
        assert_eq!(error.message, "Inner.Other is not supported by Shoal");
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
        assert!(error.message.starts_with("Spec.Replicas: "), "{error:?}");
        assert!(Fields::new("Spec", json!([1])).is_err());
    }
}
