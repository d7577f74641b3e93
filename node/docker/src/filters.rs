//! List filters, as `{"name":{"web":true}}` (the Docker CLI's form) or `{"name":["web"]}`.
//!
//! Unknown keys are rejected, as in Docker.

use crate::error::ApiError;
use serde_json::Value;
use shoal_core::log_pattern;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    pub(crate) fn parse(text: &str, allowed_keys: &[&str]) -> Result<Self, ApiError> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let fail = || {
            ApiError::bad_request(format!(
                "invalid filter: expected JSON such as {{\"name\":[\"web\"]}}, found {text:?}"
            ))
        };
        let json: Value = serde_json::from_str(text).or(Err(fail()))?;
        let Value::Object(keys) = json else {
            return if json.is_null() {
                Ok(Self::default())
            } else {
                Err(fail())
            };
        };
        let mut filters = BTreeMap::new();
        for (key, values) in keys {
            if !allowed_keys.contains(&key.as_str()) {
                return Err(ApiError::bad_request(format!("invalid filter '{key}'")));
            }
            let values: Vec<String> = match values {
                Value::Object(values) => {
                    let chosen = values
                        .into_iter()
                        .filter(|(_, is_on)| *is_on == Value::Bool(true));
                    chosen.map(|(value, _)| value).collect()
                }
                Value::Array(values) => {
                    let texts = values.iter().map(|value| value.as_str().map(str::to_owned));
                    texts.collect::<Option<_>>().ok_or_else(fail)?
                }
                Value::Null => Vec::new(),
                _ => return Err(fail()),
            };
            if !values.is_empty() {
                filters.insert(key, values);
            }
        }
        Ok(Self(filters))
    }

    pub(crate) fn add(&mut self, key: &str, value: &str) {
        self.0.entry(key.to_owned()).or_default().push(value.to_owned());
    }

    pub(crate) fn values(&self, key: &str) -> &[String] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the key has no filter or any of its values matches.
    pub(crate) fn any(&self, key: &str, is_match: impl Fn(&str) -> bool) -> bool {
        let values = self.values(key);
        values.is_empty() || values.iter().any(|value| is_match(value))
    }

    /// Returns whether the key has no filter, or a value equals `text` or matches it as a regular expression.
    pub(crate) fn matches(&self, key: &str, text: &str) -> bool {
        let is_match = |pattern| log_pattern(pattern).is_ok_and(|pattern| pattern.is_match(text.as_bytes()));
        let values = self.values(key);
        values.is_empty()
            || values
                .iter()
                .any(|value| value == text || is_match(value.as_str()))
    }

    /// Returns whether all `label` filters match.
    pub(crate) fn labels(&self, labels: &BTreeMap<String, String>) -> bool {
        self.values("label")
            .iter()
            .all(|selector| has_label(labels, selector))
    }

    /// Returns whether any `label!` filter matches.
    pub(crate) fn excluded(&self, labels: &BTreeMap<String, String>) -> bool {
        self.values("label!").iter().any(|other| has_label(labels, other))
    }

    /// Returns the value of a boolean filter.
    pub(crate) fn flag(&self, key: &str) -> Result<Option<bool>, ApiError> {
        match self.values(key) {
            [] => Ok(None),
            [one] if matches!(one.as_str(), "1" | "true" | "True") => Ok(Some(true)),
            [one] if matches!(one.as_str(), "0" | "false" | "False") => Ok(Some(false)),
            others => Err(ApiError::bad_request(format!(
                "invalid filter '{key}=[{}]': expected true or false",
                others.join(" ")
            ))),
        }
    }
}

/// Returns whether `labels` matches `KEY` or `KEY=VALUE`.
pub(crate) fn has_label(labels: &BTreeMap<String, String>, selector: &str) -> bool {
    match selector.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
        None => labels.contains_key(selector),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_both_forms_and_rejects_unknown_keys() {
        let read = |text| Filters::parse(text, &["name", "label"]);
        let expect = Filters(BTreeMap::from([("name".to_owned(), vec!["web".to_owned()])]));
        for text in [
            r#"{"name":{"web":true}}"#,
            r#"{"name":["web"]}"#,
            r#"{"name":{"db":false,"web":true},"label":{}}"#,
            r#"{"name":["web"],"label":null}"#,
        ] {
            assert_eq!(read(text).as_ref(), Ok(&expect), "{text}");
        }
        for (text, expect) in [
            (r#"{"nmae":["web"]}"#, "invalid filter 'nmae'"),
            (r#"{"name":7}"#, "invalid filter: expected JSON"),
            ("name=web", "invalid filter: expected JSON"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.message.starts_with(expect), "{text}: {error:?}");
        }
        assert_eq!(read("null"), Ok(Filters::default()));
    }

    #[test]
    fn all_label_filters_must_match() {
        let labels = BTreeMap::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
        for (text, expect) in [
            (r#"{"label":["a"]}"#, true),
            (r#"{"label":["a=1","b"]}"#, true),
            (r#"{"label":["a=2"]}"#, false),
            (r#"{"label":["a","c"]}"#, false),
            ("", true),
        ] {
            let filters = Filters::parse(text, &["label"]).unwrap();
            assert_eq!(filters.labels(&labels), expect, "{text}");
        }
    }
}
