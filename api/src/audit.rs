//! The RPCs that the audit log records, and the fields of their requests that name an object.

use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};

/// Maximum number of records in a response.
pub const MAX_RECORDS: u32 = 1000;

/// Maximum number of objects that a record names.
const MAX_NAMES: usize = 32;

/// String fields, each as the field numbers that lead to it.
pub type FieldPaths = &'static [&'static [u32]];

static TABLE: &[(&str, FieldPaths)] = include!(concat!(env!("OUT_DIR"), "/audit_table.rs"));

/// Returns the fields in the RPC's `audit` option, or `None` if its calls are not recorded.
pub fn recorded_fields(path: &str) -> Option<FieldPaths> {
    let index = TABLE.binary_search_by(|(row, _)| (*row).cmp(path)).ok()?;
    Some(TABLE[index].1)
}

/// Returns the values of the recorded fields in an encoded request.
pub fn object_names<'a>(path: &str, message: &'a [u8]) -> Vec<&'a str> {
    let mut names = Vec::new();
    for field in recorded_fields(path).unwrap_or_default() {
        collect(message, field, &mut names);
    }
    // If a field that is not repeated occurs several times, the last value applies.
    names.split_off(names.len().saturating_sub(MAX_NAMES))
}

/// Decodes a message outside a handler.
pub fn decode<T: Message + Default>(message: &[u8]) -> Option<T> {
    T::decode(message).ok()
}

fn collect<'a>(mut message: &'a [u8], field: &[u32], names: &mut Vec<&'a str>) -> Option<()> {
    let Some((wanted, inner)) = field.split_first() else {
        names.extend(str::from_utf8(message).ok().filter(|name| !name.is_empty()));
        return Some(());
    };
    while let Ok((number, kind)) = decode_key(&mut message) {
        if number == *wanted && kind == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            collect(message.split_off(..length)?, inner, names)?;
        } else {
            skip_field(kind, number, &mut message, DecodeContext::default()).ok()?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1;
    use proptest::prelude::*;

    const PATH: &str = "/shoal.v1.Payloads/CreatePayload";

    #[test]
    fn the_table_is_sorted() {
        assert!(TABLE.is_sorted_by_key(|(path, _)| *path));
    }

    proptest! {
        #[test]
        fn finds_the_name_that_the_handler_decodes(name in ".+", content: Vec<u8>, tail in prop::collection::vec(0..32u8, 0..12)) {
            let spec = Some(v1::PayloadSpec { name: name.clone(), ..Default::default() });
            let mut message = v1::CreatePayloadRequest { spec, content, ..Default::default() }.encode_to_vec();
            prop_assert_eq!(object_names(PATH, &message), [name]);
            message.extend(tail);
            let names = object_names(PATH, &message);
            if let Some(spec) = decode::<v1::CreatePayloadRequest>(&message).and_then(|it| it.spec) {
                prop_assert!(spec.name.is_empty() || names.last() == Some(&spec.name.as_str()));
            }
        }
    }
}
