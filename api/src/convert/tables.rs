//! Conversions for incremental updates of the network tables: the networks, services, endpoints and nodes
//! from which workers configure networking.
//!
//! An update is split into messages together with the assignments that carry it.

use super::codecs::{EmptyIsNone, Or};
use crate::v1;
use ipnet::IpNet;
use shoal_core::{
    model::{NetworkId, NodeId, PublishedPort, ServiceId, TaskId},
    plan::dispatcher::{
        TableEndpoint, TableNames, TableNetwork, TableNode, TablePlacement, TableService,
        TableServiceNetwork, TableUnderlay, TablesDiff,
    },
};

wire_struct!(TablesDiff <=> v1::TablesDiff {
    pools,
    data_path_port,
    networks,
    services,
    endpoints,
    nodes,
    places,
});

wire_tuple!(v1::StringList { values } <=> Vec<IpNet>);
wire_tuple!(v1::StringList { values } <=> Vec<shoal_core::model::PortSource>);

// In these changes, an absent value is a removal.
wire_tuple!(v1::TableNetworkChange { id, network } <=> (NetworkId, Option<TableNetwork>));
wire_tuple!(v1::TableServiceChange { id, service } <=> (ServiceId, Option<TableService>));
wire_tuple!(v1::TableEndpointChange { task, endpoint } <=> (TaskId, Option<TableEndpoint>));
wire_tuple!(v1::TableNodeChange { id, node } <=> (NodeId, Option<TableNode>));
wire_tuple!(v1::TablePlaceChange { task, place } <=> (TaskId, Option<TablePlacement>));

wire_struct!(TableNetwork <=> v1::TableNetwork {
    name,
    v4,
    v6,
    more,
    internal,
    ingress,
    ipv6_names with Or(true),
    encrypted,
    local,
    wire,
    isolated,
    host_gateways,
    mtu,
});

wire_struct!(TableUnderlay <=> v1::TableWire {
    driver,
    subnets,
    gateways,
    options,
    node_options,
});

wire_struct!(TableService <=> v1::TableService {
    name,
    networks,
    ports,
    stack,
    routes,
    canary,
    single,
    publish_from,
});

wire_struct!(TableServiceNetwork <=> v1::TableUse {
    vip,
    aliases,
});

wire_struct!(TableEndpoint <=> v1::TableEndpoint {
    moved_ports,
    service,
    slot,
    node,
    attachments,
    on_wire,
    draining,
    ports,
});

wire_tuple!(v1::PublishedPortList { values } <=> Vec<PublishedPort>);

wire_struct!(TableNode <=> v1::TableNode {
    address,
    key with EmptyIsNone,
    next_key with EmptyIsNone,
    down,
});

wire_struct!(TablePlacement <=> v1::TablePlace {
    node,
    addresses,
    encrypted,
    names,
});

wire_struct!(TableNames <=> v1::TableNames {
    service,
    slot,
    attachments,
    short_id,
    hostnames,
    stopping,
    awaits_health,
});
