//! Renders the log option `tag`, a Go template over a container's names.

use super::LogOrigin;
use shoal_template::{
    Dialect, Entries, Error, Host, Limits, Object, Syntax, Template, Unchecked, Value, call_builtin,
};
use std::fmt;

const DIALECT: Dialect = Dialect {
    syntax: Syntax::Extended,
    functions: &["lower", "truncate", "upper"],
    keeps_foreign_actions: false,
};

/// A tag is repeated on every line, so it is short.
const LIMITS: Limits = Limits {
    work: 1 << 20,
    output_bytes: 4096,
};

pub(super) fn render(text: &str, origin: &LogOrigin) -> Result<String, Error> {
    let template = Template::parse(text, DIALECT, &Unchecked)?;
    let mut limits = LIMITS;
    let output = template.render(&TagHost(origin), &mut limits)?;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

struct TagHost<'v>(&'v LogOrigin);

#[derive(Clone, Copy, Debug)]
enum TagObject {
    Root,
    Labels,
}

type TagValue<'v> = Value<'v, TagObject>;

impl fmt::Display for TagObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Root => "<container>",
            Self::Labels => "<labels>",
        })
    }
}

impl Object for TagObject {
    fn is_empty(&self) -> bool {
        false
    }

    fn size(&self) -> usize {
        0
    }
}

impl<'v> TagHost<'v> {
    fn root_field(&self, name: &str) -> Result<TagValue<'v>, String> {
        let origin = self.0;
        let short = |id: &str| {
            id.trim_start_matches("sha256:")
                .chars()
                .take(12)
                .collect::<String>()
        };
        Ok(match name {
            "ID" => short(&origin.id).into(),
            "FullID" | "ContainerID" => origin.id.as_str().into(),
            "Name" => origin.name.as_str().into(),
            "ContainerName" => format!("/{}", origin.name).into(),
            "ImageID" => short(&origin.image_id).into(),
            "ImageFullID" | "ContainerImageID" => origin.image_id.as_str().into(),
            "ImageName" | "ContainerImageName" => origin.image_name.as_str().into(),
            "Command" => origin.command.join(" ").into(),
            "Hostname" => origin.hostname.as_str().into(),
            "DaemonName" => "docker".into(),
            "ContainerLabels" => Value::Object(TagObject::Labels),
            _ => return Err(format!("the field .{name} is not supported in a log tag")),
        })
    }

    fn label(&self, name: &str) -> Option<TagValue<'v>> {
        self.0.labels.get(name).map(|value| value.as_str().into())
    }
}

impl<'v> Host<'v> for TagHost<'v> {
    type Object = TagObject;

    fn root(&self) -> TagValue<'v> {
        Value::Object(TagObject::Root)
    }

    fn field(&self, value: TagValue<'v>, path: &[String]) -> Result<TagValue<'v>, String> {
        path.iter().try_fold(value, |value, name| match value {
            Value::Object(TagObject::Root) => self.root_field(name),
            Value::Object(TagObject::Labels) => Ok(self.label(name).unwrap_or(Value::Nil)),
            _ => Err(format!("there is no field .{name}")),
        })
    }

    fn entries(&self, value: TagValue<'v>) -> Result<Entries<'v, TagObject>, String> {
        let Value::Object(TagObject::Labels) = value else {
            return Err("only .ContainerLabels has entries".to_owned());
        };
        let labels = self.0.labels.iter();
        Ok(Box::new(labels.map(|(name, value)| {
            (name.as_str().into(), value.as_str().into())
        })))
    }

    fn call(&self, function: &str, arguments: &[TagValue<'v>]) -> Result<TagValue<'v>, String> {
        Ok(match (function, arguments) {
            ("index", [Value::Object(TagObject::Labels), name]) => {
                self.label(&name.to_text()).unwrap_or_else(|| "".into())
            }
            ("lower", [text]) => text.to_text().to_lowercase().into(),
            ("upper", [text]) => text.to_text().to_uppercase().into(),
            ("truncate", [text, Value::Int(length)]) => {
                let length = usize::try_from(*length).unwrap_or(0);
                text.to_text().chars().take(length).collect::<String>().into()
            }
            _ => return call_builtin(function, arguments),
        })
    }
}
