//! Translates the other nodes for the overlay: how to reach each, and which task addresses it hosts.
//!
//! Pure. A change of task placements updates only the affected nodes; a change of the nodes themselves
//! rebuilds all of them.

use ipnet::IpNet;
use shoal_core::model::{Addresses, NodeId};
use shoal_core::plan::dispatcher::{NetworkTables, TablePlacement, TablesDiff};
use shoal_overlay_net::desired::{Mesh, OtherNodes, Tunnel};
use shoal_overlay_net::wireguard::PublicKey;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// UDP port of the tunnel between nodes, if the managers specify none.
const DEFAULT_PORT: u16 = 2378;

/// The UDP port of the encrypted mesh between nodes.
const MESH_PORT: u16 = 51877;

/// Removes the old addresses of the tasks that `diff` changes. Call this before applying `diff` to `held`.
pub(super) fn remove_changed(others: &mut OtherNodes, held: &NetworkTables, diff: &TablesDiff) {
    for placement in diff.places.keys().filter_map(|task| held.places.get(task)) {
        let node = held.nodes.get(&placement.node);
        if let Some(node) = node {
            others
                .nodes
                .remove_addresses(node.address, flatten(&placement.addresses));
            others
                .encrypted
                .remove_addresses(node.address, flatten(&placement.encrypted));
        }
    }
}

/// Adds the new addresses of the tasks that `diff` changes, or rebuilds `others` if nodes or pools changed.
/// Call this after applying `diff` to `held`.
pub(super) fn add_changed(
    others: &mut OtherNodes,
    local_id: &NodeId,
    held: &NetworkTables,
    diff: &TablesDiff,
) {
    if diff.nodes.is_empty() && diff.pools.is_none() {
        let new = diff.places.values().flatten();
        new.for_each(|placement| add_placement(others, held, placement));
        return;
    }
    let local = held.nodes.get(local_id);
    let remote_nodes = || {
        let nodes = held.nodes.iter().filter(|(id, _)| *id != local_id);
        let nodes = nodes.map(|(_, node)| node);
        // Skip a node that previously had this host's address.
        nodes.filter(|node| local.is_none_or(|local| local.address != node.address))
    };
    // A new node may reuse the address of one that is down. Such an address does not count as down.
    let addresses = |down: bool| -> BTreeSet<IpAddr> {
        let nodes = remote_nodes().filter(|node| node.down == down);
        nodes.map(|node| node.address).collect()
    };
    *others = OtherNodes {
        down: &addresses(true) - &addresses(false),
        tunnel: local.map(|node| Tunnel {
            address: node.address,
            port: held.data_path_port.unwrap_or(DEFAULT_PORT),
            id: tunnel_id(&held.pools),
        }),
        nodes: remote_nodes().map(|node| node.address).collect(),
        mesh: local.filter(|node| node.key.is_some()).map(|node| Mesh {
            port: MESH_PORT,
            next_key: node.next_key.map(|key| PublicKey(key.0)),
        }),
        keys: remote_nodes()
            .filter_map(|node| Some((node.address, PublicKey(node.key?.0))))
            .collect(),
        next_keys: remote_nodes()
            .filter_map(|node| Some((node.address, PublicKey(node.next_key?.0))))
            .collect(),
        encrypted: remote_nodes().map(|node| node.address).collect(),
        ..OtherNodes::default()
    };
    held.places
        .values()
        .for_each(|placement| add_placement(others, held, placement));
}

fn add_placement(others: &mut OtherNodes, held: &NetworkTables, placement: &TablePlacement) {
    let Some(node) = held.nodes.get(&placement.node) else {
        return;
    };
    if others.nodes.contains_key(&node.address) {
        others.nodes.insert(node.address, flatten(&placement.addresses));
        others
            .encrypted
            .insert(node.address, flatten(&placement.encrypted));
    }
}

fn flatten(addresses: &[Addresses]) -> impl Iterator<Item = IpAddr> {
    addresses.iter().flat_map(|both| both.iter())
}

/// Returns the VXLAN ID. It is the same on all nodes but differs between most clusters, which may share
/// hosts. It is a hash of the pools, and the IPv6 pool is random.
fn tunnel_id(pools: &[IpNet]) -> u32 {
    let text: Vec<String> = pools.iter().map(IpNet::to_string).collect();
    let hash = text.join(" ").bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    // A nonzero 24-bit value.
    (hash >> 8).max(1)
}

#[cfg(test)]
mod tests {
    use super::super::{Translation, difference, full_diff};
    use super::MESH_PORT;
    use crate::network::NodeNetConfig;
    use crate::testing::network::{NET, TablesBuilder, at, attachment, node, task};
    use shoal_core::model::PublicKey;
    use shoal_core::plan::dispatcher::{NetworkTables, TableNode, TablePlacement};
    use std::collections::BTreeSet;
    use std::net::IpAddr;

    const SEALED: u8 = 7;

    /// Returns a node's key. Node 2 runs a version without keys.
    fn key(node: u8) -> Option<PublicKey> {
        (node != 2).then_some(PublicKey([node; 32]))
    }

    fn tables(nodes: &[u8], places: &[(u32, u64)]) -> NetworkTables {
        let mut tables = TablesBuilder::new().tables();
        for number in nodes {
            let address = IpAddr::from([192, 0, 2, *number]);
            tables.nodes.insert(
                node(u64::from(*number)),
                TableNode {
                    address,
                    key: key(*number),
                    next_key: None,
                    down: false,
                },
            );
        }
        for (number, on) in places {
            let placement = TablePlacement {
                node: node(*on),
                names: None,
                addresses: vec![attachment(NET, *number).addresses],
                encrypted: vec![attachment(SEALED, *number).addresses],
            };
            tables.places.insert(task(*number), placement);
        }
        tables
    }

    /// Returns one line per node, with the IPv4 addresses that it hosts.
    fn places(translation: &Translation) -> Vec<String> {
        let tables = translation.tables();
        let nodes = tables.others.nodes.iter();
        let lines = nodes.map(|(node, addresses)| {
            let sealed = tables.others.encrypted.get(node).unwrap();
            let addresses = addresses.iter().chain(sealed).filter(|address| address.is_ipv4());
            let addresses: Vec<String> = addresses.map(IpAddr::to_string).collect();
            format!("{node}: {}", addresses.join(" "))
        });
        lines.collect()
    }

    fn side() -> NodeNetConfig {
        NodeNetConfig {
            tag: "0123abcd".parse().unwrap(),
            open_host_ports: BTreeSet::new(),
        }
    }

    #[test]
    fn uses_default_port_until_managers_set_one() {
        let current = tables(&[1], &[]);
        let stored = NetworkTables {
            data_path_port: None,
            ..current.clone()
        };
        let mut translation = Translation::new(node(1), side(), &stored, at(1));
        assert_eq!(translation.tables().others.tunnel.unwrap().port, 2378);
        translation.update(at(2), &difference(&stored, &full_diff(&current)));
        assert_eq!(translation.tables().others.tunnel.unwrap().port, 4789);
    }

    #[test]
    fn an_address_is_down_unless_a_live_node_has_it() {
        let mut tables = tables(&[1, 2, 3], &[]);
        for number in [2, 3] {
            tables.nodes.get_mut(&node(number)).unwrap().down = true;
        }
        let successor = TableNode {
            down: false,
            ..tables.nodes[&node(3)]
        };
        tables.nodes.insert(node(4), successor);
        let translation = Translation::new(node(1), side(), &tables, at(1));
        assert_eq!(
            translation.tables().others.down,
            [IpAddr::from([192, 0, 2, 2])].into()
        );
    }

    #[test]
    fn placements_follow_tasks_and_nodes() {
        let alone = tables(&[1], &[]);
        let mut translation = Translation::new(node(1), side(), &alone, at(1));
        assert_eq!(places(&translation), Vec::<String>::new());
        let tunnel = translation.tables().others.tunnel.unwrap();
        assert_eq!((tunnel.address, tunnel.port), ([192, 0, 2, 1].into(), 4789));
        assert!((1..1 << 24).contains(&tunnel.id));
        let mut held = alone;
        for (index, (nodes, tasks, expect)) in (2..).zip([
            // The tasks of a node with an unknown address are omitted.
            (
                &[1, 2][..],
                &[(1, 2), (2, 3)][..],
                &["192.0.2.2: 10.1.0.1 10.7.0.1"][..],
            ),
            (
                &[1, 2, 3],
                &[(1, 2), (2, 3)],
                &["192.0.2.2: 10.1.0.1 10.7.0.1", "192.0.2.3: 10.1.0.2 10.7.0.2"],
            ),
            (
                &[1, 2, 3],
                &[(1, 3), (3, 3)],
                &["192.0.2.2: ", "192.0.2.3: 10.1.0.1 10.1.0.3 10.7.0.1 10.7.0.3"],
            ),
            (&[1, 3], &[(3, 3)], &["192.0.2.3: 10.1.0.3 10.7.0.3"]),
        ]) {
            let now = tables(nodes, tasks);
            translation.update(at(index), &difference(&held, &full_diff(&now)));
            assert_eq!(places(&translation), expect);
            let others = translation.tables().others.clone();
            assert_eq!(others.mesh.map(|mesh| mesh.port), Some(MESH_PORT));
            assert_eq!(others.keys.len(), nodes.iter().filter(|node| **node > 2).count());
            let rebuilt = Translation::new(node(1), side(), &now, at(index));
            assert_eq!(rebuilt.tables().others, translation.tables().others);
            held = now;
        }
    }
}
