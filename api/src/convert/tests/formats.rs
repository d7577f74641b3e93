//! Tests the format checks against the protobuf fields that the last release can store.
//!
//! `golden/format-18.txt` lists those fields and enum values. It never changes, so a field that is added to any stored
//! message fails this test until `shoal_core::store::format` rejects or removes it.

use super::draw::ValueGen;
use crate::v1;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, Value};
use shoal_core::store::{
    ENTRY_VERSION, Object,
    format::{self, PREVIOUS_RELEASE},
};
use std::collections::BTreeSet;

const SEEDS: u64 = 300;

/// The fields and enum values of the last release, as `Type.number`.
struct Released(BTreeSet<String>);

impl Released {
    fn load() -> Self {
        let lines = include_str!("../../../golden/format-18.txt").lines();
        let types = lines.filter_map(|line| line.split_once(' '));
        Self(
            types
                .flat_map(|(name, numbers)| numbers.split(' ').map(move |it| format!("{name}.{it}")))
                .collect(),
        )
    }

    /// Collects the fields and enum values that the message uses and the release lacks.
    fn unknown_in(&self, message: &DynamicMessage, found: &mut BTreeSet<String>) {
        for (field, value) in message.fields() {
            let name = format!("{}.{}", message.descriptor().name(), field.number());
            if self.0.contains(&name) {
                self.unknown_in_value(&field.kind(), value, found);
            } else {
                found.insert(name);
            }
        }
    }

    fn unknown_in_value(&self, kind: &Kind, value: &Value, found: &mut BTreeSet<String>) {
        match (value, kind) {
            (Value::Message(message), _) => self.unknown_in(message, found),
            (Value::List(items), _) => items.iter().for_each(|it| self.unknown_in_value(kind, it, found)),
            (Value::Map(items), Kind::Message(entry)) => {
                let kind = entry.map_entry_value_field().kind();
                items
                    .values()
                    .for_each(|it| self.unknown_in_value(&kind, it, found));
            }
            (Value::EnumNumber(number), Kind::Enum(it)) => {
                found.extend(Some(format!("{}.{number}", it.name())).filter(|name| !self.0.contains(name)));
            }
            _ => {}
        }
    }

    /// Returns a message as a client of the release sends it back.
    fn echo<M: prost::Message + Default>(&self, pool: &DescriptorPool, name: &str, message: &M) -> M {
        let descriptor = pool.get_message_by_name(name).unwrap();
        let mut message = DynamicMessage::decode(descriptor, message.encode_to_vec().as_slice()).unwrap();
        self.drop_unknown(&mut message);
        message.transcode_to().unwrap()
    }

    fn drop_unknown(&self, message: &mut DynamicMessage) {
        let descriptor = message.descriptor();
        for field in descriptor.fields() {
            if !self
                .0
                .contains(&format!("{}.{}", descriptor.name(), field.number()))
            {
                message.clear_field(&field);
            }
        }
        for (_, value) in message.fields_mut() {
            let values = match value {
                Value::List(items) => Vec::from_iter(items),
                Value::Map(items) => Vec::from_iter(items.values_mut()),
                single => vec![single],
            };
            values
                .into_iter()
                .filter_map(Value::as_message_mut)
                .for_each(|inner| self.drop_unknown(inner));
        }
    }

    /// Collects all fields and enum values that were added to a stored message since the release.
    fn added_to(&self, message: &MessageDescriptor, found: &mut BTreeSet<String>) {
        for field in message.fields() {
            let name = format!("{}.{}", message.name(), field.number());
            match field.kind() {
                _ if !message.is_map_entry() && !self.0.contains(&name) => drop(found.insert(name)),
                Kind::Message(inner) => self.added_to(&inner, found),
                Kind::Enum(it) => {
                    let values = it
                        .values()
                        .map(|value| format!("{}.{}", it.name(), value.number()));
                    found.extend(values.filter(|name| !self.0.contains(name)));
                }
                _ => {}
            }
        }
    }
}

#[test]
fn the_last_release_can_store_every_object_that_passes_the_checks() {
    let (released, pool) = (Released::load(), DescriptorPool::decode(v1::DESCRIPTORS).unwrap());
    let descriptor = pool.get_message_by_name("shoal.v1.Object").unwrap();
    let unknown = |object| {
        let bytes = v1::Object::from(object).encode_to_vec();
        let mut found = BTreeSet::new();
        released.unknown_in(
            &DynamicMessage::decode(descriptor.clone(), bytes.as_slice()).unwrap(),
            &mut found,
        );
        found
    };
    let mut generated = BTreeSet::new();
    for (seed, object) in (0..SEEDS).flat_map(|seed| {
        ValueGen::new(seed)
            .objects()
            .into_iter()
            .map(move |it| (seed, it))
    }) {
        generated.extend(unknown(object.clone()));
        let reduced = format::reduce(object, PREVIOUS_RELEASE);
        let is_rejected = format::required(&reduced) > PREVIOUS_RELEASE;
        let (key, left) = (reduced.key(), unknown(reduced));
        assert_eq!(is_rejected, !left.is_empty(), "seed {seed}: {key:?} has {left:?}");
    }
    let mut added = BTreeSet::new();
    released.added_to(&descriptor, &mut added);
    assert_eq!(generated, added, "draw.rs must generate every new field");
}

#[test]
fn an_update_by_the_last_release_keeps_every_newer_field() {
    let (released, pool) = (Released::load(), DescriptorPool::decode(v1::DESCRIPTORS).unwrap());
    for object in (0..SEEDS).flat_map(|seed| ValueGen::new(seed).objects()) {
        if let Object::Service(service) = object {
            let mut stored = service.spec.clone();
            // Validation rejects two routes with the same key.
            stored
                .routing
                .routes
                .dedup_by(|one, other| one.key() == other.key());
            let mut request = v1::UpdateServiceRequest::replacing(stored.clone());
            request.spec = request
                .spec
                .map(|spec| released.echo(&pool, "shoal.v1.ServiceSpec", &spec));
            let sent = request.spec.clone().unwrap().try_into();
            assert_eq!(
                request.completed_spec(&stored),
                sent,
                "a current client removes fields"
            );
            request.known_format = 0;
            assert_eq!(request.completed_spec(&stored), Ok(stored));
        } else if let Object::Cluster(cluster) = object {
            let spec = released.echo(
                &pool,
                "shoal.v1.ClusterSpec",
                &v1::ClusterSpec::from(cluster.spec.clone()),
            );
            let mut request = v1::UpdateClusterRequest {
                spec: Some(spec.clone()),
                ..v1::UpdateClusterRequest::default()
            };
            assert_eq!(request.completed_spec(&cluster.spec), Ok(cluster.spec.clone()));
            request.known_format = ENTRY_VERSION;
            assert_eq!(request.completed_spec(&cluster.spec), spec.try_into());
        }
    }
}

#[test]
fn clients_send_no_user_namespace_to_a_cluster_that_could_drop_it() {
    for (entry_format, is_supported) in [(0, false), (PREVIOUS_RELEASE, false), (ENTRY_VERSION, true)] {
        let version = v1::VersionResponse {
            entry_format,
            ..v1::VersionResponse::default()
        };
        let mut spec = shoal_core::model::ServiceSpec::default();
        spec.task.container.user_namespace = Some(shoal_core::model::UserNamespace::Private);
        assert_eq!(version.check_service(&spec).is_ok(), is_supported);
    }
}
