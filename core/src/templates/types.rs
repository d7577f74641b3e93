//! The template type system: objects with their fields, and functions with their signatures.
//!
//! Types are known before any task exists, so a wrong name is rejected in every branch, taken or not.

/// The static type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Object(Object),
    Labels,
    Text,
    Number,
    Bool,
    /// Not known until the template is expanded.
    Any,
}

impl ValueType {
    pub(super) fn name(self) -> &'static str {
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

/// The objects that templates can refer to. Each is a singleton, so it carries no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Object {
    /// The initial dot, and `$`.
    Root,
    Service,
    Node,
    Platform,
    Task,
}

/// A string field of the template context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TextField {
    ServiceId,
    ServiceName,
    NodeId,
    NodeHostname,
    NodeOs,
    NodeArchitecture,
    TaskId,
    TaskName,
    TaskSlot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Object(Object),
    Labels,
    Text(TextField),
}

impl Field {
    pub(super) fn kind(self) -> ValueType {
        match self {
            Self::Object(object) => ValueType::Object(object),
            Self::Labels => ValueType::Labels,
            Self::Text(_) => ValueType::Text,
        }
    }
}

const FIELDS: [(Object, &str, Field); 14] = [
    (Object::Root, "Service", Field::Object(Object::Service)),
    (Object::Root, "Node", Field::Object(Object::Node)),
    (Object::Root, "Task", Field::Object(Object::Task)),
    (Object::Service, "ID", Field::Text(TextField::ServiceId)),
    (Object::Service, "Name", Field::Text(TextField::ServiceName)),
    (Object::Service, "Labels", Field::Labels),
    (Object::Node, "ID", Field::Text(TextField::NodeId)),
    (Object::Node, "Hostname", Field::Text(TextField::NodeHostname)),
    (Object::Node, "Platform", Field::Object(Object::Platform)),
    (Object::Platform, "OS", Field::Text(TextField::NodeOs)),
    (
        Object::Platform,
        "Architecture",
        Field::Text(TextField::NodeArchitecture),
    ),
    (Object::Task, "ID", Field::Text(TextField::TaskId)),
    (Object::Task, "Name", Field::Text(TextField::TaskName)),
    (Object::Task, "Slot", Field::Text(TextField::TaskSlot)),
];

impl Object {
    pub(super) fn field(self, name: &str) -> Option<Field> {
        let mut fields = FIELDS.iter();
        let found = fields.find(|(object, field, _)| (*object, *field) == (self, name));
        found.map(|(.., field)| *field)
    }
}

/// The list of valid fields, for error messages.
pub(super) const FIELD_NAMES: &str = ".Service.ID, .Service.Name, .Service.Labels, .Node.ID, .Node.Hostname, \
    .Node.Platform.OS, .Node.Platform.Architecture, .Task.ID, .Task.Name, .Task.Slot";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    And,
    Or,
    Not,
    Len,
    Index,
    Slice,
    Print,
    Println,
    Printf,
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    Html,
    Js,
    UrlQuery,
    Join,
    Secret,
    Config,
    Env,
}

/// Each function with its minimum and maximum argument count. These are Go's functions and Swarm's `join`;
/// the last three, also Swarm's, are available only in secrets and configs.
const FUNCTIONS: [(&str, Function, usize, usize); 22] = [
    ("and", Function::And, 1, MANY),
    ("or", Function::Or, 1, MANY),
    ("not", Function::Not, 1, 1),
    ("len", Function::Len, 1, 1),
    ("index", Function::Index, 2, 2),
    ("slice", Function::Slice, 1, 3),
    ("print", Function::Print, 0, MANY),
    ("println", Function::Println, 0, MANY),
    ("printf", Function::Printf, 1, MANY),
    ("eq", Function::Eq, 2, MANY),
    ("ne", Function::Ne, 2, 2),
    ("lt", Function::Lt, 2, 2),
    ("le", Function::Le, 2, 2),
    ("gt", Function::Gt, 2, 2),
    ("ge", Function::Ge, 2, 2),
    ("html", Function::Html, 1, MANY),
    ("js", Function::Js, 1, MANY),
    ("urlquery", Function::UrlQuery, 1, MANY),
    ("join", Function::Join, 1, MANY),
    ("secret", Function::Secret, 1, 1),
    ("config", Function::Config, 1, 1),
    ("env", Function::Env, 1, 1),
];

const MANY: usize = usize::MAX;

impl Function {
    pub(super) fn named(name: &str, payload: bool) -> Option<Self> {
        let found = FUNCTIONS.iter().find(|(known, ..)| *known == name);
        let function = found.map(|(_, function, ..)| *function);
        function.filter(|function| payload || !matches!(function, Self::Secret | Self::Config | Self::Env))
    }

    /// Returns the result type for these argument types, or an error if they do not match.
    pub(super) fn result_type(self, arguments: &[ValueType]) -> Result<ValueType, String> {
        let found = FUNCTIONS.iter().find(|(_, function, ..)| *function == self);
        let (name, min, max) = found.map_or(("", 0, MANY), |(name, _, min, max)| (*name, *min, *max));
        if !(min..=max).contains(&arguments.len()) {
            let expected = match (min, max) {
                (min, MANY) => format!("at least {min}"),
                (min, max) if min == max => min.to_string(),
                (min, max) => format!("{min} to {max}"),
            };
            return Err(format!(
                "{name} takes {expected} values, found {}",
                arguments.len()
            ));
        }
        let reject = |expected: &str, found: ValueType| {
            Err(format!("{name} takes {expected}, found {}", found.name()))
        };
        let takes =
            |kind: ValueType, allowed: &[ValueType]| kind == ValueType::Any || allowed.contains(&kind);
        let first = arguments.first().copied().unwrap_or(ValueType::Any);
        match self {
            Self::And | Self::Or => {
                let same = arguments.iter().all(|kind| *kind == first);
                return Ok(if same { first } else { ValueType::Any });
            }
            Self::Not => return Ok(ValueType::Bool),
            Self::Len if !takes(first, &[ValueType::Text, ValueType::Labels]) => {
                return reject("text or labels", first);
            }
            Self::Len => return Ok(ValueType::Number),
            Self::Index => return index(first, arguments[1]),
            Self::Slice if !takes(first, &[ValueType::Text]) => return reject("text", first),
            Self::Slice => {
                let wrong = arguments[1..]
                    .iter()
                    .find(|kind| !takes(**kind, &[ValueType::Number]));
                if let Some(wrong) = wrong {
                    return reject("numbers after the text", *wrong);
                }
            }
            Self::Eq | Self::Ne | Self::Lt | Self::Le | Self::Gt | Self::Ge => {
                return self.comparison(name, arguments);
            }
            Self::Printf | Self::Join | Self::Secret | Self::Config | Self::Env => {
                let texts = if self == Self::Join {
                    arguments
                } else {
                    &arguments[..1]
                };
                if let Some(wrong) = texts.iter().find(|kind| !takes(**kind, &[ValueType::Text])) {
                    return reject("text", *wrong);
                }
            }
            Self::Print | Self::Println | Self::Html | Self::Js | Self::UrlQuery => {}
        }
        if let Some(object) = arguments.iter().find(|kind| matches!(kind, ValueType::Object(_))) {
            return reject("text, numbers and labels", *object);
        }
        Ok(ValueType::Text)
    }

    fn comparison(self, name: &str, arguments: &[ValueType]) -> Result<ValueType, String> {
        let ordered = !matches!(self, Self::Eq | Self::Ne);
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
                let (one, other) = (first.name(), other.name());
                Err(format!(
                    "{name} compares {one} with {other}; quote strings, as in \"1\""
                ))
            }
            None => Ok(ValueType::Bool),
        }
    }
}

fn index(of: ValueType, by: ValueType) -> Result<ValueType, String> {
    match (of, by) {
        (ValueType::Labels, ValueType::Text | ValueType::Any) => Ok(ValueType::Text),
        (ValueType::Text, ValueType::Number | ValueType::Any) => Ok(ValueType::Number),
        (ValueType::Any, ValueType::Text | ValueType::Number | ValueType::Any) => Ok(ValueType::Any),
        (of, by) => {
            let (of, by) = (of.name(), by.name());
            Err(format!(
                "index takes labels and text, or text and a number, found {of} and {by}"
            ))
        }
    }
}
