//! Formats template values: Go's `print`, `printf` and escaping functions.
//!
//! `printf` supports the verbs for strings and integers. A mismatched verb is an error, whereas Go writes a
//! marker into the output.

use super::run::Value;
use super::types::Function;
use std::borrow::Cow;

/// Maximum width or precision in a format, in characters.
const MAX_WIDTH: usize = 1000;

/// Formats a value as an action outputs it.
pub(super) fn text<'a>(value: &'a Value<'_>) -> Cow<'a, [u8]> {
    match value {
        Value::Text(text) => Cow::Borrowed(text),
        Value::Number(number) => number.to_string().into_bytes().into(),
        Value::Bool(value) => value.to_string().into_bytes().into(),
        Value::Labels(labels) => {
            let labels: Vec<_> = labels
                .iter()
                .map(|(key, value)| format!("{key}:{value}"))
                .collect();
            format!("map[{}]", labels.join(" ")).into_bytes().into()
        }
        // Unreachable: the parser rejects the output of an object.
        Value::Object(_) => Cow::Borrowed(&[]),
    }
}

/// Implements `println`, which separates all values by spaces, and `print`, which does so only between two
/// non-strings.
pub(super) fn spaced(values: &[Value<'_>], is_line: bool) -> Vec<u8> {
    let mut out = Vec::new();
    let is_text = |value: &Value<'_>| matches!(value, Value::Text(_));
    for (n, value) in values.iter().enumerate() {
        if n > 0 && (is_line || !(is_text(value) || is_text(&values[n - 1]))) {
            out.push(b' ');
        }
        out.extend(&*text(value));
    }
    if is_line {
        out.push(b'\n');
    }
    out
}

/// The flags, width and precision between `%` and its verb.
#[derive(Debug, Default)]
struct FormatSpec {
    left: bool,
    zeros: bool,
    plus: bool,
    width: usize,
    precision: Option<usize>,
}

pub(super) fn printf(format: &[u8], values: &[Value<'_>]) -> Result<Vec<u8>, String> {
    let (mut out, mut values, mut rest) = (Vec::new(), values.iter(), format);
    while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
        out.extend(&rest[..at]);
        let (layout, after) = layout(&rest[at + 1..])?;
        let (verb, after) = after.split_first().ok_or("printf: a % has no verb")?;
        rest = after;
        if *verb == b'%' {
            out.push(b'%');
            continue;
        }
        let value = values.next().ok_or("printf: there are more verbs than values")?;
        let rendered = format_value(*verb, value, &layout)?;
        pad(&mut out, &rendered, &layout, matches!(value, Value::Number(_)));
    }
    out.extend(rest);
    match values.next() {
        Some(_) => Err("printf: there are more values than verbs".to_owned()),
        None => Ok(out),
    }
}

fn layout(mut rest: &[u8]) -> Result<(FormatSpec, &[u8]), String> {
    let mut layout = FormatSpec::default();
    while let Some((flag, after)) = rest.split_first() {
        match flag {
            b'-' => layout.left = true,
            b'0' => layout.zeros = true,
            b'+' => layout.plus = true,
            _ => break,
        }
        rest = after;
    }
    (layout.width, rest) = digits(rest)?;
    if let Some(after) = rest.strip_prefix(b".") {
        let (precision, after) = digits(after)?;
        (layout.precision, rest) = (Some(precision), after);
    }
    Ok((layout, rest))
}

fn digits(text: &[u8]) -> Result<(usize, &[u8]), String> {
    let end = text
        .iter()
        .position(|byte| !byte.is_ascii_digit())
        .unwrap_or(text.len());
    let (digits, rest) = text.split_at(end);
    let number = digits.iter().try_fold(0_usize, |number, digit| {
        let number = number * 10 + usize::from(digit - b'0');
        (number <= MAX_WIDTH).then_some(number)
    });
    let number = number.ok_or("printf: a width or precision is over 1000")?;
    Ok((number, rest))
}

fn format_value<'a>(verb: u8, value: &'a Value<'_>, layout: &FormatSpec) -> Result<Cow<'a, [u8]>, String> {
    let rendered = match (verb, value) {
        (b'v' | b's', Value::Text(_) | Value::Labels(_))
        | (b'v', Value::Bool(_))
        | (b't', Value::Bool(_)) => text(value),
        (b'v' | b'd', Value::Number(number)) if layout.plus => format!("{number:+}").into_bytes().into(),
        (b'v' | b'd', Value::Number(_)) => text(value),
        (b'x', Value::Number(number)) => signed(*number, format!("{:x}", number.unsigned_abs())),
        (b'X', Value::Number(number)) => signed(*number, format!("{:X}", number.unsigned_abs())),
        (b'o', Value::Number(number)) => signed(*number, format!("{:o}", number.unsigned_abs())),
        (b'b', Value::Number(number)) => signed(*number, format!("{:b}", number.unsigned_abs())),
        (b'c', Value::Number(number)) => {
            let char = u32::try_from(*number).ok().and_then(char::from_u32);
            char.unwrap_or(char::REPLACEMENT_CHARACTER)
                .to_string()
                .into_bytes()
                .into()
        }
        (b'x', Value::Text(text)) => hex(text, false),
        (b'X', Value::Text(text)) => hex(text, true),
        (b'q', Value::Text(text)) => quoted(text).into(),
        _ => {
            let verb = char::from(verb);
            return Err(format!(
                "printf: %{verb} does not fit its value; expected one of %s, %d, %v, %q, %t, %x, %X, \
                 %o, %b, %c"
            ));
        }
    };
    match (layout.precision, value) {
        (None, _) => Ok(rendered),
        (Some(max_chars), Value::Text(_)) => Ok(first_characters(&rendered, max_chars).to_vec().into()),
        (Some(_), _) => Err("printf: a precision applies only to strings".to_owned()),
    }
}

fn signed(number: i64, digits: String) -> Cow<'static, [u8]> {
    let sign = if number < 0 { "-" } else { "" };
    format!("{sign}{digits}").into_bytes().into()
}

fn hex(text: &[u8], is_upper: bool) -> Cow<'static, [u8]> {
    const DIGITS: [&[u8; 16]; 2] = [b"0123456789abcdef", b"0123456789ABCDEF"];
    let digits = DIGITS[usize::from(is_upper)];
    let both = |byte: &u8| [digits[usize::from(byte >> 4)], digits[usize::from(byte & 15)]];
    text.iter().flat_map(both).collect::<Vec<u8>>().into()
}

fn first_characters(text: &[u8], max_chars: usize) -> &[u8] {
    let begins = text.iter().enumerate().filter(|(_, byte)| **byte & 0xc0 != 0x80);
    let end = begins.map(|(at, _)| at).nth(max_chars);
    &text[..end.unwrap_or(text.len())]
}

fn pad(out: &mut Vec<u8>, rendered: &[u8], layout: &FormatSpec, is_number: bool) {
    let length = rendered.iter().filter(|byte| **byte & 0xc0 != 0x80).count();
    let missing = layout.width.saturating_sub(length);
    if layout.left {
        out.extend(rendered);
        out.resize(out.len() + missing, b' ');
        return;
    }
    let (sign, digits) = match rendered {
        [b'-' | b'+', digits @ ..] if is_number && layout.zeros => {
            rendered.split_at(rendered.len() - digits.len())
        }
        rendered => (&[][..], rendered),
    };
    out.extend(sign);
    out.resize(out.len() + missing, if layout.zeros { b'0' } else { b' ' });
    out.extend(digits);
}

/// Quotes a string as a Go literal.
fn quoted(text: &[u8]) -> Vec<u8> {
    let mut out = vec![b'"'];
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend([b'\\', c as u8]),
                '\n' => out.extend(b"\\n"),
                '\t' => out.extend(b"\\t"),
                '\r' => out.extend(b"\\r"),
                c if c.is_ascii_control() => out.extend(format!("\\x{:02x}", u32::from(c)).into_bytes()),
                c => out.extend(c.to_string().into_bytes()),
            }
        }
        for byte in chunk.invalid() {
            out.extend(format!("\\x{byte:02x}").into_bytes());
        }
    }
    out.push(b'"');
    out
}

/// Escapes text for HTML, a JavaScript string, or a URL query.
pub(super) fn escaped(function: Function, text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    for byte in text {
        let escape = match function {
            Function::Html => html(*byte).map(str::to_owned),
            Function::Js => js(*byte),
            _ => query(*byte),
        };
        match escape {
            Some(escape) => out.extend(escape.into_bytes()),
            None => out.push(*byte),
        }
    }
    out
}

fn html(byte: u8) -> Option<&'static str> {
    match byte {
        b'"' => Some("&#34;"),
        b'\'' => Some("&#39;"),
        b'&' => Some("&amp;"),
        b'<' => Some("&lt;"),
        b'>' => Some("&gt;"),
        0 => Some("\u{fffd}"),
        _ => None,
    }
}

fn js(byte: u8) -> Option<String> {
    match byte {
        b'\\' | b'\'' | b'"' => Some(format!("\\{}", char::from(byte))),
        b'<' | b'>' | b'&' | b'=' | 0..0x20 => Some(format!("\\u{byte:04X}")),
        _ => None,
    }
}

fn query(byte: u8) -> Option<String> {
    match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => None,
        b' ' => Some("+".to_owned()),
        _ => Some(format!("%{byte:02X}")),
    }
}
