//! Converts YAML to JSON values, for small files written by the host's administrator. Aliases are not
//! supported.
//!
//! Plain scalars are typed as in YAML 1.1, which the tools that generate these files follow.

use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// Maximum nesting depth. CDI files need 7 levels.
const MAX_DEPTH: usize = 32;

enum Collection {
    List(Vec<Value>),
    /// The entries so far, and the key that awaits its value.
    Mapping(Map<String, Value>, Option<String>),
}

/// Parses a single YAML document. Keys with a null value are omitted.
pub(super) fn read(text: &str) -> Result<Value, String> {
    let mut parser = Parser::new_from_str(text);
    let mut stack = Vec::new();
    let mut root = None;
    while let Some(event) = parser.next_event() {
        let (event, span) =
            event.map_err(|error| format!("line {}: {}", error.marker().line(), error.info()))?;
        let fail = |message: &str| Err(format!("line {}: {message}", span.start.line()));
        let value = match event {
            Event::Nothing
            | Event::StreamStart
            | Event::StreamEnd
            | Event::DocumentStart(_)
            | Event::DocumentEnd => continue,
            Event::Alias(_) => return fail("aliases are not supported"),
            Event::SequenceStart(..) | Event::MappingStart(..) if stack.len() >= MAX_DEPTH => {
                return fail("nested deeper than 32 levels");
            }
            Event::SequenceStart(..) => {
                stack.push(Collection::List(Vec::new()));
                continue;
            }
            Event::MappingStart(..) => {
                stack.push(Collection::Mapping(Map::new(), None));
                continue;
            }
            Event::Scalar(text, style, ..) => match stack.last_mut() {
                Some(Collection::Mapping(_, key @ None)) => {
                    *key = Some(text.into_owned());
                    continue;
                }
                _ if style == ScalarStyle::Plain => parse_plain_scalar(&text),
                _ => Value::String(text.into_owned()),
            },
            Event::SequenceEnd | Event::MappingEnd => match stack.pop() {
                Some(Collection::List(items)) => Value::Array(items),
                Some(Collection::Mapping(entries, _)) => Value::Object(entries),
                None => return fail("unexpected end of a list or a mapping"),
            },
        };
        match stack.last_mut() {
            None if root.is_some() => return fail("expected one document, found another one"),
            None => root = Some(value),
            Some(Collection::List(items)) => items.push(value),
            Some(Collection::Mapping(entries, key)) => match key.take() {
                Some(key) if !value.is_null() => drop(entries.insert(key, value)),
                Some(_) => {}
                None => return fail("expected a key, found a list or a mapping"),
            },
        }
    }
    root.ok_or_else(|| "the file is empty".to_owned())
}

fn parse_plain_scalar(text: &str) -> Value {
    let radix = |digits: &str, radix| u64::from_str_radix(digits, radix).ok().map(Value::from);
    let octal = text.strip_prefix("0o").or_else(|| text.strip_prefix('0'));
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ => None
            .or_else(|| radix(text.strip_prefix("0x")?, 16))
            .or_else(|| radix(octal.filter(|digits| !digits.is_empty())?, 8))
            .or_else(|| text.parse::<i64>().ok().map(Value::from))
            .unwrap_or_else(|| Value::String(text.to_owned())),
    }
}
