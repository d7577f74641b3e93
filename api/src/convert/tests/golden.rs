//! Freezes the RPC schema and the encodings of stored objects, which releases promise to keep.
//!
//! After an intended addition, `SHOAL_BLESS=1 cargo test -p shoal-api golden` rewrites the files in `api/golden`.
//! An existing protobuf line must never change.

use super::draw::ValueGen;
use crate::{convert::Malformed, v1};
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};
use sha2::{Digest, Sha256};
use shoal_core::{
    plan::dispatcher::{TablesDiff, TaskAssignment, TaskReport},
    store::Object,
};
use std::{fmt::Write as _, fs, path::PathBuf};

/// Number of seeds for the samples: enough for every field to have a non-default value in at least one.
const SEEDS: u64 = 16;

fn golden_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("golden")
        .join(name)
}

fn assert_golden(name: &str, actual: &str) {
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(golden_path(name), actual).unwrap();
    }
    let expected = fs::read_to_string(golden_path(name)).unwrap();
    for (number, (actual, expected)) in actual.lines().zip(expected.lines()).enumerate() {
        assert_eq!(actual, expected, "{name}:{}", number + 1);
    }
    assert_eq!(actual.lines().count(), expected.lines().count(), "{name}");
}

/// Returns `KIND HEX` lines of protobuf messages. Only used to create the golden file, whose lines are the inputs from then on.
fn generate_samples() -> String {
    let mut lines = String::new();
    let mut add = |kind: &str, bytes: Vec<u8>| writeln!(lines, "{kind} {}", hex::encode(bytes)).unwrap();
    for seed in 0..SEEDS {
        let mut draw = ValueGen::new(seed);
        for object in draw.objects() {
            add("object", v1::Object::from(object).encode_to_vec());
        }
        add(
            "assignment",
            v1::TaskAssignment::from(draw.assignment()).encode_to_vec(),
        );
        add("report", v1::TaskReport::from(draw.report()).encode_to_vec());
        add("tables", v1::TablesDiff::from(draw.tables()).encode_to_vec());
    }
    lines
}

/// Decodes a sample and asserts that encoding it gives the same bytes.
fn decode<Core, Wire>(hex: &str) -> Core
where
    Core: Clone + TryFrom<Wire, Error = Malformed>,
    Wire: From<Core> + Message + Default,
{
    let bytes = hex::decode(hex).unwrap();
    let value = Core::try_from(Wire::decode(bytes.as_slice()).unwrap()).unwrap();
    assert_eq!(hex::encode(Wire::from(value.clone()).encode_to_vec()), hex);
    value
}

/// Appends the value's JSON and a hash of its postcard encoding. Both must stay stable: workers store these
/// types as JSON, and the store's digest hashes the postcard encoding.
fn write_serde_forms(out: &mut String, value: &impl serde::Serialize) {
    let hash = Sha256::digest(postcard::to_stdvec(value).unwrap());
    writeln!(out, "  postcard {}", hex::encode(&hash[..8])).unwrap();
    writeln!(out, "  json {}", serde_json::to_string(value).unwrap()).unwrap();
}

#[test]
fn encodings_are_unchanged() {
    let samples = fs::read_to_string(golden_path("encodings.txt")).unwrap_or_else(|_| generate_samples());
    let mut out = String::new();
    for line in samples.lines().filter(|line| !line.starts_with(' ')) {
        writeln!(out, "{line}").unwrap();
        match line.split_once(' ').unwrap() {
            ("object", hex) => write_serde_forms(&mut out, &decode::<Object, v1::Object>(hex)),
            ("tables", hex) => write_serde_forms(&mut out, &decode::<TablesDiff, v1::TablesDiff>(hex)),
            ("assignment", hex) => drop(decode::<TaskAssignment, v1::TaskAssignment>(hex)),
            ("report", hex) => drop(decode::<TaskReport, v1::TaskReport>(hex)),
            (kind, _) => panic!("unknown kind of sample: {kind}"),
        }
    }
    assert_golden("encodings.txt", &out);
}

fn describe_enum(lines: &mut Vec<String>, scope: &str, item: &EnumDescriptorProto) {
    for value in &item.value {
        lines.push(format!(
            "enum {scope}{}.{} = {}",
            item.name(),
            value.name(),
            value.number()
        ));
    }
}

fn describe_message(lines: &mut Vec<String>, scope: &str, message: &DescriptorProto) {
    let scope = format!("{scope}{}.", message.name());
    for field in &message.field {
        let name = field.name();
        let number = field.number();
        let oneof = field.oneof_index.map_or("", |_| " oneof");
        let kind = format!("{:?} {:?}{}", field.label(), field.r#type(), field.type_name());
        lines.push(format!("field {scope}{name} = {number} {kind}{oneof}"));
    }
    for nested in &message.nested_type {
        describe_message(lines, &scope, nested);
    }
    for nested in &message.enum_type {
        describe_enum(lines, &scope, nested);
    }
}

#[test]
fn schema_is_unchanged() {
    let bytes: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/shoal.bin"));
    let files = FileDescriptorSet::decode(bytes).unwrap().file;
    let stream = |is_stream: bool| if is_stream { "stream " } else { "" };
    let mut lines = Vec::new();
    for file in files.iter().filter(|file| file.package() == "shoal.v1") {
        for message in &file.message_type {
            describe_message(&mut lines, "", message);
        }
        for item in &file.enum_type {
            describe_enum(&mut lines, "", item);
        }
        for service in &file.service {
            lines.extend(service.method.iter().map(|rpc| {
                let input = format!("{}{}", stream(rpc.client_streaming()), rpc.input_type());
                let output = format!("{}{}", stream(rpc.server_streaming()), rpc.output_type());
                format!("rpc {}.{}({input}) -> {output}", service.name(), rpc.name())
            }));
        }
    }
    lines.sort();
    assert_golden("schema.txt", &(lines.join("\n") + "\n"));
}
