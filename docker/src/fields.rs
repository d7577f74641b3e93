//! The fields of a JSON object, taken one by one, so that none is dropped silently.
//!
//! What is left at the end and says something is refused by its path. Go writes absent values as null, zero, `""`, `[]` and
//! `{}`: those say nothing. Go also reads names whatever their capitals are, and some clients count on it.

use crate::refusal::Refusal;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

#[derive(Clone, Debug)]
pub(crate) struct Fields {
    /// Where the object stands, for errors; empty for the whole body.
    path: String,
    left: Map<String, Value>,
}

impl Fields {
    pub(crate) fn of(path: impl Into<String>, value: Value) -> Result<Self, Refusal> {
        let path = path.into();
        match value {
            Value::Object(left) => Ok(Self { path, left }),
            Value::Null => Ok(Self {
                path,
                left: Map::new(),
            }),
            other => {
                let place = if path.is_empty() { "the body" } else { &path };
                Err(Refusal::bad(format!(
                    "{place}: expected a JSON object, found {other}"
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

    /// A field's value; its type's default if it says nothing.
    pub(crate) fn take<T: DeserializeOwned + Default>(&mut self, name: &str) -> Result<T, Refusal> {
        Ok(self.take_optional(name)?.unwrap_or_default())
    }

    /// The same where absent is a value of its own.
    pub(crate) fn take_optional<T: DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, Refusal> {
        match self.remove(name) {
            None | Some(Value::Null) => Ok(None),
            Some(value) => {
                let read = serde_json::from_value(value);
                read.map(Some)
                    .map_err(|error| Refusal::bad(format!("{}: {error}", self.path(name))))
            }
        }
    }

    fn get(&self, name: &str) -> Option<&Value> {
        let other = || self.left.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        self.left.get(name).or_else(|| other().map(|(_, value)| value))
    }

    fn remove(&mut self, name: &str) -> Option<Value> {
        self.left.remove(name).or_else(|| {
            let mut keys = self.left.keys();
            let other = keys.find(|key| key.eq_ignore_ascii_case(name))?.clone();
            self.left.remove(&other)
        })
    }

    /// Whether the field is there and not null.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !value.is_null())
    }

    /// Whether the field says anything.
    pub(crate) fn says(&self, name: &str) -> bool {
        self.get(name).is_some_and(says_something)
    }

    pub(crate) fn object(&mut self, name: &str) -> Result<Self, Refusal> {
        let value = self.remove(name).unwrap_or_default();
        Self::of(self.path(name), value)
    }

    pub(crate) fn objects(&mut self, name: &str) -> Result<Vec<Self>, Refusal> {
        let path = self.path(name);
        let values: Vec<Value> = self.take(name)?;
        let object = |(at, value)| Self::of(format!("{path}[{at}]"), value);
        values.into_iter().enumerate().map(object).collect()
    }

    /// Fields that change nothing here: what they ask for is so anyway, or has no meaning for Shoal.
    pub(crate) fn pass_over(&mut self, names: &[&str]) {
        for name in names {
            self.remove(name);
        }
    }

    /// A field that may only have one of these values.
    pub(crate) fn expect(&mut self, name: &str, values: &[&str]) -> Result<(), Refusal> {
        let found: String = self.take(name)?;
        if found.is_empty() || values.contains(&found.as_str()) {
            return Ok(());
        }
        Err(Refusal::unsupported(format!("{} {found:?}", self.path(name))))
    }

    /// Refuses what nobody took.
    pub(crate) fn finish(mut self) -> Result<(), Refusal> {
        // Portainer's forms leave their own bookkeeping in what they send.
        self.pass_over(&["$$hashKey", "registryId"]);
        match self.left.iter().find(|(_, value)| says_something(value)) {
            None => Ok(()),
            Some((name, _)) => Err(Refusal::unsupported(self.path(name))),
        }
    }
}

/// Go writes absent values as these.
pub(crate) fn says_something(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => values.iter().any(says_something),
        Value::Object(fields) => fields.values().any(says_something),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_nobody_takes_is_refused_by_its_path() {
        let body = json!({"Name": "a", "Zero": 0, "Inner": {"Known": 1, "Other": ["x"]}});
        let mut fields = Fields::of("", body).unwrap();
        assert_eq!(fields.take::<String>("Name"), Ok("a".to_owned()));
        let mut inner = fields.object("Inner").unwrap();
        assert_eq!(inner.take::<u32>("Known"), Ok(1));
        assert_eq!(fields.finish(), Ok(()));
        let refusal = inner.finish().unwrap_err();
        assert_eq!(refusal.message, "Inner.Other is not supported by Shoal");
    }

    #[test]
    fn capitals_do_not_matter() {
        let body = json!({"replicated": {"replicas": 2}, "Other": 1, "other": 2});
        let mut fields = Fields::of("Mode", body).unwrap();
        assert!(fields.has("Replicated"));
        assert_eq!(
            fields.object("Replicated").unwrap().take::<u64>("Replicas"),
            Ok(2)
        );
        assert_eq!(fields.take::<u64>("other"), Ok(2));
    }

    #[test]
    fn a_wrong_type_is_named() {
        let mut fields = Fields::of("Spec", json!({"Replicas": "two"})).unwrap();
        let refusal = fields.take::<u64>("Replicas").unwrap_err();
        assert!(refusal.message.starts_with("Spec.Replicas: "), "{refusal:?}");
        assert!(Fields::of("Spec", json!([1])).is_err());
    }
}
