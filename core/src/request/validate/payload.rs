//! Validates secrets and configs, and how containers mount them.
//!
//! The size limits are Swarm's, so anything that fits there fits here.

use super::{FieldErrors, labels, names};
use crate::{
    model::{ContainerSpec, PayloadContent, PayloadKind, PayloadSpec},
    store::registry::{login_registry, login_service},
};
use std::collections::BTreeSet;

/// Swarm's size limits. Every manager keeps all payloads in memory.
pub const MAX_SECRET_BYTES: usize = 500 * 1024;
pub const MAX_CONFIG_BYTES: usize = 1000 * 1024;

/// Swarm's limit for the name of a secret or config.
const MAX_NAME: usize = 64;

/// No service has a longer name.
const MAX_LOGIN_OWNER: usize = 255;

pub(super) fn check(errors: &mut FieldErrors, spec: &PayloadSpec, bytes: Option<&PayloadContent>) {
    match login_registry(&spec.name) {
        Some(registry) if spec.kind == PayloadKind::Secret => host(errors, registry),
        Some(_) | None => names::check_up_to(errors, "name", &spec.name, MAX_NAME),
    }
    if let Some(service) = login_service(&spec.name) {
        names::check_up_to(errors, "name", service, MAX_LOGIN_OWNER);
    }
    labels(errors, "labels", &spec.labels);
    if let Some(bytes) = bytes {
        content(errors, spec.kind, bytes);
    }
}

/// Validates a registry host with an optional port.
fn host(errors: &mut FieldErrors, name: &str) {
    let inside = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':' | '[' | ']');
    if name.is_empty() || name.len() > 255 || !name.chars().all(inside) {
        let expected = "the host of a registry, as in registry.example:5000";
        errors.expected("name", expected, format!("{name:.300?}"));
    }
}

pub(super) fn content(errors: &mut FieldErrors, kind: PayloadKind, content: &PayloadContent) {
    let bytes = content.bytes().len();
    match kind {
        // An empty secret nearly always comes from an unset variable.
        PayloadKind::Secret if bytes == 0 => errors.invalid("content", "a secret cannot be empty"),
        PayloadKind::Secret if bytes > MAX_SECRET_BYTES => {
            errors.expected("content", "at most 500 KiB", format!("{bytes} bytes"));
        }
        PayloadKind::Config if bytes > MAX_CONFIG_BYTES => {
            errors.expected("content", "at most 1000 KiB", format!("{bytes} bytes"));
        }
        PayloadKind::Secret | PayloadKind::Config => {}
    }
}

/// Validates a container's secret and config mounts. Their targets must differ from each other and from
/// `targets`, which are the paths of its other mounts.
pub(super) fn uses<'a>(errors: &mut FieldErrors, spec: &'a ContainerSpec, mut targets: BTreeSet<&'a str>) {
    for (n, payload) in spec.payloads.iter().enumerate() {
        let field = |name: &str| format!("task.container.payloads[{n}].{name}");
        names::check_up_to(errors, &field("source"), &payload.source, MAX_NAME);
        match payload.variable() {
            None => names::check_absolute(errors, &field("target"), &payload.target),
            Some(name) if name.is_empty() || name.contains(['=', '\0']) => {
                errors.expected(field("target"), "the name of a variable", format!("{name:.64?}"));
            }
            Some(name) if spec.env.contains_key(name) => {
                let message = format!("the variable {name} also has a value in the environment; remove that");
                errors.invalid(field("target"), message);
            }
            Some(_) => {}
        }
        if !targets.insert(&payload.target) {
            errors.invalid(field("target"), format!("{:?} is mounted twice", payload.target));
        }
        if payload.mode > 0o7777 {
            errors.expected(
                field("mode"),
                "at most 7777 (octal)",
                format!("{:o}", payload.mode),
            );
        }
    }
}
