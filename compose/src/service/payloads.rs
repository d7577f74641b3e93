//! A service's `secrets` and `configs`: which of the file's it has, where and for whom.
//!
//! Targets and modes that are not given are Swarm's: `/run/secrets/NAME` and `/NAME`, readable by everybody.

use super::{Scope, meant};
use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{ContainerSpec, PayloadKind, PayloadUse};
use std::collections::BTreeSet;

const READABLE: u32 = 0o444;

/// Takes the keys of this file; says whether `key` was one of them.
pub(super) fn take(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    key: &str,
    (field, scope): (&Field<'_>, &Scope<'_>),
) -> bool {
    let kind = match key {
        "secrets" => PayloadKind::Secret,
        "configs" => PayloadKind::Config,
        _ => return false,
    };
    let mut targets: BTreeSet<String> = container
        .payloads
        .iter()
        .map(|used| used.target.clone())
        .collect();
    for item in reader.list(field) {
        let Some(payload) = read(reader, &item, kind) else {
            continue;
        };
        if !scope.payloads.declares(kind, &payload.source) {
            let hint = meant(reader, &payload.source, scope.payloads.names(kind));
            let (word, name) = (kind.name(), &payload.source);
            let message = format!("the {word} {name:?} is not declared under `{key}:`{hint}");
            reader.error(&item, message);
        } else if !targets.insert(payload.target.clone()) {
            reader.error(&item, format!("{} is there twice", payload.target));
        } else {
            container.payloads.push(payload);
        }
    }
    true
}

fn read(reader: &mut Reader<'_>, field: &Field<'_>, kind: PayloadKind) -> Option<PayloadUse> {
    let mut payload = PayloadUse {
        kind,
        source: String::new(),
        target: String::new(),
        uid: 0,
        gid: 0,
        mode: READABLE,
    };
    if field.is_mapping() {
        const NUMBER: &str = "the number of a user or group in the container";
        for (key, inner) in reader.entries(field, keys::PAYLOAD_USE) {
            match key {
                "source" => payload.source = reader.text(&inner)?,
                "target" => payload.target = reader.text(&inner)?,
                "uid" => payload.uid = reader.parsed(&inner, NUMBER)?,
                "gid" => payload.gid = reader.parsed(&inner, NUMBER)?,
                _ => payload.mode = mode(reader, &inner)?,
            }
        }
    } else {
        payload.source = reader.text(field)?;
    }
    if payload.source.is_empty() {
        reader.error(field, format!("expected the name of a {}", kind.name()));
        return None;
    }
    let target = if payload.target.is_empty() {
        &payload.source
    } else {
        &payload.target
    };
    payload.target = match kind {
        _ if target.starts_with('/') => target.clone(),
        PayloadKind::Secret => format!("/run/secrets/{target}"),
        PayloadKind::Config => format!("/{target}"),
    };
    Some(payload)
}

/// What people write without the zero that makes it octal.
const MEANT_OCTAL: [&str; 14] = [
    "400", "440", "444", "500", "550", "555", "600", "640", "644", "660", "700", "750", "755", "777",
];

/// A file mode as Compose reads it: a number that begins with 0 is octal, and so is any text; other numbers are decimal.
fn mode(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<u32> {
    let text = reader.text(field)?;
    let octal = text.trim_start_matches("0o");
    let is_decimal =
        matches!(&field.node.value, Value::Scalar(scalar) if scalar.plain && !text.starts_with('0'));
    let mode = if is_decimal {
        text.parse()
    } else {
        u32::from_str_radix(octal, 8)
    };
    let Some(mode) = mode.ok().filter(|mode| *mode <= 0o7777) else {
        reader.error(
            field,
            format!("expected a file mode such as 0440, found {text:?}"),
        );
        return None;
    };
    if is_decimal && MEANT_OCTAL.contains(&text.as_str()) {
        reader.warn(
            field,
            format!("a number without a zero before it is decimal, as with Docker: {text} is mode 0{mode:o}; write 0{text}"),
        );
    }
    Some(mode)
}
