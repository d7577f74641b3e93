//! Tests the format checks against the protobuf fields that the last release can store.
//!
//! `golden/format-19.txt` lists those fields and enum values. It never changes, so a field that is added to any stored
//! message fails this test until `shoal_core::store::format` rejects or removes it.

use super::draw::ValueGen;
use crate::v1;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, ReflectMessage as _, Value};
use shoal_core::store::{
    Object,
    format::{self, PREVIOUS_RELEASE},
};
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

    /// Removes the fields and enum values that the release lacks, as it does when it stores the message.
    fn drop_unknown(&self, message: &mut DynamicMessage) {
        let descriptor = message.descriptor();
        for field in descriptor.fields() {
            let is_known = self
                .0
                .contains(&format!("{}.{}", descriptor.name(), field.number()));
            let is_new_value = match (field.kind(), message.get_field(&field).as_enum_number()) {
                (Kind::Enum(values), Some(number)) => {
                    !self.0.contains(&format!("{}.{number}", values.name()))
                }
                _ => false,
            };
            if !is_known || is_new_value {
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
    let released = Released::load();
    let pool = DescriptorPool::decode(v1::DESCRIPTORS).unwrap();
    let descriptor = pool.get_message_by_name("shoal.v1.Object").unwrap();
    let encode = |object| {
        let bytes = v1::Object::from(object).encode_to_vec();
        DynamicMessage::decode(descriptor.clone(), bytes.as_slice()).unwrap()
    };
    let mut generated = BTreeSet::new();
    for (seed, object) in (0..SEEDS).flat_map(|seed| {
        ValueGen::new(seed)
            .objects()
            .into_iter()
            .map(move |it| (seed, it))
    }) {
        released.unknown_in(&encode(object.clone()), &mut generated);
        let reduced = format::reduce(object, PREVIOUS_RELEASE);
        let is_rejected = format::required(&reduced) > PREVIOUS_RELEASE;
        let mut message = encode(reduced.clone());
        released.drop_unknown(&mut message);
        let stored = Object::try_from(message.transcode_to::<v1::Object>().unwrap());
        assert_eq!(
            is_rejected,
            stored.as_ref() != Ok(&reduced),
            "seed {seed}: {reduced:?} became {stored:?}"
        );
    }
    let mut added = BTreeSet::new();
    released.added_to(&descriptor, &mut added);
    assert_eq!(generated, added, "draw.rs must generate every new field");
}
