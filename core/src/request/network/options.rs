//! Rejects or reports the driver options of a new network that Shoal does not carry out.
//!
//! These checks are not part of validation, because networks of earlier releases may have such options.

use super::PlanResult;
use crate::{
    model::{ENABLE_ICC, ENCRYPTED, MTU_OPTION, NetworkDriver, NetworkSpec, UNDERLAY_OPTIONS},
    request::rejection::{Rejection, RejectionCode},
};

const TRUE: &[&str] = &["true", "t", "1"];
const FALSE: &[&str] = &["false", "f", "0"];

/// Options of Docker's bridge driver that change what containers see: the name, the values that describe
/// Shoal's behaviour, and a hint for any other value.
#[rustfmt::skip]
const FIXED_BRIDGE_OPTIONS: [(&str, &[&str], &str); 8] = [
    (ENABLE_ICC, TRUE, "only a network of one node can block traffic between its members"),
    ("com.docker.network.bridge.default_bridge", FALSE, "the default network cannot be replaced by a bridge"),
    ("com.docker.network.bridge.enable_ip_masquerade", TRUE, "use an internal network to block egress"),
    ("com.docker.network.bridge.host_binding_ipv4", &["0.0.0.0"], "give the address with each published port"),
    ("com.docker.network.bridge.inhibit_ipv4", FALSE, "use an internal network, which has no gateway"),
    ("com.docker.network.container_iface_prefix", &["", "eth"], "interfaces are eth0, eth1 and so on"),
    ("com.docker.network.host_ipv4", &[], "the host's routes choose the source address"),
    ("com.docker.network.host_ipv6", &[], "the host's routes choose the source address"),
];

/// Rejects an option that Docker would carry out and Shoal cannot.
pub(super) fn reject_unsupported(spec: &NetworkSpec) -> PlanResult<()> {
    // Docker's other drivers ignore these options. A configuration is checked when it is used.
    if spec.driver != NetworkDriver::Bridge || spec.config_only {
        return Ok(());
    }
    for (name, value) in spec.options.iter().filter(|(name, _)| !is_applied(spec, name)) {
        let fixed = FIXED_BRIDGE_OPTIONS.iter().find(|(fixed, ..)| *fixed == name);
        if let Some((_, accepted, hint)) = fixed
            && !accepted.contains(&value.to_ascii_lowercase().as_str())
        {
            let message = format!("the network option {name}={value:.64} is not supported");
            return Err(Rejection::new(RejectionCode::Invalid, message)
                .with_field("options")
                .with_hint(*hint));
        }
    }
    Ok(())
}

/// Returns the warnings for a new network.
pub(in crate::request) fn warnings(spec: &NetworkSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let names = spec.options.keys().map(String::as_str);
    let names: Vec<&str> = names.filter(|name| !is_applied(spec, name)).collect();
    if !names.is_empty() {
        warnings.push(format!(
            "options that are stored but have no effect: {}",
            names.join(", ")
        ));
    }
    if spec.driver == NetworkDriver::Bridge && spec.node.is_none() {
        warnings.push("a bridge network connects only the tasks on one node".to_owned());
    }
    warnings
}

fn is_applied(spec: &NetworkSpec, name: &str) -> bool {
    match name {
        MTU_OPTION => !spec.driver.is_underlay(),
        _ if spec.config_only || spec.driver.is_underlay() => UNDERLAY_OPTIONS.contains(&name),
        ENABLE_ICC => spec.node.is_some(),
        _ => name == ENCRYPTED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::validate;

    fn spec(driver: NetworkDriver, name: &str, value: &str) -> NetworkSpec {
        NetworkSpec {
            name: "net".to_owned(),
            driver,
            options: [(format!("com.docker.network.{name}"), value.to_owned())].into(),
            ..NetworkSpec::default()
        }
    }

    #[test]
    fn rejects_bridge_options_that_containers_would_notice() {
        for (name, value, is_accepted) in [
            ("bridge.enable_ip_masquerade", "false", false),
            ("bridge.enable_ip_masquerade", "True", true),
            ("bridge.enable_icc", "0", false),
            ("bridge.inhibit_ipv4", "true", false),
            ("bridge.host_binding_ipv4", "127.0.0.1", false),
            ("container_iface_prefix", "net", false),
            ("host_ipv4", "192.0.2.1", false),
            ("bridge.name", "br0", true),
        ] {
            let found = reject_unsupported(&spec(NetworkDriver::Bridge, name, value));
            assert_eq!(found.is_ok(), is_accepted, "{name}={value}");
            assert!(found.err().is_none_or(|found| found.message.contains(name)));
            assert!(reject_unsupported(&spec(NetworkDriver::Overlay, name, value)).is_ok());
        }
    }

    #[test]
    fn mtu_option_is_applied_as_in_docker() {
        for (driver, value, mtu, is_valid) in [
            (NetworkDriver::Bridge, "1400", Some(1400), true),
            (NetworkDriver::Overlay, "1400", Some(1350), true),
            (NetworkDriver::Bridge, "0", None, true),
            (NetworkDriver::Overlay, "100", None, false),
            (NetworkDriver::Bridge, "65536", None, false),
            (NetworkDriver::Bridge, "large", None, false),
        ] {
            let spec = spec(driver, "driver.mtu", value);
            assert_eq!(spec.mtu(), mtu, "{value}");
            assert_eq!(validate::network(&spec).is_empty(), is_valid, "{value}");
            assert!(warnings(&spec).iter().all(|text| !text.contains(MTU_OPTION)));
        }
        let small = NetworkSpec {
            ipv6_names: Some(true),
            ..spec(NetworkDriver::Bridge, "driver.mtu", "1200")
        };
        assert_eq!(validate::network(&small).len(), 1);
    }
}
