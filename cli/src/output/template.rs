//! The templates of `--format`: Go's text/template (`shoal-template`) over JSON, with Docker's functions.

mod duration;
mod functions;
#[cfg(test)]
mod tests;
mod value;

pub(super) use value::show;

use super::without_nulls;
use anyhow::{Result, anyhow};
use serde_json::Value as Json;
use shoal_template::{Dialect, Entries, Host, Limits, Syntax, Unchecked};
use value::{Data, Value, from_json, to_json};

const DIALECT: Dialect = Dialect {
    syntax: Syntax::Extended,
    functions: &[
        "json", "split", "join", "title", "lower", "upper", "pad", "truncate",
    ],
    keeps_foreign_actions: false,
};

/// The limits for one object. They are far above any real output, and only stop a runaway loop.
const LIMITS: Limits = Limits {
    work: 256 << 20,
    output_bytes: 64 << 20,
};

/// A parsed template.
#[derive(Clone, Debug)]
pub(crate) struct Template(shoal_template::Template);

impl std::str::FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Tabs and line breaks are hard to type in a shell.
        let text = text.replace("\\t", "\t").replace("\\n", "\n");
        let template = shoal_template::Template::parse(&text, DIALECT, &Unchecked);
        template.map(Self).map_err(|error| error.to_string())
    }
}

impl Template {
    /// Renders an inspected object. An unknown top-level field is an error. A null field, or a missing one at a
    /// lower level, prints as `<no value>`.
    pub(crate) fn render(&self, object: &Json) -> Result<String> {
        self.render_as(Subject::Object, object, &without_nulls(object))
    }

    /// Renders a row of a list. An unknown field at any level is an error.
    pub(crate) fn render_row(&self, row: &Json) -> Result<String> {
        self.render_as(Subject::Row, row, row)
    }

    /// Renders the header of a table, from a row that holds the column titles.
    pub(crate) fn render_header(&self, titles: &Json) -> Result<String> {
        self.render_as(Subject::Header, titles, titles)
    }

    fn render_as(&self, subject: Subject, fields: &Json, dot: &Json) -> Result<String> {
        let host = JsonHost { subject, fields, dot };
        let mut limits = LIMITS;
        let out = self
            .0
            .render(&host, &mut limits)
            .map_err(|error| anyhow!(error.reason))?;
        // Slicing may split a UTF-8 character.
        Ok(String::from_utf8_lossy(&out).into_owned())
    }
}

/// The kind of JSON object that a template is rendered for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    Object,
    Row,
    Header,
}

/// Supplies a JSON object and Docker's functions to the template engine.
struct JsonHost<'v> {
    subject: Subject,
    /// The object in which top-level fields such as `{{.Name}}` are looked up. Includes null fields.
    fields: &'v Json,
    /// The value of a top-level `.`, as in `{{json .}}`. For an inspected object, it omits null fields.
    dot: &'v Json,
}

impl<'v> Host<'v> for JsonHost<'v> {
    type Object = Data<'v>;

    fn root(&self) -> Value<'v> {
        Value::Object(Data::Root(self.dot))
    }

    fn field(&self, value: Value<'v>, path: &[String]) -> Result<Value<'v>, String> {
        let (mut found, required_levels) = match (&value, self.subject) {
            (Value::Object(Data::Root(_)), Subject::Object) => (self.fields, 1),
            (Value::Object(Data::Root(_)), Subject::Row | Subject::Header) => (self.fields, path.len()),
            (Value::Object(data), _) => (data.json(), 0),
            _ => return Ok(Value::Nil),
        };
        for (level, name) in path.iter().enumerate() {
            // Docker's JSON for networks and images has `Id`, but its templates also accept `ID`.
            match found
                .get(name)
                .or_else(|| if name == "ID" { found.get("Id") } else { None })
            {
                Some(inner) => found = inner,
                None if level < required_levels => return Err(self.unknown_field(name)),
                None => return Ok(Value::Nil),
            }
        }
        let is_duration = found.is_u64()
            && path
                .last()
                .is_some_and(|key| duration::KEYS.contains(&key.as_str()));
        Ok(if is_duration {
            Value::Object(Data::Duration(found.clone()))
        } else {
            from_json(found.clone())
        })
    }

    fn entries(&self, value: Value<'v>) -> Result<Entries<'v, Data<'v>>, String> {
        let entry = |(index, item)| (Value::from_usize(index), from_json(item));
        Ok(match to_json(&value).into_owned() {
            Json::Null => Box::new(std::iter::empty()),
            Json::Array(items) => Box::new(items.into_iter().enumerate().map(entry)),
            Json::Object(map) => Box::new(map.into_iter().map(|(key, item)| (key.into(), from_json(item)))),
            // In a table header, a list column holds only its title. Range over it as a list of one item.
            title if self.subject == Subject::Header => Box::new(std::iter::once(entry((0, title)))),
            found => return Err(format!("range needs a list, found {}", show(&found))),
        })
    }

    fn call(&self, function: &str, arguments: &[Value<'v>]) -> Result<Value<'v>, String> {
        match self.subject {
            Subject::Object | Subject::Row => functions::call(function, arguments),
            Subject::Header => functions::call_in_header(function, arguments, self.fields),
        }
    }

    fn call_method(
        &self,
        receiver: &Value<'v>,
        name: &str,
        arguments: &[Value<'v>],
    ) -> Result<Value<'v>, String> {
        match (name, arguments) {
            ("Label", [key]) if self.subject == Subject::Header => Ok(functions::label_title(&key.to_text())),
            ("Label", [key]) => Ok(functions::label(&to_json(receiver)["Labels"], &key.to_text())),
            _ => Err("only a function takes arguments in a template".to_owned()),
        }
    }
}

impl JsonHost<'_> {
    fn unknown_field(&self, name: &str) -> String {
        let keys = self.fields.as_object().into_iter().flat_map(|map| map.keys());
        let keys: Vec<_> = keys.map(|key| format!(".{key}")).collect();
        format!("no field .{name} here; there are {}", keys.join(" "))
    }
}
