//! Tests the format checks against the protobuf fields that the last release can store.
//!
//! `golden/format-19.txt` lists those fields and enum values. It never changes, so a field that is added to any stored
//! message fails this test until `shoal_core::store::format` rejects or removes it.

use super::draw::ValueGen;
use crate::v1;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, Value};
use shoal_core::store::format::{self, PREVIOUS_RELEASE};
use std::collections::BTreeSet;

const SEEDS: u64 = 300;

/// The fields and enum values of the last release, as `Type.number`.
struct Released(BTreeSet<String>);

impl Released {
    fn load() -> Self {
        let lines = include_str!("../../../golden/format-19.txt").lines();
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
