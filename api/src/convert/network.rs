//! Conversions for networks, addresses and address pools.
//!
//! Subnets and addresses are encoded as text. Allocated addresses are binary, because there are as many of
//! them as tasks.

use super::{
    Malformed,
    codecs::{OmitDefault, OrDefault},
};
use crate::v1;
use shoal_core::model::{
    AddressPools, Addresses, Attachment, Network, NetworkDriver, NetworkSpec, NetworkStatus, NetworkUse,
    QuarantinedRange, ResolvedNetworkUse, ServiceEndpoint,
};
use std::collections::BTreeMap;

same_variants!(NetworkDriver, v1::NetworkDriver, Overlay, Bridge, Macvlan, Ipvlan);

wire_struct!(Network <=> v1::Network {
    id,
    meta with OrDefault,
    spec,
    stack,
    status,
});

wire_struct!(NetworkSpec <=> v1::NetworkSpec {
    name,
    labels,
    driver,
    internal,
    attachable,
    ipv6,
    ipv6_names,
    without_ipv4,
    subnets,
    ip_ranges,
    gateways,
    aux_addresses,
    options,
    node_options,
    config_only,
    config_from,
    ingress,
    node,
    host_gateways,
    created_with,
});

wire_tuple!(v1::NetworkOptions { options } <=> BTreeMap<String, String>);

wire_struct!(NetworkStatus <=> v1::NetworkStatus {
    v4,
    v6,
    more,
    last,
    resting,
    removed,
});

wire_struct!(QuarantinedRange <=> v1::Rest {
    first,
    last,
    until,
});

wire_struct!(Addresses <=> v1::Addresses {
    v4,
    v6,
});

wire_struct!(Attachment <=> v1::Attachment {
    network,
    number,
    addresses,
});

wire_struct!(NetworkUse <=> v1::NetworkUse {
    network,
    aliases,
    addresses with OmitDefault,
    mac_address,
    links,
    options,
});

wire_tuple!(v1::NameLink { name, target } <=> (String, String));

wire_struct!(ResolvedNetworkUse <=> v1::ResolvedUse {
    network,
    aliases,
    addresses with OmitDefault,
});

wire_struct!(ServiceEndpoint <=> v1::ServiceEndpoint {
    networks,
    vips,
    ports,
    reserved,
});

wire_struct!(AddressPools <=> v1::AddressPools {
    v4,
    v4_subnet_length with PrefixLength,
    v6,
});

/// The codec for the length of an IPv4 prefix.
struct PrefixLength;

impl PrefixLength {
    fn encode(self, length: u8) -> u32 {
        length.into()
    }

    fn decode(self, length: u32) -> Result<u8, Malformed> {
        let valid = u8::try_from(length).ok().filter(|length| *length <= 32);
        valid.ok_or_else(|| {
            Malformed::new(
                "",
                format!("expected a prefix length of at most 32, found {length}"),
            )
        })
    }
}
