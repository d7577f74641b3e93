//! Config-only networks, as in Docker (`--config-only`, `--config-from`).
//!
//! The settings are copied when a network is created, so later changes to the configuration do not affect it.

use super::PlanResult;
use crate::{
    model::{Network, NetworkSpec},
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, resolve},
};
use std::collections::BTreeMap;

/// Returns the spec with node references resolved to ids, and with the settings of `config_from` copied in.
pub(super) fn resolve_spec(view: &StoreView, spec: &NetworkSpec) -> PlanResult<NetworkSpec> {
    let mut spec = spec.clone();
    let mut by_id = BTreeMap::new();
    for (reference, options) in std::mem::take(&mut spec.node_options) {
        let node =
            resolve::node(view, &reference).map_err(|rejection| rejection.with_field("node_options"))?;
        by_id.insert(node.id.to_string(), options);
    }
    spec.node_options = by_id;
    let Some(name) = &spec.config_from else {
        return Ok(spec);
    };
    let invalid = |message: String| Rejection::new(RejectionCode::Invalid, message).with_field("config_from");
    let from = resolve::network(view, name).map_err(|rejection| rejection.with_field("config_from"))?;
    let from = &from.spec;
    if !from.config_only {
        let message = format!("network {name:?} is not a config-only network");
        return Err(invalid(message).with_hint("create one with --config-only"));
    }
    let has_own_settings =
        !spec.options.is_empty() || !spec.subnets.is_empty() || !spec.node_options.is_empty();
    if spec.config_only || has_own_settings {
        let message = "a network created from a configuration cannot have settings of its own";
        return Err(invalid(message.to_owned()).with_hint("set subnets and options in the configuration"));
    }
    Ok(NetworkSpec {
        internal: spec.internal || from.internal,
        ipv6: from.ipv6 || (spec.ipv6 && !spec.driver.is_underlay()),
        ipv6_names: from.ipv6_names,
        without_ipv4: from.without_ipv4,
        subnets: from.subnets.clone(),
        ip_ranges: from.ip_ranges.clone(),
        gateways: from.gateways.clone(),
        aux_addresses: from.aux_addresses.clone(),
        options: from.options.clone(),
        node_options: from.node_options.clone(),
        ..spec
    })
}

/// If the spec adds per-node options to an existing config-only network, returns that network with them
/// merged in.
pub(super) fn merge_node_options(view: &StoreView, spec: &NetworkSpec) -> PlanResult<Option<Network>> {
    let existing = view
        .network_by_name(&spec.name)
        .filter(|existing| existing.spec.config_only);
    let Some(existing) = existing else {
        return Ok(None);
    };
    if !spec.config_only || spec.node_options.is_empty() {
        return Ok(None);
    }
    if !spec.subnets.is_empty() && spec.subnets != existing.spec.subnets {
        let message = format!(
            "configuration {:?} exists with other subnets; all nodes of a network share its subnets",
            spec.name
        );
        return Err(Rejection::new(RejectionCode::Conflict, message)
            .with_field("subnets")
            .with_hint("omit the subnets; each container gets a unique address on any node"));
    }
    let mut network = Network::clone(existing);
    network.spec.node_options.extend(spec.node_options.clone());
    Ok(Some(network))
}
