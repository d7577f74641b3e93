//! Reads typed values from the tree and reports type mismatches.
//!
//! A `Field` is a node with its key path. Functions report an error and return what they can, so that one run
//! finds all errors rather than only the first.

use crate::{
    keys::{EXTENSION, Keys, Rule, rule},
    numbers::normalize_number,
    report::Report,
    tree::{Entry, Location, Node, Value},
};
use shoal_core::model::{
    Bytes, CpuNanos,
    syntax::{nearest, parse_duration, parse_scaled},
};
use std::{collections::BTreeMap, str::FromStr, time::Duration};

#[derive(Clone, Debug)]
pub(crate) struct Field<'a> {
    pub(crate) node: &'a Node,
    pub(crate) path: String,
    /// Location for diagnostics: the value if it is a scalar, otherwise its key.
    at: Location,
}

impl<'a> Field<'a> {
    pub(crate) fn new(node: &'a Node, path: impl Into<String>) -> Self {
        Self {
            node,
            path: path.into(),
            at: node.at,
        }
    }

    fn child(&self, entry: &'a Entry) -> Self {
        let path = if self.path.is_empty() {
            entry.key.clone()
        } else {
            format!("{}.{}", self.path, entry.key)
        };
        let node = &entry.value;
        let at = match &node.value {
            Value::Scalar(_) if !node.is_null() => node.at,
            Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => entry.at,
        };
        Self { node, path, at }
    }

    fn item(&self, index: usize, node: &'a Node) -> Self {
        Self {
            node,
            path: format!("{}[{index}]", self.path),
            at: node.at,
        }
    }

    pub(crate) fn is_mapping(&self) -> bool {
        matches!(self.node.value, Value::Mapping(_))
    }
}

/// Reads fields and records diagnostics.
#[derive(Debug)]
pub(crate) struct Reader<'r> {
    pub(crate) report: &'r mut Report,
}

impl Reader<'_> {
    pub(crate) fn error(&mut self, field: &Field<'_>, message: impl Into<String>) {
        self.report.error(field.at, &field.path, message);
    }

    pub(crate) fn warn(&mut self, field: &Field<'_>, message: impl Into<String>) {
        self.report.warn(field.at, &field.path, message);
    }

    pub(crate) fn note(&mut self, field: &Field<'_>, message: impl Into<String>) {
        self.report.note(field.at, &field.path, message);
    }

    fn expected<T>(&mut self, field: &Field<'_>, expectation: &str) -> Option<T> {
        let found = match &field.node.value {
            Value::Scalar(scalar) if !field.node.is_null() => {
                format!("{:?}", scalar.text.chars().take(60).collect::<String>())
            }
            _ => field.node.kind().to_owned(),
        };
        self.error(field, format!("expected {expectation}, found {found}"));
        None
    }

    /// Returns a mapping's supported entries and reports the others. Null counts as empty.
    pub(crate) fn entries<'a>(&mut self, field: &Field<'a>, keys: Keys) -> Vec<(&'a str, Field<'a>)> {
        let mut supported = Vec::new();
        for entry in self.mapping(field) {
            let inner = field.child(entry);
            // Point diagnostics at the key rather than its value.
            let at = entry.at;
            match rule(keys, &entry.key) {
                Some(Rule::Supported) if entry.value.is_null() || is_unset(entry) => {}
                Some(Rule::Supported) => supported.push((entry.key.as_str(), inner)),
                Some(_) if entry.value.is_empty_or_false() => {}
                Some(Rule::NoEffect(reason)) => {
                    self.report.note(at, &inner.path, format!("no effect: {reason}"));
                }
                Some(Rule::Ignored(reason)) => {
                    self.report.warn(at, &inner.path, format!("ignored: {reason}"));
                }
                Some(Rule::Unsupported(reason)) => {
                    self.report
                        .error(at, &inner.path, format!("not supported: {reason}"));
                }
                None if entry.key == EXTENSION => {
                    self.report.error(
                        at,
                        &inner.path,
                        "expected x-shoal only at the top level, in a service, in a volume or in a secret",
                    );
                }
                None if entry.key.starts_with("x-") && !field.path.split('.').any(|key| key == EXTENSION) => {
                }
                None => {
                    let hint = nearest(&entry.key, keys.iter().map(|(name, _)| *name))
                        .map(|name| format!("; did you mean {name}?"))
                        .unwrap_or_default();
                    self.report.error(at, &inner.path, format!("unknown key{hint}"));
                }
            }
        }
        supported
    }

    /// Returns the entries of a mapping whose keys are user-chosen names, skipping `x-` extensions.
    pub(crate) fn named_entries<'a>(&mut self, field: &Field<'a>) -> Vec<(&'a str, Field<'a>)> {
        self.mapping(field)
            .iter()
            .filter(|entry| !entry.key.starts_with("x-"))
            .map(|entry| (entry.key.as_str(), field.child(entry)))
            .collect()
    }

    fn mapping<'a>(&mut self, field: &Field<'a>) -> &'a [Entry] {
        match &field.node.value {
            Value::Mapping(entries) => entries,
            Value::Scalar(_) if field.node.is_null() => &[],
            Value::Scalar(_) | Value::Sequence(_) => {
                self.expected::<()>(field, "a mapping");
                &[]
            }
        }
    }

    /// Returns the items of a list. Null counts as empty.
    pub(crate) fn list<'a>(&mut self, field: &Field<'a>) -> Vec<Field<'a>> {
        match &field.node.value {
            Value::Sequence(items) => {
                let items = items.iter().enumerate();
                items.map(|(index, node)| field.item(index, node)).collect()
            }
            Value::Scalar(_) if field.node.is_null() => Vec::new(),
            Value::Scalar(_) | Value::Mapping(_) => {
                self.expected::<()>(field, "a list");
                Vec::new()
            }
        }
    }

    /// Returns a single value or the items of a list.
    pub(crate) fn one_or_list<'a>(&mut self, field: &Field<'a>) -> Vec<Field<'a>> {
        match &field.node.value {
            Value::Scalar(_) if !field.node.is_null() => vec![field.clone()],
            Value::Scalar(_) | Value::Sequence(_) | Value::Mapping(_) => self.list(field),
        }
    }

    pub(crate) fn text(&mut self, field: &Field<'_>) -> Option<String> {
        match &field.node.value {
            Value::Scalar(scalar) if !field.node.is_null() && !scalar.text.contains('\0') => {
                Some(scalar.text.clone())
            }
            _ => self.expected(field, "a string"),
        }
    }

    pub(crate) fn texts(&mut self, field: &Field<'_>) -> Vec<String> {
        let items = self.list(field);
        items.iter().filter_map(|item| self.text(item)).collect()
    }

    pub(crate) fn boolean(&mut self, field: &Field<'_>) -> Option<bool> {
        match &field.node.value {
            Value::Scalar(scalar) => match scalar.text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" => Some(true),
                "false" | "no" | "off" => Some(false),
                _ => self.expected(field, "true or false"),
            },
            Value::Sequence(_) | Value::Mapping(_) => self.expected(field, "true or false"),
        }
    }

    pub(crate) fn parsed<T: FromStr>(&mut self, field: &Field<'_>, expectation: &str) -> Option<T> {
        match &field.node.value {
            Value::Scalar(scalar) => match scalar.text.trim().parse() {
                Ok(value) => Some(value),
                Err(_) => self.expected(field, expectation),
            },
            Value::Sequence(_) | Value::Mapping(_) => self.expected(field, expectation),
        }
    }

    /// Reads one of a fixed set of keywords.
    pub(crate) fn keyword<T: Copy>(&mut self, field: &Field<'_>, choices: &[(&str, T)]) -> Option<T> {
        if let Value::Scalar(scalar) = &field.node.value
            && let Some((_, value)) = choices.iter().find(|(word, _)| *word == scalar.text)
        {
            return Some(*value);
        }
        let all: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
        self.expected(field, &format!("one of {}", all.join(", ")))
    }

    pub(crate) fn duration(&mut self, field: &Field<'_>) -> Option<Duration> {
        const EXPECTED: &str = "a duration such as 90s, 1m30s or 500ms";
        match &field.node.value {
            Value::Scalar(scalar) => match parse_duration(&scalar.text) {
                Some(duration) => Some(duration),
                None => self.expected(field, EXPECTED),
            },
            Value::Sequence(_) | Value::Mapping(_) => self.expected(field, EXPECTED),
        }
    }

    pub(crate) fn bytes(&mut self, field: &Field<'_>) -> Option<Bytes> {
        self.parsed(field, "a size such as 512k, 64m or 1g")
    }

    /// Reads a number of CPUs, such as `0.5`. Zero means unlimited.
    pub(crate) fn cpus(&mut self, field: &Field<'_>) -> Option<CpuNanos> {
        const EXPECTED: &str = "a number of cpus such as 0.5 or 2";
        match &field.node.value {
            Value::Scalar(scalar) => match parse_scaled(scalar.text.trim(), 1_000_000_000).map(CpuNanos) {
                Some(cpus) => Some(cpus),
                None => self.expected(field, EXPECTED),
            },
            Value::Sequence(_) | Value::Mapping(_) => self.expected(field, EXPECTED),
        }
    }

    /// Reads a `KEY: value` mapping or a `KEY=value` list. A key without a value maps to `None`.
    pub(crate) fn pairs(&mut self, field: &Field<'_>) -> BTreeMap<String, Option<String>> {
        let mut pairs = BTreeMap::new();
        if field.is_mapping() {
            for entry in self.mapping(field) {
                let inner = field.child(entry);
                if entry.value.is_null() {
                    pairs.insert(entry.key.clone(), None);
                } else if let Some(text) = self.text(&inner) {
                    pairs.insert(entry.key.clone(), Some(self.normalize_plain(&inner, text)));
                }
            }
            return pairs;
        }
        for item in self.list(field) {
            let Some(text) = self.text(&item) else { continue };
            match text.split_once('=') {
                Some(("", _)) => {
                    self.error(&item, format!("expected NAME=value, found {text:?}"));
                }
                Some((key, value)) => {
                    pairs.insert(key.to_owned(), Some(value.to_owned()));
                }
                None => {
                    pairs.insert(text, None);
                }
            }
        }
        pairs
    }

    /// Normalizes an unquoted value as Docker does: `True` becomes `true`, and `0x10` becomes `16`.
    fn normalize_plain(&mut self, field: &Field<'_>, text: String) -> String {
        if !matches!(&field.node.value, Value::Scalar(scalar) if scalar.plain) {
            return text;
        }
        if matches!(text.as_str(), "True" | "TRUE" | "False" | "FALSE") {
            return text.to_ascii_lowercase();
        }
        let Some(number) = normalize_number(&text).filter(|number| *number != text) else {
            return text;
        };
        let message = format!(
            "without quotes {text} is the number {number}, as with Docker; write \"{text}\" to keep it"
        );
        self.warn(field, message);
        number
    }

    /// Like [`Self::pairs`], but a key without a value maps to the empty string.
    pub(crate) fn plain_pairs(&mut self, field: &Field<'_>) -> BTreeMap<String, String> {
        let pairs = self.pairs(field).into_iter();
        pairs
            .map(|(key, value)| (key, value.unwrap_or_default()))
            .collect()
    }
}

/// Returns whether the entry is an empty string that should be treated as unset. That holds for all keys
/// except the four below, for which an empty string is a value.
fn is_unset(entry: &Entry) -> bool {
    let is_empty = matches!(&entry.value.value, Value::Scalar(scalar) if scalar.text.is_empty());
    is_empty && !matches!(entry.key.as_str(), "command" | "content" | "entrypoint" | "image")
}
