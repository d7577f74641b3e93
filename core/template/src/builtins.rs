//! Go's built-in functions, for scalar values.

use crate::{Object, Value, VerbMismatch, escape, printf};
use std::cmp::Ordering;

/// The names of the built-in functions. The interpreter evaluates `and` and `or` itself, to short-circuit them.
pub(crate) const BUILTINS: [&str; 18] = [
    "and", "or", "not", "eq", "ne", "lt", "le", "gt", "ge", "len", "index", "slice", "print", "printf",
    "println", "html", "js", "urlquery",
];

/// Calls a built-in function. Unlike in Go, `index` and `slice` do not fail if an index is out of range, so
/// that a template works for strings of any length.
pub fn call_builtin<'v, O: Object>(
    function: &str,
    arguments: &[Value<'v, O>],
) -> Result<Value<'v, O>, String> {
    let text = |bytes: Vec<u8>| Value::Text(bytes.into());
    Ok(match (function, arguments) {
        ("not", [value]) => Value::Bool(!value.is_true()),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            let mut is_equal = false;
            for other in others {
                is_equal |= compare(first, other)?.is_eq();
            }
            Value::Bool(is_equal)
        }
        ("ne", [left, right]) => Value::Bool(compare(left, right)?.is_ne()),
        ("lt", [left, right]) => Value::Bool(compare(left, right)?.is_lt()),
        ("le", [left, right]) => Value::Bool(compare(left, right)?.is_le()),
        ("gt", [left, right]) => Value::Bool(compare(left, right)?.is_gt()),
        ("ge", [left, right]) => Value::Bool(compare(left, right)?.is_ge()),
        ("len", [Value::Text(bytes)]) => Value::from_usize(bytes.len()),
        ("index", [Value::Text(bytes), Value::Int(index)]) => {
            let byte = usize::try_from(*index).ok().and_then(|index| bytes.get(index));
            Value::Int(byte.copied().unwrap_or_default().into())
        }
        ("slice", [Value::Text(bytes), bounds @ ..]) if bounds.len() <= 2 => {
            text(slice(bytes, bounds).to_vec())
        }
        ("print", values) => text(print(values)),
        ("println", values) => text(println(values)),
        ("printf", [Value::Text(format), values @ ..]) => text(printf(format, values, VerbMismatch::Fail)?),
        ("html", values) => text(escape::html(&print(values))),
        ("js", values) => text(escape::js(&print(values))),
        ("urlquery", values) => text(escape::url_query(&print(values))),
        _ => return Err(format!("wrong number or types of arguments for {function}")),
    })
}

/// Returns the items between an optional start and an optional end, both clamped to the length.
pub fn slice<'a, T, O>(items: &'a [T], bounds: &[Value<'_, O>]) -> &'a [T] {
    let bound = |index: usize, default: usize| match bounds.get(index) {
        Some(Value::Int(bound)) => usize::try_from(*bound).unwrap_or(0).min(items.len()),
        _ => default,
    };
    items.get(bound(0, 0)..bound(1, items.len())).unwrap_or_default()
}

fn compare<O>(left: &Value<'_, O>, right: &Value<'_, O>) -> Result<Ordering, String> {
    let ordering = match (left, right) {
        (Value::Text(left), Value::Text(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Int(left), Value::Int(right)) => Some(left.cmp(right)),
        (Value::Int(left), Value::Float(right)) => (*left as f64).partial_cmp(right),
        (Value::Float(left), Value::Int(right)) => left.partial_cmp(&(*right as f64)),
        (Value::Float(left), Value::Float(right)) => left.partial_cmp(right),
        _ => None,
    };
    ordering.ok_or_else(|| "cannot compare values of different types; quote strings, as in \"1\"".to_owned())
}

/// Concatenates values like Go's `print`: with a space between two neighbours if neither is a string.
fn print<O: Object>(values: &[Value<'_, O>]) -> Vec<u8> {
    let mut out = Vec::new();
    let is_text = |value: &Value<'_, O>| matches!(value, Value::Text(_));
    for (index, value) in values.iter().enumerate() {
        if index > 0 && !is_text(value) && !is_text(&values[index - 1]) {
            out.push(b' ');
        }
        out.extend(&*value.to_bytes());
    }
    out
}

fn println<O: Object>(values: &[Value<'_, O>]) -> Vec<u8> {
    let texts: Vec<_> = values.iter().map(Value::to_bytes).collect();
    let mut out = texts.join(&b' ');
    out.push(b'\n');
    out
}
