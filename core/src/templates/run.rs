//! Executes a parsed template with a task's context.
//!
//! Both the work and the output are bounded, so a template with loops costs a manager no more than a large
//! literal text.

use super::TemplateContext;
use super::parse::{Branch, Command, Node, Operand, Pipeline, error_at};
use super::print;
use super::types::{Field, Function, Object};
use crate::model::Labels;
use std::{borrow::Cow, cell::Cell, cmp::Ordering};

/// Work limit of one template, in bytes processed. Takes a few tenths of a second, and exceeds the needs of
/// any real config.
const MAX_WORK: usize = 64 << 20;
/// Fixed cost of each step, in addition to its bytes.
const STEP_COST: usize = 64;

#[derive(Clone, Debug)]
pub(super) enum Value<'v> {
    Object(Object),
    Labels(&'v Labels),
    Text(Cow<'v, [u8]>),
    Number(i64),
    Bool(bool),
}

/// The callback behind `secret`, `config` and `env`.
pub(super) type Lookup<'v> = dyn Fn(Function, &str) -> Result<Cow<'v, [u8]>, String> + 'v;

/// The inputs and output limit of an expansion.
pub(super) struct Sources<'v> {
    pub(super) context: &'v TemplateContext,
    pub(super) lookup: &'v Lookup<'v>,
    /// Maximum output size in bytes.
    pub(super) max_bytes: usize,
}

struct Interpreter<'v> {
    sources: &'v Sources<'v>,
    text: &'v str,
    variables: Vec<Value<'v>>,
    work: usize,
    out: Vec<u8>,
}

enum Flow {
    Next,
    Break,
    Continue,
}

/// Expands a parsed template. Errors name the failing action and never contain secret data.
pub(super) fn run<'v>(
    text: &'v str,
    nodes: &'v [Node<'v>],
    sources: &'v Sources<'v>,
) -> Result<Vec<u8>, String> {
    let mut run = Interpreter {
        sources,
        text,
        variables: Vec::new(),
        work: sources
            .context
            .work
            .as_ref()
            .map_or(MAX_WORK, Cell::get)
            .min(MAX_WORK),
        out: Vec::new(),
    };
    let result = run.nodes(nodes, &Value::Object(Object::Root));
    if let Some(work) = &sources.context.work {
        work.set(run.work);
    }
    result.map(|_| run.out)
}

impl<'v> Interpreter<'v> {
    fn nodes(&mut self, nodes: &'v [Node<'v>], dot: &Value<'v>) -> Result<Flow, String> {
        let scope_len = self.variables.len();
        for node in nodes {
            let flow = match node {
                Node::Text(text) => self.write(text.as_bytes()).map(|()| Flow::Next)?,
                Node::Output(pipeline) => {
                    let value = self.pipeline(pipeline, dot)?;
                    if pipeline.variables.indices.is_empty() {
                        let rendered = print::text(&value);
                        self.write(&rendered)
                            .map_err(|reason| self.at(pipeline, &reason))?;
                    }
                    Flow::Next
                }
                Node::Conditional {
                    sets_dot,
                    branches,
                    otherwise,
                } => self.conditional((*sets_dot, branches, otherwise), dot)?,
                Node::Range {
                    over,
                    body,
                    otherwise,
                } => self.range(over, (body, otherwise), dot)?,
                Node::Break => Flow::Break,
                Node::Continue => Flow::Continue,
            };
            if !matches!(flow, Flow::Next) {
                self.variables.truncate(scope_len);
                return Ok(flow);
            }
        }
        // Variables go out of scope at the end of their block.
        self.variables.truncate(scope_len);
        Ok(Flow::Next)
    }

    fn conditional(
        &mut self,
        (sets_dot, branches, otherwise): (bool, &'v [Branch<'v>], &'v [Node<'v>]),
        dot: &Value<'v>,
    ) -> Result<Flow, String> {
        let scope_len = self.variables.len();
        let mut taken = None;
        for (pipeline, body) in branches {
            let value = self.pipeline(pipeline, dot)?;
            if is_true(&value) {
                taken = Some((body, value));
                break;
            }
        }
        let flow = match &taken {
            Some((body, value)) => self.nodes(body, if sets_dot { value } else { dot }),
            None => self.nodes(otherwise, dot),
        };
        self.variables.truncate(scope_len);
        flow
    }

    fn range(
        &mut self,
        over: &'v Pipeline<'v>,
        (body, otherwise): (&'v [Node<'v>], &'v [Node<'v>]),
        dot: &Value<'v>,
    ) -> Result<Flow, String> {
        let scope_len = self.variables.len();
        let value = self.pipeline(over, dot)?;
        let text = |text: &'v String| Value::Text(text.as_bytes().into());
        let items: Box<dyn Iterator<Item = (Value<'v>, Value<'v>)> + 'v> = match value {
            Value::Labels(labels) => {
                Box::new(labels.iter().map(move |(key, value)| (text(key), text(value))))
            }
            Value::Number(count) => Box::new((0..count).map(|n| (Value::Number(n), Value::Number(n)))),
            Value::Object(_) | Value::Text(_) | Value::Bool(_) => {
                return Err(self.at(over, "range expects labels or a number"));
            }
        };
        let loop_scope_len = self.variables.len();
        let mut is_empty = true;
        for (key, item) in items {
            is_empty = false;
            self.charge(0).map_err(|reason| self.at(over, &reason))?;
            let values = match over.variables.indices.len() {
                2 => vec![key, item.clone()],
                _ => vec![item.clone()],
            };
            for (at, value) in over.variables.indices.iter().zip(values) {
                self.variables[*at] = value;
            }
            let flow = self.nodes(body, &item)?;
            self.variables.truncate(loop_scope_len);
            if matches!(flow, Flow::Break) {
                break;
            }
        }
        if is_empty {
            self.nodes(otherwise, dot)?;
        }
        self.variables.truncate(scope_len);
        Ok(Flow::Next)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.charge(bytes.len())?;
        if self.out.len() + bytes.len() > self.sources.max_bytes {
            let max_kib = self.sources.max_bytes >> 10;
            return Err(format!(
                "expected at most {max_kib} KiB after template expansion, found more"
            ));
        }
        self.out.extend(bytes);
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        let left = self.work.checked_sub(STEP_COST + bytes);
        self.work = left.ok_or("the template exceeds its work limit: too many loop iterations")?;
        Ok(())
    }

    fn at(&self, pipeline: &Pipeline<'_>, reason: &str) -> String {
        error_at(self.text, &pipeline.span, reason)
    }

    /// Evaluates a pipeline and assigns the value to its variables.
    fn pipeline(&mut self, pipeline: &'v Pipeline<'v>, dot: &Value<'v>) -> Result<Value<'v>, String> {
        let value = self
            .commands(pipeline, dot)
            .map_err(|reason| self.at(pipeline, &reason))?;
        for at in &pipeline.variables.indices {
            if pipeline.variables.are_new {
                self.variables.push(value.clone());
            } else {
                self.variables[*at] = value.clone();
            }
        }
        Ok(value)
    }

    fn commands(&mut self, pipeline: &'v Pipeline<'v>, dot: &Value<'v>) -> Result<Value<'v>, String> {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(match command {
                Command::Value(operand) => self.operand(operand, dot)?,
                Command::Call(function @ (Function::And | Function::Or), operands) => {
                    self.short_circuit(*function == Function::And, operands, piped, dot)?
                }
                Command::Call(function, operands) => {
                    let mut values = Vec::with_capacity(operands.len() + 1);
                    for operand in operands {
                        values.push(self.operand(operand, dot)?);
                    }
                    values.extend(piped);
                    let value = self.call(*function, &values)?;
                    self.charge(size(&value))?;
                    value
                }
            });
        }
        piped.ok_or_else(|| "expected a value, found none".to_owned())
    }

    /// Evaluates `and` or `or` with short-circuiting, as in Go.
    fn short_circuit(
        &mut self,
        is_and: bool,
        operands: &'v [Operand<'v>],
        piped: Option<Value<'v>>,
        dot: &Value<'v>,
    ) -> Result<Value<'v>, String> {
        let mut last = None;
        for operand in operands {
            let value = self.operand(operand, dot)?;
            if is_true(&value) != is_and {
                return Ok(value);
            }
            last = Some(value);
        }
        piped
            .or(last)
            .ok_or_else(|| "expected a value, found none".to_owned())
    }

    fn operand(&mut self, operand: &'v Operand<'v>, dot: &Value<'v>) -> Result<Value<'v>, String> {
        let (value, names) = match operand {
            Operand::Text(text) => (Value::Text(text.as_bytes().into()), &[][..]),
            Operand::Number(number) => (Value::Number(*number), &[][..]),
            Operand::Bool(value) => (Value::Bool(*value), &[][..]),
            Operand::Group(pipeline) => (self.commands(pipeline, dot)?, &[][..]),
            Operand::Dot(names) => (dot.clone(), names.as_slice()),
            Operand::Root(names) => (Value::Object(Object::Root), names.as_slice()),
            Operand::Variable(at, names) => (self.variables[*at].clone(), names.as_slice()),
        };
        let mut value = value;
        for name in names {
            value = self.field(&value, name)?;
        }
        self.charge(size(&value))?;
        Ok(value)
    }

    fn field(&self, value: &Value<'v>, name: &str) -> Result<Value<'v>, String> {
        let context = self.sources.context;
        match value {
            Value::Object(object) => match object.field(name) {
                Some(Field::Object(object)) => Ok(Value::Object(object)),
                Some(Field::Labels) => Ok(Value::Labels(&context.labels)),
                Some(Field::Text(field)) => Ok(Value::Text(context.text(field).as_bytes().into())),
                None => Err(format!("unknown field {name:.40}")),
            },
            Value::Labels(labels) => Ok(label(labels, name.as_bytes())),
            Value::Text(_) | Value::Number(_) | Value::Bool(_) => Err(format!("unknown field {name:.40}")),
        }
    }

    fn call(&self, function: Function, values: &[Value<'v>]) -> Result<Value<'v>, String> {
        let name = |value: &Value<'v>| String::from_utf8_lossy(&print::text(value)).into_owned();
        Ok(match (function, values) {
            (Function::Not, [value]) => Value::Bool(!is_true(value)),
            (Function::Len, [Value::Text(text)]) => number(text.len()),
            (Function::Len, [Value::Labels(labels)]) => number(labels.len()),
            (Function::Index, [Value::Labels(labels), Value::Text(key)]) => label(labels, key),
            (Function::Index, [Value::Text(text), Value::Number(at)]) => {
                let byte = usize::try_from(*at).ok().and_then(|at| text.get(at));
                // An index out of range yields zero, just as a missing label yields an empty string.
                Value::Number(byte.copied().unwrap_or_default().into())
            }
            (Function::Slice, [Value::Text(text), ends @ ..]) => Value::Text(slice(text, ends).into()),
            (Function::Print, values) => Value::Text(print::spaced(values, false).into()),
            (Function::Println, values) => Value::Text(print::spaced(values, true).into()),
            (Function::Printf, [Value::Text(format), values @ ..]) => {
                Value::Text(print::printf(format, values)?.into())
            }
            (Function::Eq, [first, others @ ..]) => {
                let mut is_equal = false;
                for other in others {
                    is_equal |= compare(first, other)? == Ordering::Equal;
                }
                Value::Bool(is_equal)
            }
            (Function::Ne, [one, other]) => Value::Bool(compare(one, other)?.is_ne()),
            (Function::Lt, [one, other]) => Value::Bool(compare(one, other)?.is_lt()),
            (Function::Le, [one, other]) => Value::Bool(compare(one, other)?.is_le()),
            (Function::Gt, [one, other]) => Value::Bool(compare(one, other)?.is_gt()),
            (Function::Ge, [one, other]) => Value::Bool(compare(one, other)?.is_ge()),
            (Function::Html | Function::Js | Function::UrlQuery, values) => {
                Value::Text(print::escaped(function, &print::spaced(values, false)).into())
            }
            (Function::Join, [separator, texts @ ..]) => {
                let texts: Vec<_> = texts.iter().map(print::text).collect();
                Value::Text(texts.join(&*print::text(separator)).into())
            }
            (Function::Secret | Function::Config | Function::Env, [value]) => {
                Value::Text((self.sources.lookup)(function, &name(value))?)
            }
            _ => return Err("wrong argument types".to_owned()),
        })
    }
}

fn number(count: usize) -> Value<'static> {
    Value::Number(i64::try_from(count).unwrap_or(i64::MAX))
}

/// Returns a label's value, or an empty string if it is missing. Swarm fails instead if the key is written as
/// a field.
fn label<'v>(labels: &'v Labels, key: &[u8]) -> Value<'v> {
    let key = std::str::from_utf8(key).unwrap_or_default();
    Value::Text(labels.get(key).map_or(&[][..], |value| value.as_bytes()).into())
}

/// Slices `text`, clamping the bounds so that a template works for any length. Go fails instead.
fn slice(text: &[u8], ends: &[Value<'_>]) -> Vec<u8> {
    let end = |value: Option<&Value<'_>>, default: usize| match value {
        Some(Value::Number(at)) => usize::try_from(*at).unwrap_or(0).min(text.len()),
        _ => default,
    };
    let (from, to) = (end(ends.first(), 0), end(ends.get(1), text.len()));
    text.get(from..to).unwrap_or_default().to_vec()
}

fn compare(one: &Value<'_>, other: &Value<'_>) -> Result<Ordering, String> {
    match (one, other) {
        (Value::Text(one), Value::Text(other)) => Ok(one.cmp(other)),
        (Value::Number(one), Value::Number(other)) => Ok(one.cmp(other)),
        (Value::Bool(one), Value::Bool(other)) => Ok(one.cmp(other)),
        _ => Err("cannot compare values of different types; quote strings, as in \"1\"".to_owned()),
    }
}

/// Returns Go's truth value: true for anything that is not empty or zero.
fn is_true(value: &Value<'_>) -> bool {
    match value {
        Value::Object(_) => true,
        Value::Labels(labels) => !labels.is_empty(),
        Value::Text(text) => !text.is_empty(),
        Value::Number(number) => *number != 0,
        Value::Bool(value) => *value,
    }
}

/// Returns the approximate cost of copying a value, in bytes.
fn size(value: &Value<'_>) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Labels(labels) => labels
            .iter()
            .map(|(key, value)| key.len() + value.len() + 2)
            .sum(),
        Value::Object(_) | Value::Number(_) | Value::Bool(_) => 0,
    }
}
