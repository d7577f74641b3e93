//! The value tree of a Compose file, in which every node has its file, line and column.
//!
//! Built by `parse`, modified by `interpolate` and `merge`, and read by `reader`. Scalars are stored as text
//! and typed when they are read.

use std::collections::BTreeMap;

/// A source location: the file's index in the report, and a 1-based line and column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(crate) file: u16,
    pub(crate) line: u32,
    pub(crate) column: u32,
}

/// A YAML tag that controls how a value is merged with that of earlier files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Directive {
    #[default]
    Merge,
    /// `!reset`: resets the key to its default.
    Reset,
    /// `!override`: replaces the value instead of merging it.
    Override,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) at: Location,
    pub(crate) directive: Directive,
    pub(crate) value: Value,
}

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Scalar(Scalar),
    Sequence(Vec<Node>),
    Mapping(Vec<Entry>),
}

/// The text stored for a key without a value. It differs from the empty text that results from substituting
/// an unset variable.
pub(crate) const NULL_TEXT: &str = "~";

#[derive(Clone, Debug)]
pub(crate) struct Scalar {
    pub(crate) text: String,
    /// Whether the scalar is unquoted, so that `null`, `true` and numbers are not strings.
    pub(crate) plain: bool,
    pub(crate) origin: Origin,
}

/// Where the start of a value comes from. It tells a path on the client's machine from one on the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Text in a Compose file or an env file.
    #[default]
    Literal,
    /// A bind source in the project that has been made absolute.
    Project,
    /// The variable `PWD`.
    WorkingDir,
    /// Another variable of the caller's environment.
    Caller,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: String,
    pub(crate) at: Location,
    pub(crate) value: Node,
}

impl Node {
    pub(crate) fn text(at: Location, text: impl Into<String>, plain: bool) -> Self {
        let scalar = Scalar {
            text: text.into(),
            plain,
            origin: Origin::Literal,
        };
        Self {
            at,
            directive: Directive::Merge,
            value: Value::Scalar(scalar),
        }
    }

    pub(crate) fn mapping(at: Location, entries: Vec<Entry>) -> Self {
        Self {
            at,
            directive: Directive::Merge,
            value: Value::Mapping(entries),
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar(scalar) if scalar.plain && is_null_word(&scalar.text))
    }

    /// Returns whether the value is null, `false` or an empty collection, so that its key requests nothing.
    pub(crate) fn is_empty_or_false(&self) -> bool {
        match &self.value {
            Value::Scalar(scalar) => {
                scalar.plain && (is_null_word(&scalar.text) || scalar.text.eq_ignore_ascii_case("false"))
            }
            Value::Sequence(items) => items.is_empty(),
            Value::Mapping(entries) => entries.is_empty(),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        match &self.value {
            Value::Mapping(entries) => entries
                .iter()
                .find(|entry| entry.key == key)
                .map(|entry| &entry.value),
            Value::Scalar(_) | Value::Sequence(_) => None,
        }
    }

    /// Describes the node's type for an error message.
    pub(crate) fn kind(&self) -> &'static str {
        match &self.value {
            Value::Scalar(_) if self.is_null() => "nothing",
            Value::Scalar(_) => "a single value",
            Value::Sequence(_) => "a list",
            Value::Mapping(_) => "a mapping",
        }
    }
}

/// Returns the entries of the mapping at `key`.
pub(crate) fn entries_mut<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Vec<Entry>> {
    let Value::Mapping(entries) = &mut node.value else {
        return None;
    };
    let entry = entries.iter_mut().find(|entry| entry.key == key)?;
    match &mut entry.value.value {
        Value::Mapping(entries) => Some(entries),
        Value::Scalar(_) | Value::Sequence(_) => None,
    }
}

/// Removes `key` from a mapping and returns its value.
pub(crate) fn take_entry(node: &mut Node, key: &str) -> Option<Node> {
    let Value::Mapping(entries) = &mut node.value else {
        return None;
    };
    let index = entries.iter().position(|entry| entry.key == key)?;
    Some(entries.remove(index).value)
}

/// Returns whether two trees are equal, ignoring locations and key order.
pub(crate) fn same_content(a: &Node, b: &Node) -> bool {
    match (&a.value, &b.value) {
        (Value::Scalar(a_text), Value::Scalar(b_text)) => {
            a.is_null() == b.is_null() && (a.is_null() || a_text.text == b_text.text)
        }
        (Value::Sequence(a), Value::Sequence(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same_content(a, b))
        }
        (Value::Mapping(a), Value::Mapping(b)) => {
            let others: BTreeMap<&str, &Entry> = b.iter().map(|entry| (entry.key.as_str(), entry)).collect();
            let other = |key: &str| others.get(key);
            a.len() == b.len()
                && a.iter().all(|entry| {
                    other(&entry.key).is_some_and(|found| same_content(&entry.value, &found.value))
                })
        }
        _ => false,
    }
}

fn is_null_word(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}
