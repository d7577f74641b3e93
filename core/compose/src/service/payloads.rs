//! Reads a service's `secrets` and `configs`, with their targets, owners and modes.
//!
//! The defaults are Swarm's: `/run/secrets/NAME` for secrets and `/NAME` for configs, both world-readable.

use super::{Scope, did_you_mean};
use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{ContainerSpec, PayloadKind, PayloadUse};
use std::collections::BTreeSet;

const DEFAULT_MODE: u32 = 0o444;

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key(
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
            let hint = did_you_mean(reader, &payload.source, scope.payloads.names(kind));
            let kind_name = kind.name();
            let name = &payload.source;
            let message = format!("the {kind_name} {name:?} is not declared under `{key}:`{hint}");
            reader.error(&item, message);
        } else if !targets.insert(payload.target.clone()) {
            reader.error(&item, format!("duplicate target {}", payload.target));
        } else {
            container.payloads.push(payload);
        }
    }
    true
}

/// Reads `x-shoal.secret_env`, which maps variables to secrets.
pub(super) fn read_variables(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    field: &Field<'_>,
    scope: &Scope<'_>,
) {
    let kind = PayloadKind::Secret;
    for (variable, item) in reader.named_entries(field) {
        let source = reader.text(&item).unwrap_or_default();
        if !scope.payloads.declares(kind, &source) {
            let hint = did_you_mean(reader, &source, scope.payloads.names(kind));
            reader.error(
                &item,
                format!("expected the name of a secret that is declared under `secrets:`{hint}"),
            );
            continue;
        }
        let target = format!("{}{variable}", PayloadUse::VARIABLE_PREFIX);
        container.payloads.push(PayloadUse {
            kind,
            source,
            target,
            uid: 0,
            gid: 0,
            mode: DEFAULT_MODE,
        });
    }
}

fn read(reader: &mut Reader<'_>, field: &Field<'_>, kind: PayloadKind) -> Option<PayloadUse> {
    let mut payload = PayloadUse {
        kind,
        source: String::new(),
        target: String::new(),
        uid: 0,
        gid: 0,
        mode: DEFAULT_MODE,
    };
    if field.is_mapping() {
        const NUMBER: &str = "a numeric user or group ID";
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

/// Modes that users commonly write without the leading zero that makes them octal.
const LIKELY_OCTAL: [&str; 14] = [
    "400", "440", "444", "500", "550", "555", "600", "640", "644", "660", "700", "750", "755", "777",
];

/// Reads a file mode as Compose does: strings and numbers with a leading 0 are octal, and other numbers are
/// decimal.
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
    if is_decimal && LIKELY_OCTAL.contains(&text.as_str()) {
        reader.warn(
            field,
            format!(
                "a number without a leading zero is decimal, as with Docker: {text} is mode 0{mode:o}; \
                 write 0{text}"
            ),
        );
    }
    Some(mode)
}
