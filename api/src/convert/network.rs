//! Conversions for networks, addresses and address pools.
//!
//! Subnets and addresses are encoded as text. Allocated addresses are binary, because there are as many of
//! them as tasks.

use super::{
    Malformed, optional, parse_enum, parse_field, parse_list, parse_optional, repeated, required,
    same_variants, to_strings,
};
use crate::v1;
use shoal_core::model::{
    AddressPools, Addresses, Attachment, Network, NetworkDriver, NetworkSpec, NetworkStatus, NetworkUse,
    QuarantinedRange, ResolvedNetworkUse, ServiceEndpoint, Timestamp,
};
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

same_variants!(NetworkDriver, v1::NetworkDriver, Overlay, Bridge, Macvlan, Ipvlan);

/// Converts per-node network options.
pub(super) fn node_options_to_wire(
    options: BTreeMap<String, BTreeMap<String, String>>,
) -> BTreeMap<String, v1::NetworkOptions> {
    let options = options.into_iter();
    options
        .map(|(node, options)| (node, v1::NetworkOptions { options }))
        .collect()
}

pub(super) fn node_options_from_wire(
    options: BTreeMap<String, v1::NetworkOptions>,
) -> BTreeMap<String, BTreeMap<String, String>> {
    let options = options.into_iter();
    options.map(|(node, options)| (node, options.options)).collect()
}

impl From<Network> for v1::Network {
    fn from(network: Network) -> Self {
        Self {
            id: network.id.to_string(),
            meta: Some(network.meta.into()),
            spec: Some(network.spec.into()),
            stack: network.stack.map(|id| id.to_string()),
            status: Some(network.status.into()),
        }
    }
}

impl TryFrom<v1::Network> for Network {
    type Error = Malformed;

    fn try_from(network: v1::Network) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&network.id, "id")?,
            meta: network.meta.unwrap_or_default().into(),
            spec: required(network.spec, "spec")?,
            stack: parse_optional(network.stack.as_deref(), "stack")?,
            status: required(network.status, "status")?,
        })
    }
}

impl From<NetworkSpec> for v1::NetworkSpec {
    fn from(spec: NetworkSpec) -> Self {
        Self {
            name: spec.name,
            labels: spec.labels,
            driver: v1::NetworkDriver::from(spec.driver).into(),
            internal: spec.internal,
            attachable: spec.attachable,
            ipv6: spec.ipv6,
            ipv6_names: spec.ipv6_names,
            without_ipv4: spec.without_ipv4,
            subnets: to_strings(&spec.subnets),
            ip_ranges: to_strings(&spec.ip_ranges),
            gateways: to_strings(&spec.gateways),
            aux_addresses: spec
                .aux_addresses
                .into_iter()
                .map(|(address, name)| (address.to_string(), name))
                .collect(),
            options: spec.options,
            node_options: node_options_to_wire(spec.node_options),
            config_only: spec.config_only,
            config_from: spec.config_from,
            ingress: spec.ingress,
        }
    }
}

impl TryFrom<v1::NetworkSpec> for NetworkSpec {
    type Error = Malformed;

    fn try_from(spec: v1::NetworkSpec) -> Result<Self, Malformed> {
        Ok(Self {
            name: spec.name,
            labels: spec.labels,
            driver: parse_enum::<v1::NetworkDriver, _>(spec.driver, "driver")?,
            internal: spec.internal,
            attachable: spec.attachable,
            ipv6: spec.ipv6,
            ipv6_names: spec.ipv6_names,
            without_ipv4: spec.without_ipv4,
            subnets: parse_list(&spec.subnets, "subnets")?,
            ip_ranges: parse_list(&spec.ip_ranges, "ip_ranges")?,
            gateways: parse_list(&spec.gateways, "gateways")?,
            aux_addresses: spec
                .aux_addresses
                .into_iter()
                .map(|(address, name)| Ok((parse_field(&address, "aux_addresses")?, name)))
                .collect::<Result<_, Malformed>>()?,
            options: spec.options,
            node_options: node_options_from_wire(spec.node_options),
            config_only: spec.config_only,
            config_from: spec.config_from,
            ingress: spec.ingress,
        })
    }
}

impl From<NetworkStatus> for v1::NetworkStatus {
    fn from(status: NetworkStatus) -> Self {
        Self {
            v4: status.v4.map(|range| range.to_string()),
            v6: status.v6.map(|range| range.to_string()),
            more: to_strings(&status.more),
            last: status.last,
            resting: status.resting.into_iter().map(Into::into).collect(),
            removed: status.removed,
        }
    }
}

impl TryFrom<v1::NetworkStatus> for NetworkStatus {
    type Error = Malformed;

    fn try_from(status: v1::NetworkStatus) -> Result<Self, Malformed> {
        Ok(Self {
            v4: parse_optional(status.v4.as_deref(), "v4")?,
            v6: parse_optional(status.v6.as_deref(), "v6")?,
            more: parse_list(&status.more, "more")?,
            last: status.last,
            resting: status.resting.into_iter().map(Into::into).collect(),
            removed: status.removed,
        })
    }
}

impl From<QuarantinedRange> for v1::Rest {
    fn from(rest: QuarantinedRange) -> Self {
        Self {
            first: rest.first,
            last: rest.last,
            until: rest.until.0,
        }
    }
}

impl From<v1::Rest> for QuarantinedRange {
    fn from(rest: v1::Rest) -> Self {
        Self {
            first: rest.first,
            last: rest.last,
            until: Timestamp(rest.until),
        }
    }
}

impl From<AddressPools> for v1::AddressPools {
    fn from(pools: AddressPools) -> Self {
        Self {
            v4: to_strings(&pools.v4),
            v4_subnet_length: pools.v4_subnet_length.into(),
            v6: pools.v6.map(|pool| pool.to_string()),
        }
    }
}

impl TryFrom<v1::AddressPools> for AddressPools {
    type Error = Malformed;

    fn try_from(pools: v1::AddressPools) -> Result<Self, Malformed> {
        let length = pools.v4_subnet_length;
        let Some(v4_subnet_length) = u8::try_from(length).ok().filter(|length| *length <= 32) else {
            let reason = format!("expected a prefix length of at most 32, found {length}");
            return Err(Malformed::new("v4_subnet_length", reason));
        };
        Ok(Self {
            v4: parse_list(&pools.v4, "v4")?,
            v4_subnet_length,
            v6: parse_optional(pools.v6.as_deref(), "v6")?,
        })
    }
}

impl From<Addresses> for v1::Addresses {
    fn from(addresses: Addresses) -> Self {
        Self {
            v4: addresses.v4.map(u32::from),
            v6: addresses.v6.map(|address| address.octets().to_vec()),
        }
    }
}

impl TryFrom<v1::Addresses> for Addresses {
    type Error = Malformed;

    fn try_from(addresses: v1::Addresses) -> Result<Self, Malformed> {
        let v6 = |octets: Vec<u8>| match <[u8; 16]>::try_from(octets) {
            Ok(octets) => Ok(Ipv6Addr::from(octets)),
            Err(octets) => Err(Malformed::new(
                "v6",
                format!("has {} bytes, not 16", octets.len()),
            )),
        };
        Ok(Self {
            v4: addresses.v4.map(Ipv4Addr::from),
            v6: addresses.v6.map(v6).transpose()?,
        })
    }
}

impl From<Attachment> for v1::Attachment {
    fn from(attachment: Attachment) -> Self {
        Self {
            network: attachment.network.to_string(),
            number: attachment.number,
            addresses: Some(attachment.addresses.into()),
        }
    }
}

impl TryFrom<v1::Attachment> for Attachment {
    type Error = Malformed;

    fn try_from(attachment: v1::Attachment) -> Result<Self, Malformed> {
        Ok(Self {
            network: parse_field(&attachment.network, "network")?,
            number: attachment.number,
            addresses: required(attachment.addresses, "addresses")?,
        })
    }
}

impl From<NetworkUse> for v1::NetworkUse {
    fn from(network: NetworkUse) -> Self {
        Self {
            network: network.network,
            aliases: network.aliases,
            addresses: static_addresses(network.addresses),
            mac_address: network.mac_address.map(|address| address.to_string()),
            links: network.links.into_iter().map(link_to_wire).collect(),
        }
    }
}

fn link_to_wire((name, target): (String, String)) -> v1::NameLink {
    v1::NameLink { name, target }
}

impl TryFrom<v1::NetworkUse> for NetworkUse {
    type Error = Malformed;

    fn try_from(network: v1::NetworkUse) -> Result<Self, Malformed> {
        Ok(Self {
            network: network.network,
            aliases: network.aliases,
            addresses: optional(network.addresses, "addresses")?.unwrap_or_default(),
            mac_address: parse_optional(network.mac_address.as_deref(), "mac_address")?,
            links: network
                .links
                .into_iter()
                .map(|link| (link.name, link.target))
                .collect(),
        })
    }
}

/// Returns `None` if no static address is set, so that specs stored before the field existed encode to the
/// same bytes.
fn static_addresses(addresses: Addresses) -> Option<v1::Addresses> {
    (addresses != Addresses::default()).then(|| addresses.into())
}

impl From<ResolvedNetworkUse> for v1::ResolvedUse {
    fn from(network: ResolvedNetworkUse) -> Self {
        Self {
            network: network.network.to_string(),
            aliases: network.aliases,
            addresses: static_addresses(network.addresses),
        }
    }
}

impl TryFrom<v1::ResolvedUse> for ResolvedNetworkUse {
    type Error = Malformed;

    fn try_from(network: v1::ResolvedUse) -> Result<Self, Malformed> {
        Ok(Self {
            network: parse_field(&network.network, "network")?,
            aliases: network.aliases,
            addresses: optional(network.addresses, "addresses")?.unwrap_or_default(),
        })
    }
}

impl From<ServiceEndpoint> for v1::ServiceEndpoint {
    fn from(endpoint: ServiceEndpoint) -> Self {
        Self {
            networks: endpoint.networks.into_iter().map(Into::into).collect(),
            vips: endpoint.vips.into_iter().map(Into::into).collect(),
            ports: endpoint.ports.into_iter().map(Into::into).collect(),
            reserved: endpoint.reserved.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::ServiceEndpoint> for ServiceEndpoint {
    type Error = Malformed;

    fn try_from(endpoint: v1::ServiceEndpoint) -> Result<Self, Malformed> {
        Ok(Self {
            networks: repeated(endpoint.networks, "networks")?,
            vips: repeated(endpoint.vips, "vips")?,
            ports: repeated(endpoint.ports, "ports")?,
            reserved: repeated(endpoint.reserved, "reserved")?,
        })
    }
}
