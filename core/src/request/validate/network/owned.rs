//! Validates a bridge network that belongs to one node.

use super::{FieldErrors, reserved_name, settings};
use crate::{
    model::{ENABLE_ICC, NetworkDriver, NetworkSpec},
    request::validate::MAX_NAME_BYTES,
};

/// The driver option that restricts the members' published ports to one host address.
const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

pub(super) fn check(errors: &mut FieldErrors, spec: &NetworkSpec) {
    // Docker accepts any name here. One that is not a DNS name only lacks the `CONTAINER.NETWORK` records.
    let name = &spec.name;
    if name.trim().is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        let expected = "a name of 1 to 255 bytes without control characters";
        errors.expected("name", expected, format!("{name:.64?}"));
    }
    reserved_name(errors, spec);
    let has_configuration = spec.config_only || spec.config_from.is_some() || !spec.node_options.is_empty();
    if spec.driver != NetworkDriver::Bridge || spec.ingress || has_configuration {
        errors.invalid("node", "only an ordinary bridge network can belong to one node");
    }
    let is_boolean = |value: &str| ["true", "t", "1", "false", "f", "0"].contains(&value);
    let icc = spec.options.get(ENABLE_ICC);
    if let Some(other) = icc.filter(|value| !is_boolean(&value.to_ascii_lowercase())) {
        let field = format!("options.{ENABLE_ICC}");
        errors.expected(field, "true or false", format!("{other:.64?}"));
    }
    // Ignoring this option would publish ports more widely than the user intends.
    if spec.options.get(HOST_BINDING).is_some_and(|ip| ip != "0.0.0.0") {
        errors.invalid(
            format!("options.{HOST_BINDING}"),
            "this option is not supported: give the address with each published port",
        );
    }
    settings(errors, spec);
}
