//! Parses image documents as Go's `encoding/json` does, because the tools that write them are only tested
//! against it.
//!
//! Struct keys match case-insensitively, and `null` is the zero value of any type. Map keys, such as labels,
//! keep their case.

use serde::Deserializer;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Map, Value};

/// Parses one document.
///
/// # Errors
/// Fails if it is not JSON or has the wrong structure.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    from_value(serde_json::from_slice(bytes)?)
}

/// Converts a parsed document.
///
/// # Errors
/// Fails if it has the wrong structure.
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(GoValue(value))
}

struct GoValue(Value);

impl IntoDeserializer<'_, Error> for GoValue {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Renames keys that differ from a field only in case. An exact match takes precedence.
fn with_exact_keys(object: Map<String, Value>, fields: &[&str]) -> Map<String, Value> {
    let mut exact = Map::new();
    let mut folded = Vec::new();
    for (key, value) in object {
        match fields.iter().find(|field| field.eq_ignore_ascii_case(&key)) {
            Some(field) if **field != *key => folded.push(((*field).to_owned(), value)),
            _ => {
                exact.insert(key, value);
            }
        }
    }
    for (key, value) in folded {
        exact.entry(key).or_insert(value);
    }
    exact
}

/// Defines deserializer methods that map `null` to the zero value.
macro_rules! zero_for_null {
    ($($method:ident: $visit:ident($zero:expr);)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.0 {
                Value::Null => visitor.$visit($zero),
                _ => self.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for GoValue {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(values) => visitor.visit_seq(SeqDeserializer::new(values.into_iter().map(Self))),
            Value::Object(object) => {
                let entries = object.into_iter().map(|(key, value)| (key, Self(value)));
                visitor.visit_map(MapDeserializer::new(entries))
            }
            other => other.deserialize_any(visitor),
        }
    }

    zero_for_null! {
        deserialize_bool: visit_bool(false);
        deserialize_i64: visit_i64(0);
        deserialize_u32: visit_u32(0);
        deserialize_u64: visit_u64(0);
        deserialize_str: visit_str("");
        deserialize_string: visit_str("");
        deserialize_seq: visit_seq(SeqDeserializer::new(std::iter::empty::<Self>()));
        deserialize_map: visit_map(MapDeserializer::new(std::iter::empty::<(String, Self)>()));
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = match self.0 {
            Value::Null => Value::Object(Map::new()),
            Value::Object(object) => Value::Object(with_exact_keys(object, fields)),
            other => other,
        };
        Self(value).deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i128 u8 u16 u128 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct enum
        identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::from_slice;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(rename_all = "PascalCase", default)]
    struct Outer {
        name: String,
        count: u64,
        list: Vec<String>,
        labels: BTreeMap<String, String>,
        inner: Option<Box<Outer>>,
    }

    #[test]
    fn keys_match_in_any_case_and_null_is_the_zero_value() {
        let labels = |pairs: &[(&str, &str)]| {
            let owned = pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned()));
            owned.collect::<BTreeMap<_, _>>()
        };
        let named = |name: &str| Outer {
            name: name.to_owned(),
            ..Outer::default()
        };
        for (text, expect) in [
            (r#"{"name":"a"}"#, named("a")),
            (r#"{"NAME":"b","Name":"a","name":"c"}"#, named("a")),
            (
                r#"{"Name":null,"Count":null,"List":null,"Labels":null,"Inner":null}"#,
                named(""),
            ),
            (
                r#"{"labels":{"name":null,"Name":"x"},"inner":{"list":["y",null]}}"#,
                Outer {
                    labels: labels(&[("name", ""), ("Name", "x")]),
                    inner: Some(Box::new(Outer {
                        list: vec!["y".to_owned(), String::new()],
                        ..Outer::default()
                    })),
                    ..Outer::default()
                },
            ),
        ] {
            assert_eq!(
                from_slice::<Outer>(text.as_bytes()).expect(text),
                expect,
                "{text}"
            );
        }
        assert!(from_slice::<Outer>(br#"{"name":3}"#).is_err());
    }
}
