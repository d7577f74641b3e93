//! Conversions for incremental updates of the network tables sent to workers.
//!
//! An update is split into messages together with the assignments that carry it.

use super::network::{node_options_from_wire, node_options_to_wire};
use super::node::optional_public_key;
use super::{
    Malformed, optional, parse_enum, parse_field, parse_list, parse_optional, repeated, required, to_strings,
};
use crate::v1;
use shoal_core::dispatcher::{
    TableEndpoint, TableNames, TableNetwork, TableNode, TablePlacement, TableService, TableServiceNetwork,
    TableUnderlay, TablesDiff,
};
use std::{collections::BTreeMap, str::FromStr};

impl From<TablesDiff> for v1::TablesDiff {
    fn from(diff: TablesDiff) -> Self {
        Self {
            pools: diff.pools.map(|pools| v1::StringList {
                values: to_strings(&pools),
            }),
            data_path_port: diff.data_path_port.map(Into::into),
            networks: diff
                .networks
                .into_iter()
                .map(|(id, network)| v1::TableNetworkChange {
                    id: id.to_string(),
                    network: network.map(Into::into),
                })
                .collect(),
            services: diff
                .services
                .into_iter()
                .map(|(id, service)| v1::TableServiceChange {
                    id: id.to_string(),
                    service: service.map(Into::into),
                })
                .collect(),
            endpoints: diff
                .endpoints
                .into_iter()
                .map(|(task, endpoint)| v1::TableEndpointChange {
                    task: task.to_string(),
                    endpoint: endpoint.map(Into::into),
                })
                .collect(),
            nodes: diff
                .nodes
                .into_iter()
                .map(|(id, node)| v1::TableNodeChange {
                    id: id.to_string(),
                    node: node.map(Into::into),
                })
                .collect(),
            places: diff
                .places
                .into_iter()
                .map(|(task, place)| v1::TablePlaceChange {
                    task: task.to_string(),
                    place: place.map(Into::into),
                })
                .collect(),
        }
    }
}

impl TryFrom<v1::TablesDiff> for TablesDiff {
    type Error = Malformed;

    fn try_from(diff: v1::TablesDiff) -> Result<Self, Malformed> {
        let pools = diff.pools.map(|pools| parse_list(&pools.values, "pools"));
        let port = diff.data_path_port.map(u16::try_from).transpose();
        let networks = diff.networks.into_iter().map(|it| (it.id, it.network));
        let services = diff.services.into_iter().map(|it| (it.id, it.service));
        let endpoints = diff.endpoints.into_iter().map(|it| (it.task, it.endpoint));
        let nodes = diff.nodes.into_iter().map(|it| (it.id, it.node));
        let places = diff.places.into_iter().map(|it| (it.task, it.place));
        Ok(Self {
            pools: pools.transpose()?,
            data_path_port: port.map_err(|error| Malformed::new("data_path_port", error))?,
            networks: changes_from_wire(networks, "networks")?,
            services: changes_from_wire(services, "services")?,
            endpoints: changes_from_wire(endpoints, "endpoints")?,
            nodes: changes_from_wire(nodes, "nodes")?,
            places: changes_from_wire(places, "places")?,
        })
    }
}

/// Converts a list of keyed changes. An absent value is a removal.
fn changes_from_wire<Id, Wire, Core>(
    changes: impl Iterator<Item = (String, Option<Wire>)>,
    field: &str,
) -> Result<BTreeMap<Id, Option<Core>>, Malformed>
where
    Id: FromStr<Err: ToString> + Ord,
    Wire: TryInto<Core, Error = Malformed>,
{
    let one = |(index, (id, value)): (usize, (String, Option<Wire>))| {
        let field = format!("{field}[{index}]");
        Ok((parse_field(&id, &field)?, optional(value, &field)?))
    };
    changes.enumerate().map(one).collect()
}

impl From<TableNetwork> for v1::TableNetwork {
    fn from(network: TableNetwork) -> Self {
        Self {
            name: network.name,
            v4: network.v4.map(|range| range.to_string()),
            v6: network.v6.map(|range| range.to_string()),
            more: to_strings(&network.more),
            internal: network.internal,
            ingress: network.ingress,
            ipv6_names: Some(network.ipv6_names),
            encrypted: network.encrypted,
            local: network.local,
            wire: network.wire.map(Into::into),
        }
    }
}

impl TryFrom<v1::TableNetwork> for TableNetwork {
    type Error = Malformed;

    fn try_from(network: v1::TableNetwork) -> Result<Self, Malformed> {
        Ok(Self {
            name: network.name,
            v4: parse_optional(network.v4.as_deref(), "v4")?,
            v6: parse_optional(network.v6.as_deref(), "v6")?,
            more: parse_list(&network.more, "more")?,
            internal: network.internal,
            ingress: network.ingress,
            ipv6_names: network.ipv6_names.unwrap_or(true),
            encrypted: network.encrypted,
            local: network.local,
            wire: optional(network.wire, "wire")?,
        })
    }
}

impl From<TableUnderlay> for v1::TableWire {
    fn from(wire: TableUnderlay) -> Self {
        Self {
            driver: v1::NetworkDriver::from(wire.driver).into(),
            subnets: to_strings(&wire.subnets),
            gateways: to_strings(&wire.gateways),
            options: wire.options,
            node_options: node_options_to_wire(wire.node_options),
        }
    }
}

impl TryFrom<v1::TableWire> for TableUnderlay {
    type Error = Malformed;

    fn try_from(wire: v1::TableWire) -> Result<Self, Malformed> {
        Ok(Self {
            driver: parse_enum::<v1::NetworkDriver, _>(wire.driver, "driver")?,
            subnets: parse_list(&wire.subnets, "subnets")?,
            gateways: parse_list(&wire.gateways, "gateways")?,
            options: wire.options,
            node_options: node_options_from_wire(wire.node_options),
        })
    }
}

impl From<TableService> for v1::TableService {
    fn from(service: TableService) -> Self {
        Self {
            name: service.name,
            networks: service
                .networks
                .into_iter()
                .map(|(id, network)| (id.to_string(), network.into()))
                .collect(),
            ports: service.ports.into_iter().map(Into::into).collect(),
            stack: service.stack.map(|id| id.to_string()),
        }
    }
}

impl TryFrom<v1::TableService> for TableService {
    type Error = Malformed;

    fn try_from(service: v1::TableService) -> Result<Self, Malformed> {
        let networks = service.networks.into_iter().map(|(id, network)| {
            let network: TableServiceNetwork = required(Some(network), &format!("networks.{id}"))?;
            Ok((parse_field(&id, "networks")?, network))
        });
        Ok(Self {
            name: service.name,
            networks: networks.collect::<Result<_, Malformed>>()?,
            ports: repeated(service.ports, "ports")?,
            stack: parse_optional(service.stack.as_deref(), "stack")?,
        })
    }
}

impl From<TableServiceNetwork> for v1::TableUse {
    fn from(network: TableServiceNetwork) -> Self {
        Self {
            vip: network.vip.map(Into::into),
            aliases: network.aliases,
        }
    }
}

impl TryFrom<v1::TableUse> for TableServiceNetwork {
    type Error = Malformed;

    fn try_from(network: v1::TableUse) -> Result<Self, Malformed> {
        Ok(Self {
            vip: optional(network.vip, "vip")?,
            aliases: network.aliases,
        })
    }
}

impl From<TableEndpoint> for v1::TableEndpoint {
    fn from(endpoint: TableEndpoint) -> Self {
        Self {
            service: endpoint.service.to_string(),
            slot: Some(endpoint.slot.into()),
            node: endpoint.node.to_string(),
            attachments: endpoint.attachments.into_iter().map(Into::into).collect(),
            on_wire: endpoint.on_wire.into_iter().map(Into::into).collect(),
            draining: endpoint.draining,
            ports: endpoint.ports.map(|ports| v1::PublishedPortList {
                values: ports.into_iter().map(Into::into).collect(),
            }),
        }
    }
}

impl TryFrom<v1::TableEndpoint> for TableEndpoint {
    type Error = Malformed;

    fn try_from(endpoint: v1::TableEndpoint) -> Result<Self, Malformed> {
        Ok(Self {
            service: parse_field(&endpoint.service, "service")?,
            slot: required(endpoint.slot, "slot")?,
            node: parse_field(&endpoint.node, "node")?,
            attachments: repeated(endpoint.attachments, "attachments")?,
            on_wire: repeated(endpoint.on_wire, "on_wire")?,
            draining: endpoint.draining,
            ports: endpoint
                .ports
                .map(|ports| repeated(ports.values, "ports"))
                .transpose()?,
        })
    }
}

impl From<TableNode> for v1::TableNode {
    fn from(node: TableNode) -> Self {
        Self {
            address: node.address.to_string(),
            key: node.key.map_or_else(Vec::new, |key| key.0.to_vec()),
            next_key: node.next_key.map_or_else(Vec::new, |key| key.0.to_vec()),
            down: node.down,
        }
    }
}

impl TryFrom<v1::TableNode> for TableNode {
    type Error = Malformed;

    fn try_from(node: v1::TableNode) -> Result<Self, Malformed> {
        Ok(Self {
            address: parse_field(&node.address, "address")?,
            key: optional_public_key(&node.key, "key")?,
            next_key: optional_public_key(&node.next_key, "next_key")?,
            down: node.down,
        })
    }
}

impl From<TablePlacement> for v1::TablePlace {
    fn from(place: TablePlacement) -> Self {
        Self {
            node: place.node.to_string(),
            addresses: place.addresses.into_iter().map(Into::into).collect(),
            encrypted: place.encrypted.into_iter().map(Into::into).collect(),
            names: place.names.map(Into::into),
        }
    }
}

impl TryFrom<v1::TablePlace> for TablePlacement {
    type Error = Malformed;

    fn try_from(place: v1::TablePlace) -> Result<Self, Malformed> {
        Ok(Self {
            node: parse_field(&place.node, "node")?,
            addresses: repeated(place.addresses, "addresses")?,
            encrypted: repeated(place.encrypted, "encrypted")?,
            names: optional(place.names, "names")?,
        })
    }
}

impl From<TableNames> for v1::TableNames {
    fn from(names: TableNames) -> Self {
        Self {
            service: names.service.to_string(),
            slot: Some(names.slot.into()),
            attachments: names.attachments.into_iter().map(Into::into).collect(),
            short_id: names.short_id,
            hostnames: names.hostnames,
            stopping: names.stopping,
        }
    }
}

impl TryFrom<v1::TableNames> for TableNames {
    type Error = Malformed;

    fn try_from(names: v1::TableNames) -> Result<Self, Malformed> {
        Ok(Self {
            service: parse_field(&names.service, "service")?,
            slot: required(names.slot, "slot")?,
            attachments: repeated(names.attachments, "attachments")?,
            short_id: names.short_id,
            hostnames: names.hostnames,
            stopping: names.stopping,
        })
    }
}
