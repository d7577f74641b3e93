//! The keys that Docker reads from each request body.
//!
//! Docker decodes a body into Go structs, which drops unknown keys and matches the others case-insensitively.
//! [`Schema::normalize`] does the same. Every key that remains is one that Docker acts on, so
//! [`Fields`](crate::Fields) must consume or reject it. A key from a newer API version is listed only if Shoal
//! implements it.

mod engine;
mod swarm;
#[cfg(test)]
mod tests;

pub use engine::{
    AUTH, COMMIT, CONTAINER_UPDATE, EXEC_CREATE, EXEC_START, NETWORK_CONNECT, NETWORK_CREATE,
    NETWORK_DISCONNECT, VOLUME_CREATE, normalize_container_create,
};
use serde_json::{Map, Value};
pub use swarm::{CONFIG, NODE, SECRET, SERVICE, SWARM, SWARM_INIT, SWARM_JOIN, SWARM_UNLOCK};

/// The shape of a JSON value in a request.
#[derive(Debug)]
pub enum Schema {
    /// A Go struct: the keys whose values are kept as they are, separated by spaces, and the nested keys.
    Struct(&'static str, &'static [(&'static str, &'static Self)]),
    /// A map with keys that the client chooses.
    Map(&'static Self),
    List(&'static Self),
    /// A string in a list or a map, where null is the empty string.
    Text,
    /// A list of strings, or one string in place of the list.
    Words,
}

const TEXT_MAP: Schema = Schema::Map(&Schema::Text);
const TEXT_LIST: Schema = Schema::List(&Schema::Text);

impl Schema {
    /// Removes unknown keys and null fields at any depth, and gives the other keys Docker's spelling. A value
    /// of the wrong type is kept, for the reader to report.
    pub fn normalize(&self, value: Value) -> Value {
        match (self, value) {
            (Self::Struct(plain, nested), Value::Object(sent)) => {
                normalize_struct(plain, nested, sent).into()
            }
            (Self::Map(schema), Value::Object(entries)) => {
                let entries = entries.into_iter();
                Value::Object(
                    entries
                        .map(|(key, value)| (key, schema.normalize(value)))
                        .collect(),
                )
            }
            (Self::List(schema), Value::Array(items)) => {
                items.into_iter().map(|item| schema.normalize(item)).collect()
            }
            (Self::Text, Value::Null) => "".into(),
            (Self::Words, word @ Value::String(_)) => Value::Array(vec![word]),
            (Self::Words, words) => TEXT_LIST.normalize(words),
            (_, value) => value,
        }
    }
}

fn normalize_struct(plain: &str, nested: &[(&str, &Schema)], sent: Map<String, Value>) -> Map<String, Value> {
    let mut known = Map::new();
    for (key, value) in sent.into_iter().filter(|(_, value)| !value.is_null()) {
        let plain = plain.split_ascii_whitespace().map(|name| (name, None));
        let mut fields = plain.chain(nested.iter().map(|(name, schema)| (*name, Some(*schema))));
        let Some((name, schema)) = fields.find(|(name, _)| name.eq_ignore_ascii_case(&key)) else {
            continue;
        };
        // Of several spellings of one key, Docker's own wins.
        if name == key || !known.contains_key(name) {
            let value = match schema {
                Some(schema) => schema.normalize(value),
                None => value,
            };
            known.insert(name.to_owned(), value);
        }
    }
    known
}
