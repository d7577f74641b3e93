//! The other nodes in the overlay's words: where each is reached, and which addresses live there.
//!
//! Pure. A change of places costs the nodes that it touches; one of the nodes themselves, all of them.

use ipnet::IpNet;
use shoal_core::dispatcher::{NetworkTables, TablePlace, TablesDiff};
use shoal_core::model::{Addresses, NodeId};
use shoal_overlay_net::desired::{Mesh, OtherNodes, Tunnel};
use shoal_overlay_net::wireguard::PublicKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The UDP port of the tunnel between nodes where the managers name none.
const DEFAULT_PORT: u16 = 2378;

/// The UDP port of the encrypted mesh between nodes.
const MESH_PORT: u16 = 51877;

/// Before the held tables change: what a change touches leaves.
pub(super) fn leave(others: &mut OtherNodes, held: &NetworkTables, diff: &TablesDiff) {
    for place in diff.places.keys().filter_map(|task| held.places.get(task)) {
        let node = held.nodes.get(&place.node);
        if let Some(node) = node {
            let take = |there: &mut BTreeMap<IpAddr, Arc<BTreeSet<IpAddr>>>, all: &[Addresses]| {
                if let Some(there) = there.get_mut(&node.address) {
                    let there = Arc::make_mut(there);
                    there.retain(|address| !each(all).any(|gone| gone == *address));
                }
            };
            take(&mut others.nodes, &place.addresses);
            take(&mut others.encrypted, &place.encrypted);
        }
    }
}

/// After they changed: what is there now comes in.
pub(super) fn come(others: &mut OtherNodes, own: &NodeId, held: &NetworkTables, diff: &TablesDiff) {
    if diff.nodes.is_empty() && diff.pools.is_none() {
        let new = diff.places.values().flatten();
        new.for_each(|place| put(others, held, place));
        return;
    }
    let here = held.nodes.get(own);
    let elsewhere = || {
        let nodes = held.nodes.iter().filter(|(id, _)| *id != own);
        let nodes = nodes.map(|(_, node)| node);
        // Whoever had this machine's address before is not elsewhere.
        nodes.filter(|node| here.is_none_or(|here| here.address != node.address))
    };
    // A new node may have the address of one that is down.
    let addresses = |down: bool| -> BTreeSet<IpAddr> {
        let nodes = elsewhere().filter(|node| node.down == down);
        nodes.map(|node| node.address).collect()
    };
    *others = OtherNodes {
        down: &addresses(true) - &addresses(false),
        tunnel: here.map(|node| Tunnel {
            address: node.address,
            port: held.data_path_port.unwrap_or(DEFAULT_PORT),
            id: tunnel_id(&held.pools),
        }),
        nodes: elsewhere().map(|node| (node.address, Arc::default())).collect(),
        mesh: here.filter(|node| node.key.is_some()).map(|node| Mesh {
            port: MESH_PORT,
            next_key: node.next_key.map(|key| PublicKey(key.0)),
        }),
        keys: elsewhere()
            .filter_map(|node| Some((node.address, PublicKey(node.key?.0))))
            .collect(),
        next_keys: elsewhere()
            .filter_map(|node| Some((node.address, PublicKey(node.next_key?.0))))
            .collect(),
        encrypted: elsewhere().map(|node| (node.address, Arc::default())).collect(),
        ..OtherNodes::default()
    };
    held.places.values().for_each(|place| put(others, held, place));
}

fn put(others: &mut OtherNodes, held: &NetworkTables, place: &TablePlace) {
    let Some(node) = held.nodes.get(&place.node) else {
        return;
    };
    if let Some(there) = others.nodes.get_mut(&node.address) {
        Arc::make_mut(there).extend(each(&place.addresses));
    }
    if let Some(there) = others.encrypted.get_mut(&node.address) {
        Arc::make_mut(there).extend(each(&place.encrypted));
    }
}

fn each(addresses: &[Addresses]) -> impl Iterator<Item = IpAddr> {
    addresses.iter().flat_map(|both| both.iter())
}

/// The same on all nodes, and another one in most other clusters: their nodes may be on the same hosts. It follows from
/// the pools, of which the one for IPv6 is random.
fn tunnel_id(pools: &[IpNet]) -> u32 {
    let text: Vec<String> = pools.iter().map(IpNet::to_string).collect();
    let hash = text.join(" ").bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    // 24 bits, and not 0.
    (hash >> 8).max(1)
}

#[cfg(test)]
mod tests {
    use super::super::{Translation, difference, whole};
    use super::MESH_PORT;
    use crate::network::NodeSide;
    use crate::testing::network::{NET, Sketch, at, attachment, node, task};
    use shoal_core::dispatcher::{NetworkTables, TableNode, TablePlace};
    use shoal_core::model::PublicKey;
    use std::collections::BTreeSet;
    use std::net::IpAddr;

    const SEALED: u8 = 7;

    /// The second node is of a version without keys.
    fn key(node: u8) -> Option<PublicKey> {
        (node != 2).then_some(PublicKey([node; 32]))
    }

    fn tables(nodes: &[u8], places: &[(u32, u64)]) -> NetworkTables {
        let mut tables = Sketch::new().tables();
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
            let place = TablePlace {
                node: node(*on),
                names: None,
                addresses: vec![attachment(NET, *number).addresses],
                encrypted: vec![attachment(SEALED, *number).addresses],
            };
            tables.places.insert(task(*number), place);
        }
        tables
    }

    /// Each node with the IPv4 addresses that live there.
    fn places(translation: &Translation) -> Vec<String> {
        let tables = translation.tables();
        let nodes = tables.others.nodes.iter();
        let lines = nodes.map(|(node, there)| {
            let sealed = &tables.others.encrypted[node];
            let there = there.iter().chain(&**sealed).filter(|address| address.is_ipv4());
            let there: Vec<String> = there.map(IpAddr::to_string).collect();
            format!("{node}: {}", there.join(" "))
        });
        lines.collect()
    }

    fn side() -> NodeSide {
        NodeSide {
            tag: "0123abcd".parse().unwrap(),
            open_host_ports: BTreeSet::new(),
        }
    }

    #[test]
    fn tables_stored_without_a_port_use_the_default_until_the_managers_name_one() {
        let current = tables(&[1], &[]);
        let stored = NetworkTables {
            data_path_port: None,
            ..current.clone()
        };
        let mut translation = Translation::new(node(1), side(), &stored, at(1));
        assert_eq!(translation.tables().others.tunnel.unwrap().port, 2378);
        translation.update(at(2), &difference(&stored, &whole(&current)));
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
    fn places_follow_their_tasks_and_nodes() {
        let alone = tables(&[1], &[]);
        let mut translation = Translation::new(node(1), side(), &alone, at(1));
        assert_eq!(places(&translation), Vec::<String>::new());
        let tunnel = translation.tables().others.tunnel.unwrap();
        assert_eq!((tunnel.address, tunnel.port), ([192, 0, 2, 1].into(), 4789));
        assert!((1..1 << 24).contains(&tunnel.id));
        let mut held = alone;
        for (index, (nodes, tasks, expect)) in (2..).zip([
            // A node whose address is not known yet has its tasks nowhere.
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
            translation.update(at(index), &difference(&held, &whole(&now)));
            assert_eq!(places(&translation), expect);
            let others = translation.tables().others.clone();
            assert_eq!(others.mesh.map(|mesh| mesh.port), Some(MESH_PORT));
            assert_eq!(others.keys.len(), nodes.iter().filter(|node| **node > 2).count());
            let anew = Translation::new(node(1), side(), &now, at(index));
            assert_eq!(anew.tables().others, translation.tables().others);
            held = now;
        }
    }
}
