//! Formats command output: lists as tables, JSON lines or templates, and inspected objects.
//!
//! A command builds a `Listing` or JSON values, and a `Format` renders them as text. Layout, keys and
//! template functions follow `docker`.

#[cfg(test)]
mod golden;
mod listing;
mod table;
mod template;

pub(crate) use listing::{Column, ListArgs, Listing};
pub(crate) use table::layout;
pub(crate) use template::Template;

use anyhow::{Context, Result};
use serde_json::Value;
use std::borrow::Cow;
use std::io::{ErrorKind, Write};
use std::sync::OnceLock;
use tokio::sync::mpsc;

static DIVERTED_NOTES: OnceLock<mpsc::Sender<String>> = OnceLock::new();

/// The output format of a list.
#[derive(Clone, Debug, Default)]
pub(crate) enum Format {
    #[default]
    Table,
    /// One JSON object per line.
    Json,
    /// A table with these columns.
    CustomTable(Template),
    Template(Template),
}

impl std::str::FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        match text {
            "" | "table" => Ok(Self::Table),
            "json" => Ok(Self::Json),
            _ => match text.strip_prefix("table ") {
                Some(columns) => columns.trim().parse().map(Self::CustomTable),
                None => text.parse().map(Self::Template),
            },
        }
    }
}

/// Renders objects as a JSON array, or each with a template. A null top-level field stands for an optional
/// key that is absent. JSON output omits it. A template prints `<no value>` for it, but fails on an unknown
/// key.
pub(crate) fn render_inspect(objects: &[Value], format: Option<&Template>) -> Result<String> {
    match format {
        None => {
            let values = objects.iter().map(without_nulls).collect();
            Ok(format!("{}\n", pretty_json(&values)?))
        }
        Some(template) => {
            let mut out = String::new();
            for object in objects {
                out.push_str(&template.render(object)?);
                out.push('\n');
            }
            Ok(out)
        }
    }
}

/// Returns the object without its null fields.
fn without_nulls(object: &Value) -> Value {
    let mut copy = object.clone();
    if let Value::Object(map) = &mut copy {
        map.retain(|_, value| !value.is_null());
    }
    copy
}

/// Formats JSON as Docker does, indented by four spaces.
fn pretty_json(value: &Value) -> Result<String> {
    let mut bytes = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
    let mut serializer = serde_json::Serializer::with_formatter(&mut bytes, formatter);
    serde::Serialize::serialize(value, &mut serializer).context("cannot write JSON")?;
    String::from_utf8(bytes).context("cannot write JSON")
}

/// Prints to standard output. A closed pipe (`| head`) exits the program quietly.
pub(crate) fn print(text: &str) -> Result<()> {
    print_bytes(escape_controls(text).as_bytes())
}

/// Escapes control characters other than line feed and tab. Host names, task errors and image labels are
/// untrusted and must not move the cursor or retitle the terminal. The escapes are JSON's, so JSON stays
/// valid.
pub(crate) fn escape_controls(text: &str) -> Cow<'_, str> {
    let needs_escape = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            out.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            out.push(c);
        }
    }
    Cow::Owned(out)
}

/// Returns text for a table cell, field or message. Like [`escape_controls`], but also replaces line breaks
/// and tabs with spaces and escapes Unicode bidirectional controls.
pub(crate) fn one_line(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in escape_controls(text).chars() {
        match c {
            '\n' | '\t' | '\u{2028}' | '\u{2029}' => out.push(' '),
            '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                out.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            _ => out.push(c),
        }
    }
    out
}

/// Formats named values, one per line, omitting empty ones.
pub(crate) fn fields<'a>(rows: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let rows = rows.into_iter().filter(|(_, value)| !value.is_empty());
    let lines = rows.map(|(name, value)| format!("{:<15}{}\n", format!("{name}:"), one_line(&value)));
    lines.collect()
}

pub(crate) fn print_bytes(bytes: &[u8]) -> Result<()> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Err(crate::failure::Exit(0).into()),
        result => result.context("cannot write to standard output"),
    }
}

/// Prints to standard error, ignoring failures.
pub(crate) fn note(text: &str) {
    match DIVERTED_NOTES.get().filter(|notes| !notes.is_closed()) {
        Some(notes) => drop(notes.try_send(text.to_owned())),
        None => drop(writeln!(std::io::stderr().lock(), "{}", escape_controls(text))),
    }
}

/// Sends notes to the returned receiver while it exists, for a command that draws the whole screen. A note is dropped if
/// the previous one is still unread. Only the first call has an effect.
pub(crate) fn divert_notes() -> mpsc::Receiver<String> {
    let (sender, notes) = mpsc::channel(1);
    DIVERTED_NOTES.get_or_init(|| sender);
    notes
}

/// Prints exactly one line to standard error, for a message that quotes untrusted text.
pub(crate) fn note_line(text: &str) {
    note(&one_line(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_stays_on_one_line() {
        let rows = [("Labels", "a=b\nName:\tforged\r\u{2028}\u{202e}"), ("Stack", "")];
        let shown = fields(rows.map(|(name, value)| (name, value.to_owned())));
        assert_eq!(shown, "Labels:        a=b Name: forged\\u000d \\u202e\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        for (text, expect) in [
            ("plain ü\n\tnext", "plain ü\n\tnext"),
            ("\u{1b}]0;title\u{7}", "\\u001b]0;title\\u0007"),
            ("a\rb\u{8}", "a\\u000db\\u0008"),
            // The single-character (C1) form of these sequences, which JSON does not escape.
            ("\u{9b}31m\u{7f}", "\\u009b31m\\u007f"),
        ] {
            assert_eq!(escape_controls(text), expect, "{text:?}");
        }
        let json = serde_json::json!({ "Hostname": "\u{9b}2J\u{1b}[2J" });
        let shown: Value = serde_json::from_str(&escape_controls(&json.to_string())).unwrap();
        assert_eq!(shown, json);
    }
}
