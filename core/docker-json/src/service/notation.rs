//! Returns a service spec in the notation of the Docker client that sent it.
//!
//! Clients compare the spec that they read with the one that they would send, so an equivalent spec is not
//! enough. The request is therefore stored as `docker_spec`. The spec may have changed since, for example by
//! `shoal service update`, and those changes are applied to the stored request when it is shown.

use super::{canonical, spec};
use crate::{Dialect, Fields, ReadError};
use serde_json::{Map, Value};
use shoal_core::model::ServiceSpec;
use std::collections::{BTreeMap, BTreeSet};

/// The keys that identify an item in the lists of mounts, networks, ports, secrets and configs.
const ITEM_KEYS: [&str; 7] = [
    "Type",
    "Source",
    "Target",
    "TargetPort",
    "Protocol",
    "SecretName",
    "ConfigName",
];

/// Reads the body of a request, and keeps it as the spec's `docker_spec`. `network_names` maps the IDs of the
/// cluster's networks to their names.
pub fn read(body: Value, network_names: &BTreeMap<String, String>) -> Result<ServiceSpec, ReadError> {
    let mut body = canonical::spec(body);
    for pointer in ["/Networks", "/TaskTemplate/Networks"] {
        let attachments = body.pointer_mut(pointer).and_then(Value::as_array_mut);
        for target in attachments
            .into_iter()
            .flatten()
            .filter_map(|item| item.get_mut("Target"))
        {
            if let Some(id) = target.as_str().and_then(|name| network_id(name, network_names)) {
                *target = id.into();
            }
        }
    }
    Ok(ServiceSpec {
        docker_spec: body.to_string(),
        ..spec::read(Fields::new("", body)?, network_names)?
    })
}

/// Returns the `TaskTemplate` of a spec in the client's notation, or null if no Docker client sent the spec.
pub fn task_template(spec: &ServiceSpec) -> Value {
    if spec.docker_spec.is_empty() {
        return Value::Null;
    }
    spec::write_resolved(spec, (&[], &[]), "", Dialect::Engine)["TaskTemplate"].clone()
}

/// Rewrites `current`, the JSON of `spec`, in the notation of the spec's `docker_spec` if it has one.
pub(super) fn apply(spec: &ServiceSpec, current: Value) -> Value {
    let Some((mut sent, mut original)) = parse(&spec.docker_spec) else {
        return current;
    };
    // The digest that the managers resolved is not a change of the client's spec.
    let digest = &mut original.task.container.image_digest;
    if digest.is_none() {
        digest.clone_from(&spec.task.container.image_digest);
    }
    let original = spec::write_resolved(&original, (&[], &[]), "", Dialect::Engine);
    // Changed networks are shown in the task template, so the deprecated list next to it is outdated.
    if original["TaskTemplate"]["Networks"] != current["TaskTemplate"]["Networks"] {
        sent.remove("Networks");
    }
    canonical::spec(merge("Spec", sent.into(), &original, current))
}

fn parse(docker_spec: &str) -> Option<(Map<String, Value>, ServiceSpec)> {
    let sent: Map<String, Value> = serde_json::from_str(docker_spec).ok()?;
    let fields = Fields::new("", sent.clone().into()).ok()?;
    Some((sent, spec::read(fields, &BTreeMap::new()).ok()?))
}

/// Returns the ID of the only network with this name.
fn network_id<'a>(name: &str, network_names: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let mut named = network_names.iter().filter(|(_, other)| *other == name);
    let (id, _) = named.next()?;
    (named.next().is_none() && !network_names.contains_key(name)).then_some(id)
}

/// Applies the differences between `original` and `current` to `sent`. All are values of the key `name`.
/// `original` is `sent` in Shoal's notation, and `current` is in that notation too.
fn merge(name: &str, sent: Value, original: &Value, current: Value) -> Value {
    if *original == current {
        return sent;
    }
    match (sent, current) {
        (Value::Object(sent), Value::Object(current)) => merge_object(sent, original, current).into(),
        (Value::Array(sent), Value::Array(current)) if name == "Env" => merge_env(sent, current).into(),
        (Value::Array(sent), Value::Array(current)) => {
            let merge_item = |item| merge_item(name, &sent, original, item);
            current.into_iter().map(merge_item).collect()
        }
        (_, current) => current,
    }
}

fn merge_object(
    mut sent: Map<String, Value>,
    original: &Value,
    mut current: Map<String, Value>,
) -> Map<String, Value> {
    let original_keys = original.as_object().into_iter().flat_map(Map::keys);
    let keys: BTreeSet<String> = original_keys.chain(current.keys()).cloned().collect();
    for key in keys {
        let was = sent.remove(&key).unwrap_or_default();
        let is = match current.remove(&key) {
            // Shoal's notation omits an empty placement, but the platforms are only in the client's.
            None if key == "Placement" => Map::new().into(),
            other => other.unwrap_or_default(),
        };
        let merged = merge(&key, was, &original[&key], is);
        if !merged.is_null() {
            sent.insert(key, merged);
        }
    }
    sent
}

/// Returns an item of a changed list in the notation of the corresponding item that was sent, if there is one.
fn merge_item(name: &str, sent: &[Value], original: &Value, item: Value) -> Value {
    let originals = original
        .as_array()
        .filter(|originals| originals.len() == sent.len());
    let has_identity = ITEM_KEYS.iter().any(|key| !item[key].is_null());
    let is_same = |other: &Value| has_identity && ITEM_KEYS.iter().all(|key| other[key] == item[key]);
    let mut pairs = sent.iter().zip(originals.into_iter().flatten());
    match pairs.find(|(_, original)| is_same(original)) {
        Some((sent, original)) => merge(name, sent.clone(), original, item),
        None => item,
    }
}

/// Keeps the unchanged variables in the client's order, and appends the others.
fn merge_env(sent: Vec<Value>, mut current: Vec<Value>) -> Vec<Value> {
    let mut merged = Vec::new();
    for variable in sent {
        if let Some(index) = current.iter().position(|other| *other == variable) {
            merged.push(current.remove(index));
        }
    }
    merged.extend(current);
    merged
}
