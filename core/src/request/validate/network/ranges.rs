//! Validates a network's user-specified subnets, IP ranges, gateways and auxiliary addresses.
//!
//! Whether a subnet is free depends on the store and is checked by `request`.

use super::{FieldErrors, subnet};
use crate::model::NetworkSpec;
use ipnet::IpNet;
use std::net::IpAddr;

/// Maximum subnets per network.
const MAX_SUBNETS: usize = 16;
/// Maximum auxiliary addresses per network.
const MAX_AUX_ADDRESSES: usize = 256;

pub(super) fn check(errors: &mut FieldErrors, spec: &NetworkSpec) {
    if spec.without_ipv4 && !spec.ipv6 {
        errors.invalid("without_ipv4", "a network needs IPv4, IPv6 or both");
    }
    if spec.subnets.len() > MAX_SUBNETS {
        errors.expected("subnets", "at most 16", spec.subnets.len());
        return;
    }
    for (n, subnet) in spec.subnets.iter().enumerate() {
        let field = format!("subnets[{n}]");
        self::subnet(errors, &field, *subnet);
        let mut before = spec.subnets[..n].iter();
        if let Some(other) = before.find(|other| other.contains(subnet) || subnet.contains(*other)) {
            errors.invalid(field.as_str(), format!("{subnet} overlaps {other}"));
        }
        let (family, enabled) = match subnet {
            IpNet::V4(_) => ("IPv4", !spec.without_ipv4),
            IpNet::V6(_) => ("IPv6", spec.ipv6),
        };
        if !enabled {
            errors.invalid(
                field,
                format!("{subnet} needs a network with {family}: enable it"),
            );
        }
    }
    ip_ranges(errors, spec);
    excluded_addresses(errors, spec);
}

/// Validates the ranges for dynamic allocation.
fn ip_ranges(errors: &mut FieldErrors, spec: &NetworkSpec) {
    let mut found: Vec<&IpNet> = Vec::new();
    for (n, range) in spec.ip_ranges.iter().take(MAX_SUBNETS + 1).enumerate() {
        let field = format!("ip_ranges[{n}]");
        if range.addr() != range.network() {
            errors.expected(field.as_str(), &range.trunc().to_string(), range);
        }
        match spec.subnets.iter().find(|subnet| subnet.contains(range)) {
            None => errors.invalid(field, format!("{range} is in none of the network's subnets")),
            Some(subnet) if found.contains(&subnet) => {
                errors.invalid(field, format!("subnet {subnet} has a range already"));
            }
            Some(subnet) => found.push(subnet),
        }
    }
}

fn excluded_addresses(errors: &mut FieldErrors, spec: &NetworkSpec) {
    let subnet_of = |address: &IpAddr| spec.subnets.iter().find(|subnet| subnet.contains(address));
    let mut found: Vec<&IpNet> = Vec::new();
    for (n, gateway) in spec.gateways.iter().take(MAX_SUBNETS + 1).enumerate() {
        let field = format!("gateways[{n}]");
        match subnet_of(gateway) {
            None => errors.invalid(field, format!("{gateway} is in none of the network's subnets")),
            Some(subnet) if found.contains(&subnet) => {
                errors.invalid(field, format!("subnet {subnet} has a gateway already"));
            }
            Some(subnet) => found.push(subnet),
        }
    }
    if spec.aux_addresses.len() > MAX_AUX_ADDRESSES {
        errors.expected("aux_addresses", "at most 256", spec.aux_addresses.len());
    }
    for (address, name) in spec.aux_addresses.iter().take(MAX_AUX_ADDRESSES) {
        let field = format!("aux_addresses.{address}");
        if subnet_of(address).is_none() {
            errors.invalid(
                field.as_str(),
                format!("{address} is in none of the network's subnets"),
            );
        }
        if name.is_empty() || name.len() > crate::request::validate::MAX_NAME_BYTES {
            errors.expected(field, "a name for it", format!("{name:.64?}"));
        }
    }
}
