//! Reads `healthcheck`.
//!
//! Unset values stay unset, and later fall back to the image's and then to Docker's defaults.

use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{HealthCheck, HealthTest};

pub(super) fn read(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<HealthCheck> {
    let mut health = HealthCheck::default();
    let mut disable = false;
    for (key, inner) in reader.entries(field, keys::HEALTHCHECK) {
        match key {
            "test" => health.test = test(reader, &inner),
            "disable" => disable = reader.boolean(&inner).unwrap_or_default(),
            "interval" => health.interval = reader.duration(&inner),
            "timeout" => health.timeout = reader.duration(&inner),
            "start_period" => health.start_period = reader.duration(&inner),
            "start_interval" => health.start_interval = reader.duration(&inner),
            _ => health.retries = reader.parsed(&inner, "a number of retries"),
        }
    }
    if disable {
        health.test = Some(HealthTest::None);
    }
    (health != HealthCheck::default()).then_some(health)
}

fn test(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<HealthTest> {
    if matches!(field.node.value, Value::Scalar(_)) {
        return reader.text(field).map(HealthTest::CmdShell);
    }
    let mut words = reader.texts(field);
    if words.is_empty() {
        // As in Docker, an empty list inherits the image's test.
        return None;
    }
    let first = words.remove(0);
    match (first.as_str(), words.as_mut_slice()) {
        ("NONE", []) => Some(HealthTest::None),
        ("CMD", [_, ..]) => Some(HealthTest::Cmd(words)),
        ("CMD-SHELL", [command, rest @ ..]) => {
            if !rest.is_empty() {
                reader.warn(
                    field,
                    "CMD-SHELL runs only its first string, as with Docker; use a single string, or CMD",
                );
            }
            Some(HealthTest::CmdShell(std::mem::take(command)))
        }
        _ => {
            reader.error(
                field,
                r#"expected ["NONE"], ["CMD", program, arguments…] or ["CMD-SHELL", command]"#,
            );
            None
        }
    }
}
