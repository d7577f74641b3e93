//! Go's `printf`, with the verbs for strings, booleans and numbers.

use crate::{Object, Value, escape};

/// Maximum width or precision in a format, in characters.
const MAX_WIDTH: usize = 1000;

/// How to treat a verb that does not fit its value. Go writes a marker such as `%!d(string=a)` instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerbMismatch {
    Fail,
    /// Print the value as an action would, padded to the width.
    Print,
}

/// Formats `values` according to `format`.
pub fn printf<O: Object>(
    format: &[u8],
    values: &[Value<'_, O>],
    mismatch: VerbMismatch,
) -> Result<Vec<u8>, String> {
    let mut out = Vec::new();
    let mut values = values.iter();
    let mut rest = format;
    while let Some(at) = rest.iter().position(|byte| *byte == b'%') {
        out.extend(&rest[..at]);
        let (spec, after) = parse_spec(&rest[at + 1..])?;
        let (verb, after) = after.split_first().ok_or("printf: a % has no verb")?;
        rest = after;
        if *verb == b'%' {
            out.push(b'%');
            continue;
        }
        let value = values.next().ok_or("printf: there are more verbs than values")?;
        let rendered = match format_value(*verb, value, &spec) {
            Err(_) if mismatch == VerbMismatch::Print => value.to_bytes().into_owned(),
            result => result?,
        };
        pad(
            &mut out,
            &rendered,
            &spec,
            matches!(value, Value::Int(_) | Value::Float(_)),
        );
    }
    out.extend(rest);
    match values.next() {
        Some(_) => Err("printf: there are more values than verbs".to_owned()),
        None => Ok(out),
    }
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

fn format_value<O: Object>(verb: u8, value: &Value<'_, O>, spec: &FormatSpec) -> Result<Vec<u8>, String> {
    let rendered = match (verb, value) {
        (b'f', Value::Float(number)) => {
            return Ok(format!("{number:.*}", spec.precision.unwrap_or(6)).into_bytes());
        }
        (b'v' | b'd', Value::Int(number)) if spec.plus => format!("{number:+}").into_bytes(),
        (b'v', _)
        | (b's', Value::Text(_) | Value::Object(_))
        | (b't', Value::Bool(_))
        | (b'd', Value::Int(_)) => value.to_bytes().into_owned(),
        (b'x', Value::Int(number)) => signed(*number, &format!("{:x}", number.unsigned_abs())),
        (b'X', Value::Int(number)) => signed(*number, &format!("{:X}", number.unsigned_abs())),
        (b'o', Value::Int(number)) => signed(*number, &format!("{:o}", number.unsigned_abs())),
        (b'b', Value::Int(number)) => signed(*number, &format!("{:b}", number.unsigned_abs())),
        (b'c', Value::Int(number)) => {
            let char = u32::try_from(*number).ok().and_then(char::from_u32);
            char.unwrap_or(char::REPLACEMENT_CHARACTER)
                .to_string()
                .into_bytes()
        }
        (b'x', Value::Text(text)) => hex(text, b"0123456789abcdef"),
        (b'X', Value::Text(text)) => hex(text, b"0123456789ABCDEF"),
        (b'q', Value::Text(text)) => escape::quote(text),
        _ => {
            let verb = char::from(verb);
            return Err(format!(
                "printf: %{verb} does not fit its value; expected one of %s, %d, %v, %q, %t, %x, %X, \
                 %o, %b, %c"
            ));
        }
    };
    match (spec.precision, value) {
        (None, _) => Ok(rendered),
        (Some(max_chars), Value::Text(_)) => Ok(first_characters(&rendered, max_chars).to_vec()),
        (Some(_), _) => Err("printf: a precision applies only to strings".to_owned()),
    }
}

fn signed(number: i64, digits: &str) -> Vec<u8> {
    let sign = if number < 0 { "-" } else { "" };
    format!("{sign}{digits}").into_bytes()
}

fn hex(text: &[u8], digits: &[u8; 16]) -> Vec<u8> {
    let encode = |byte: &u8| [digits[usize::from(byte >> 4)], digits[usize::from(byte & 15)]];
    text.iter().flat_map(encode).collect()
}

fn parse_spec(mut rest: &[u8]) -> Result<(FormatSpec, &[u8]), String> {
    let mut spec = FormatSpec::default();
    while let Some((flag, after)) = rest.split_first() {
        match flag {
            b'-' => spec.left = true,
            b'0' => spec.zeros = true,
            b'+' => spec.plus = true,
            _ => break,
        }
        rest = after;
    }
    (spec.width, rest) = parse_width(rest)?;
    if let Some(after) = rest.strip_prefix(b".") {
        let (precision, after) = parse_width(after)?;
        (spec.precision, rest) = (Some(precision), after);
    }
    Ok((spec, rest))
}

fn parse_width(text: &[u8]) -> Result<(usize, &[u8]), String> {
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

fn first_characters(text: &[u8], max_chars: usize) -> &[u8] {
    let starts = text.iter().enumerate().filter(|(_, byte)| **byte & 0xc0 != 0x80);
    let end = starts.map(|(at, _)| at).nth(max_chars);
    &text[..end.unwrap_or(text.len())]
}

fn pad(out: &mut Vec<u8>, rendered: &[u8], spec: &FormatSpec, is_number: bool) {
    let length = rendered.iter().filter(|byte| **byte & 0xc0 != 0x80).count();
    let missing = spec.width.saturating_sub(length);
    if spec.left {
        out.extend(rendered);
        out.resize(out.len() + missing, b' ');
        return;
    }
    let (sign, digits) = match rendered {
        [b'-' | b'+', digits @ ..] if is_number && spec.zeros => {
            rendered.split_at(rendered.len() - digits.len())
        }
        rendered => (&[][..], rendered),
    };
    out.extend(sign);
    out.resize(out.len() + missing, if spec.zeros { b'0' } else { b' ' });
    out.extend(digits);
}
