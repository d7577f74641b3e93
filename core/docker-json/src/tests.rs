//! Tests that span several modules. The exact output is frozen by the golden tests of `cli` and `docker`.

mod network;
mod notation;
mod read;
mod round_trip;

use crate::{Dialect, Fields, ReadError, service};
use proptest::{prelude::*, sample::Index};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_core::model::{ContainerSpec, Service, ServiceSpec};
use std::{collections::BTreeMap, fs};

/// Returns the object of one kind from a file in `golden`.
pub(crate) fn fixture<T: DeserializeOwned>(name: &str, kind: &str) -> T {
    let path = format!("{}/golden/{name}.json", env!("CARGO_MANIFEST_DIR"));
    let mut objects: Value = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    serde_json::from_value(objects[kind].take()).unwrap()
}

pub(crate) fn read_spec(body: Value) -> Result<ServiceSpec, ReadError> {
    service::spec::read(Fields::new("", body)?, &BTreeMap::new())
}

/// Returns the JSON pointer of every value in `value`.
pub(crate) fn pointers(value: &Value, prefix: &str) -> Vec<String> {
    let children: Vec<(String, &Value)> = match value {
        Value::Object(fields) => fields.iter().map(|(key, value)| (key.clone(), value)).collect(),
        Value::Array(items) => (0..).map(|index: u32| index.to_string()).zip(items).collect(),
        _ => Vec::new(),
    };
    let below = children
        .into_iter()
        .flat_map(|(key, value)| pointers(value, &format!("{prefix}/{key}")));
    below.chain([prefix.to_owned()]).collect()
}

#[test]
fn golden_objects_set_every_container_field() {
    let services: [Service; 2] = ["full", "job"].map(|name| fixture(name, "service"));
    let containers = services.map(|service| json!(service.spec.task.container));
    for (field, default) in json!(ContainerSpec::default()).as_object().unwrap() {
        let is_set = containers.iter().any(|container| container[field] != *default);
        assert!(is_set, "set {field} in core/docker-json/golden/full.json");
    }
}

fn any_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        prop::sample::select(vec![
            json!(null),
            json!(true),
            json!(""),
            json!([]),
            json!({}),
            json!([{}]),
            json!(0.5)
        ]),
        any::<i64>().prop_map(Value::from),
        (0..3_u8).prop_map(Value::from),
        ".{0,8}".prop_map(Value::from),
    ]
}

proptest! {
    /// A service update writes the stored spec as JSON and reads it back, so that must work for any accepted
    /// spec.
    #[test]
    fn a_changed_spec_is_rejected_or_stays_readable(position: Index, value in any_value()) {
        let mut service: Service = fixture("full", "service");
        let mut body = service::spec::write(&service, "", Dialect::Engine);
        prop_assert!(read_spec(body.clone()).is_ok());
        let pointers = pointers(&body, "");
        *body.pointer_mut(position.get::<String>(&pointers)).unwrap() = value;
        if let Ok(spec) = read_spec(body) {
            service.spec = spec;
            let again = read_spec(service::spec::write(&service, "", Dialect::Engine));
            prop_assert!(again.is_ok(), "{again:?}");
        }
    }
}
