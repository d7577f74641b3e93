//! The static check of task templates.
//!
//! Types are known before any task exists, so a wrong name is rejected in every branch, taken or not.

use super::fields::{FIELD_NAMES, Field, Object};
use shoal_template::{Literal, TypeCheck};

/// Checks the fields and function arguments of a task template.
pub(super) struct TaskTypes;

/// The static type of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ValueType {
    Object(Object),
    Labels,
    Text,
    Number,
    Bool,
    /// Not known until the template is expanded.
    #[default]
    Any,
}

impl ValueType {
    fn name(self) -> &'static str {
        match self {
            Self::Object(_) => "an object",
            Self::Labels => "labels",
            Self::Text => "text",
            Self::Number => "a number",
            Self::Bool => "true or false",
            Self::Any => "a value",
        }
    }
}

impl TypeCheck for TaskTypes {
    type Type = ValueType;

    fn root(&self) -> ValueType {
        ValueType::Object(Object::Root)
    }

    fn literal(&self, literal: &Literal) -> ValueType {
        match literal {
            Literal::Text(_) => ValueType::Text,
            Literal::Int(_) | Literal::Float(_) => ValueType::Number,
            Literal::Bool(_) => ValueType::Bool,
            Literal::Nil => ValueType::Any,
        }
    }

    fn field(&self, of: ValueType, name: &str) -> Result<ValueType, String> {
        match of {
            ValueType::Object(object) => match object.field(name).ok_or_else(unknown_field)? {
                Field::Object(object) => Ok(ValueType::Object(object)),
                Field::Labels => Ok(ValueType::Labels),
                Field::Text(_) => Ok(ValueType::Text),
            },
            ValueType::Labels => Ok(ValueType::Text),
            ValueType::Any => Ok(ValueType::Any),
            ValueType::Text | ValueType::Number | ValueType::Bool => {
                Err(format!("{} has no field {name:.40}", of.name()))
            }
        }
    }

    fn call(&self, function: &str, arguments: &[ValueType]) -> Result<ValueType, String> {
        check_count(function, arguments.len())?;
        let expect = |kinds: &[ValueType], allowed: &[ValueType], expected: &str| {
            let wrong = kinds
                .iter()
                .find(|kind| **kind != ValueType::Any && !allowed.contains(kind));
            wrong.map_or(Ok(()), |found| {
                Err(format!("{function} takes {expected}, found {}", found.name()))
            })
        };
        match function {
            "and" | "or" if arguments.iter().all(|kind| *kind == arguments[0]) => return Ok(arguments[0]),
            "and" | "or" => return Ok(ValueType::Any),
            "not" => return Ok(ValueType::Bool),
            "eq" | "ne" | "lt" | "le" | "gt" | "ge" => return comparison(function, arguments),
            "index" => return index(arguments[0], arguments[1]),
            "len" => {
                expect(arguments, &[ValueType::Text, ValueType::Labels], "text or labels")?;
                return Ok(ValueType::Number);
            }
            "slice" => {
                expect(&arguments[..1], &[ValueType::Text], "text")?;
                expect(&arguments[1..], &[ValueType::Number], "numbers after the text")?;
            }
            "join" | "secret" | "config" | "env" => expect(arguments, &[ValueType::Text], "text")?,
            "printf" => expect(&arguments[..1], &[ValueType::Text], "text")?,
            _ => {}
        }
        let printable = [
            ValueType::Text,
            ValueType::Number,
            ValueType::Bool,
            ValueType::Labels,
        ];
        expect(arguments, &printable, "text, numbers and labels")?;
        Ok(ValueType::Text)
    }

    fn range(&self, over: ValueType) -> Result<(ValueType, ValueType), String> {
        match over {
            ValueType::Labels => Ok((ValueType::Text, ValueType::Text)),
            ValueType::Number | ValueType::Any => Ok((over, over)),
            ValueType::Text | ValueType::Bool | ValueType::Object(_) => {
                Err(format!("range expects labels or a number, found {}", over.name()))
            }
        }
    }

    fn output(&self, of: ValueType) -> Result<(), String> {
        match of {
            ValueType::Object(_) => Err(unknown_field()),
            _ => Ok(()),
        }
    }
}

fn unknown_field() -> String {
    format!("unknown template field; expected one of {FIELD_NAMES}")
}

/// Checks the number of a function's arguments.
fn check_count(function: &str, count: usize) -> Result<(), String> {
    let (allowed, expected) = match function {
        "print" | "println" => return Ok(()),
        "not" | "len" | "secret" | "config" | "env" => (1..=1, "1"),
        "index" | "ne" | "lt" | "le" | "gt" | "ge" => (2..=2, "2"),
        "slice" => (1..=3, "1 to 3"),
        "eq" => (2..=usize::MAX, "at least 2"),
        _ => (1..=usize::MAX, "at least 1"),
    };
    if allowed.contains(&count) {
        Ok(())
    } else {
        Err(format!("{function} takes {expected} values, found {count}"))
    }
}

fn comparison(name: &str, arguments: &[ValueType]) -> Result<ValueType, String> {
    let ordered = !matches!(name, "eq" | "ne");
    for kind in arguments {
        let fits = match kind {
            ValueType::Text | ValueType::Number | ValueType::Any => true,
            ValueType::Bool => !ordered,
            ValueType::Labels | ValueType::Object(_) => false,
        };
        if !fits {
            return Err(format!("{name} does not compare {}", kind.name()));
        }
    }
    let mut known = arguments.iter().filter(|kind| **kind != ValueType::Any);
    let first = known.next().copied().unwrap_or(ValueType::Any);
    match known.find(|kind| **kind != first) {
        Some(other) => {
            let one = first.name();
            let other = other.name();
            Err(format!(
                "{name} compares {one} with {other}; quote strings, as in \"1\""
            ))
        }
        None => Ok(ValueType::Bool),
    }
}

fn index(of: ValueType, by: ValueType) -> Result<ValueType, String> {
    match (of, by) {
        (ValueType::Labels, ValueType::Text | ValueType::Any) => Ok(ValueType::Text),
        (ValueType::Text, ValueType::Number | ValueType::Any) => Ok(ValueType::Number),
        (ValueType::Any, ValueType::Text | ValueType::Number | ValueType::Any) => Ok(ValueType::Any),
        (of, by) => {
            let of = of.name();
            let by = by.name();
            Err(format!(
                "index takes labels and text, or text and a number, found {of} and {by}"
            ))
        }
    }
}
