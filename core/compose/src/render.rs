//! Renders the merged, interpolated tree as YAML, for `stack config`.
//!
//! Uses block style with two-space indentation and keeps the key order. Ambiguous strings are quoted and
//! dollar signs doubled, so that the output can be deployed. As in `docker stack config`, merge keys are
//! expanded and top-level extensions (`x-…`) are omitted.

use crate::tree::{Node, Value};
use std::{borrow::Cow, collections::BTreeSet};

/// Renders the tree. If `interpolated`, dollar signs are literal and get escaped.
pub(crate) fn render(root: &Node, interpolated: bool) -> String {
    let mut out = String::new();
    if let Value::Mapping(entries) = &root.value {
        if entries.is_empty() {
            out.push_str("{}\n");
        }
        write_mapping(&mut out, root, 0);
    }
    if interpolated { out.replace('$', "$$") } else { out }
}

/// Returns the tree with only these services, or with all if there are no names.
pub(crate) fn with_services<'a>(root: &'a Node, names: &BTreeSet<String>) -> Cow<'a, Node> {
    let mut root = Cow::Borrowed(root);
    if !names.is_empty()
        && let Value::Mapping(sections) = &mut root.to_mut().value
        && let Some(section) = sections.iter_mut().find(|section| section.key == "services")
        && let Value::Mapping(services) = &mut section.value.value
    {
        services.retain(|service| names.contains(&service.key));
    }
    root
}

/// Converts the tree to JSON. An unquoted scalar becomes a boolean or a number if that keeps its spelling.
pub(crate) fn to_json(node: &Node) -> serde_json::Value {
    match &node.value {
        Value::Scalar(scalar) if scalar.text.is_empty() => "".into(),
        Value::Scalar(_) if node.is_null() => serde_json::Value::Null,
        Value::Scalar(scalar) => {
            let typed = serde_json::from_str::<serde_json::Value>(&scalar.text).ok();
            let typed = typed.filter(|value| scalar.plain && (value.is_boolean() || value.is_number()));
            typed
                .filter(|value| scalar.text.eq(&value.to_string()))
                .unwrap_or_else(|| scalar.text.as_str().into())
        }
        Value::Sequence(items) => items.iter().map(to_json).collect(),
        Value::Mapping(entries) => entries
            .iter()
            .map(|entry| (entry.key.clone(), to_json(&entry.value)))
            .collect(),
    }
}

fn write_mapping(out: &mut String, node: &Node, indent: usize) {
    let Value::Mapping(entries) = &node.value else {
        return;
    };
    for entry in entries
        .iter()
        .filter(|entry| !(indent == 0 && entry.key.starts_with("x-") && entry.key != crate::keys::EXTENSION))
    {
        pad(out, indent);
        out.push_str(&format_scalar(&entry.key, false));
        out.push(':');
        write_value(out, &entry.value, indent);
    }
}

/// Writes the value after a `key:` or `-`, including its final newline.
fn write_value(out: &mut String, node: &Node, indent: usize) {
    match &node.value {
        // An unset variable leaves an empty scalar. Quote it, because Compose requires a string here.
        Value::Scalar(scalar) if scalar.text.is_empty() => out.push_str(" \"\"\n"),
        // Write any spelling of null as an empty value: a quoted `~` would be a string.
        Value::Scalar(_) if node.is_null() => out.push('\n'),
        Value::Scalar(scalar) => {
            let text = format_scalar(&scalar.text, scalar.plain);
            if !text.is_empty() {
                out.push(' ');
                out.push_str(&text);
            }
            out.push('\n');
        }
        Value::Sequence(items) if items.is_empty() => out.push_str(" []\n"),
        Value::Mapping(entries) if entries.is_empty() => out.push_str(" {}\n"),
        Value::Mapping(_) => {
            out.push('\n');
            write_mapping(out, node, indent + 2);
        }
        Value::Sequence(items) => {
            out.push('\n');
            for item in items {
                write_item(out, item, indent + 2);
            }
        }
    }
}

fn write_item(out: &mut String, item: &Node, indent: usize) {
    pad(out, indent);
    out.push('-');
    match &item.value {
        Value::Mapping(entries) if !entries.is_empty() => {
            // The first key goes on the same line as the dash.
            let mut block = String::new();
            write_mapping(&mut block, item, indent + 2);
            out.push(' ');
            out.push_str(block.trim_start_matches(' '));
        }
        Value::Mapping(_) | Value::Scalar(_) | Value::Sequence(_) => write_value(out, item, indent),
    }
}

fn pad(out: &mut String, indent: usize) {
    out.extend(std::iter::repeat_n(' ', indent));
}

/// Formats `text` as a YAML scalar. A plain scalar stays unquoted where possible, to keep its type.
fn format_scalar(text: &str, plain: bool) -> String {
    let bare = !text.is_empty()
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_-./=@+,~$()<>^;".contains(c) || c == ' ' || c == ':')
        && text.trim() == text
        && !text.contains(": ")
        && !text.ends_with(':')
        && text
            .starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_' || c == '/' || c == '.' || c == '$');
    if plain && (bare || text.is_empty()) || bare && !is_ambiguous(text) {
        return text.to_owned();
    }
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for ch in text.chars() {
        match ch {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            ch if ch.is_control() || matches!(ch, '\u{2028}' | '\u{2029}' | '\u{feff}') => {
                out.push_str(&format!("\\U{:08x}", u32::from(ch)));
            }
            ch => out.push(ch),
        }
    }
    out.push('"');
    out
}

/// Returns whether YAML would read `text` as a number, boolean, null or timestamp.
fn is_ambiguous(text: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    matches!(
        lower.as_str(),
        "true" | "false" | "yes" | "no" | "on" | "off" | "null" | "y" | "n"
    ) || text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
}
