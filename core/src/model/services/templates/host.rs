//! Supplies a task's values and Swarm's functions to the template engine.

use super::{
    PayloadContext, TemplateContext,
    fields::{Field, Object},
};
use crate::model::{Labels, PayloadKind};
use shoal_template::{Entries, Host, call_builtin};
use std::fmt;

/// The data of one expansion.
pub(super) struct TaskHost<'v> {
    pub(super) context: &'v TemplateContext,
    /// Present when a secret or config is expanded.
    pub(super) payloads: Option<&'v PayloadContext<'v>>,
}

/// A value that has fields.
#[derive(Clone, Copy, Debug)]
pub(super) enum Composite<'v> {
    Object(Object),
    Labels(&'v Labels),
}

type Value<'v> = shoal_template::Value<'v, Composite<'v>>;

impl<'v> Host<'v> for TaskHost<'v> {
    type Object = Composite<'v>;

    fn root(&self) -> Value<'v> {
        Value::Object(Composite::Object(Object::Root))
    }

    fn field(&self, value: Value<'v>, path: &[String]) -> Result<Value<'v>, String> {
        path.iter().try_fold(value, |value, name| {
            self.member(&value, name)
                .ok_or_else(|| format!("unknown field {name:.40}"))
        })
    }

    fn entries(&self, value: Value<'v>) -> Result<Entries<'v, Composite<'v>>, String> {
        let Value::Object(Composite::Labels(labels)) = value else {
            return Err("range expects labels or a number".to_owned());
        };
        Ok(Box::new(labels.iter().map(|(key, value)| {
            (key.as_str().into(), value.as_str().into())
        })))
    }

    /// Calls a template function. Errors never contain the arguments, which may be secret.
    fn call(&self, function: &str, arguments: &[Value<'v>]) -> Result<Value<'v>, String> {
        let is_object = |value: &Value<'v>| matches!(value, Value::Object(Composite::Object(_)));
        Ok(match (function, arguments, self.payloads) {
            ("len", [Value::Object(Composite::Labels(labels))], _) => Value::from_usize(labels.len()),
            ("index", [Value::Object(Composite::Labels(labels)), Value::Text(key)], _) => {
                label(labels, std::str::from_utf8(key).unwrap_or_default())
            }
            ("printf", values, _) if values.iter().any(is_object) => {
                return Err("printf takes text, numbers and labels, found an object".to_owned());
            }
            ("join", [separator, values @ ..], _) => {
                let texts: Vec<_> = values.iter().map(Value::to_bytes).collect();
                Value::Text(texts.join(&*separator.to_bytes()).into())
            }
            ("secret", [target], Some(payloads)) => {
                Value::Text(payloads.content(PayloadKind::Secret, &target.to_text())?.into())
            }
            ("config", [target], Some(payloads)) => {
                Value::Text(payloads.content(PayloadKind::Config, &target.to_text())?.into())
            }
            // `env` sees only the spec's variables: the image's environment is not known here.
            ("env", [name], Some(payloads)) => payloads
                .env
                .get(&name.to_text())
                .map_or("", String::as_str)
                .into(),
            _ => call_builtin(function, arguments)?,
        })
    }
}

impl<'v> TaskHost<'v> {
    fn member(&self, value: &Value<'v>, name: &str) -> Option<Value<'v>> {
        match value {
            Value::Object(Composite::Object(object)) => Some(match object.field(name)? {
                Field::Object(object) => Value::Object(Composite::Object(object)),
                Field::Labels => Value::Object(Composite::Labels(&self.context.labels)),
                Field::Text(field) => self.context.text(field).into(),
            }),
            Value::Object(Composite::Labels(labels)) => Some(label(labels, name)),
            _ => None,
        }
    }
}

/// Returns a label's value, or an empty string if it is missing. Swarm fails instead if the key is written as
/// a field.
fn label<'v>(labels: &'v Labels, key: &str) -> Value<'v> {
    labels.get(key).map_or("", String::as_str).into()
}

impl shoal_template::Object for Composite<'_> {
    fn is_empty(&self) -> bool {
        matches!(self, Self::Labels(labels) if labels.is_empty())
    }

    fn size(&self) -> usize {
        match self {
            Self::Object(_) => 0,
            Self::Labels(labels) => labels
                .iter()
                .map(|(key, value)| key.len() + value.len() + 2)
                .sum(),
        }
    }
}

impl fmt::Display for Composite<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Only labels are printable. The static check rejects printing other objects wherever it knows the
        // type.
        let Self::Labels(labels) = self else {
            return Ok(());
        };
        let pairs: Vec<_> = labels
            .iter()
            .map(|(key, value)| format!("{key}:{value}"))
            .collect();
        write!(f, "map[{}]", pairs.join(" "))
    }
}
