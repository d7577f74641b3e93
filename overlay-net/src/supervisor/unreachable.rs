//! Takes backends out of load balancing while this node cannot reach their node.
//!
//! A service keeps all its backends if none is reachable, so wrong probe results cannot take it down.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::OrdSet;

use crate::desired::{OtherNodes, Tables};

/// Returns the tables with unreachable backends marked as draining. `blocked` lists node addresses with UDP ports.
pub(super) fn skip(tables: &Arc<Tables>, blocked: &BTreeSet<SocketAddr>) -> Arc<Tables> {
    let mut result = Arc::clone(tables);
    if blocked.is_empty() {
        return result;
    }
    let addresses = blocked_addresses(&tables.others, blocked);
    let is_blocked = |address: IpAddr| addresses.contains(&address);
    for (id, group) in &tables.groups {
        for (address, other) in replaceable(&group.backends, is_blocked) {
            super::leaving::drain_from(
                Arc::make_mut(&mut Arc::make_mut(&mut result).groups[id]),
                address,
                other,
            );
        }
    }
    for (key, port) in &mut Arc::make_mut(&mut result).ports {
        for (backend, _) in replaceable(&tables.ports[key].backends, |it| is_blocked(it.ip())) {
            let port = Arc::make_mut(port);
            port.backends.remove(&backend);
            port.draining.insert(backend);
        }
    }
    result
}

/// Returns the container addresses behind the blocked paths. The mesh carries an address that both paths list.
fn blocked_addresses(others: &OtherNodes, blocked: &BTreeSet<SocketAddr>) -> HashSet<IpAddr> {
    let is_encrypted = |address: IpAddr| others.mesh.is_some() && others.encrypted.node_of(address).is_some();
    let mut addresses = HashSet::new();
    for path in blocked {
        if others.mesh.is_some_and(|mesh| mesh.port == path.port()) {
            addresses.extend(others.encrypted.get(&path.ip()).into_iter().flatten());
        }
        if others.tunnel.is_some_and(|tunnel| tunnel.port == path.port()) {
            let hosted = others.nodes.get(&path.ip()).into_iter().flatten();
            addresses.extend(hosted.filter(|address| !is_encrypted(**address)));
        }
    }
    addresses
}

/// Returns the blocked backends, each with one that is not. Returns nothing if all are blocked.
fn replaceable<T: Ord + Copy>(backends: &OrdSet<T>, is_blocked: impl Fn(T) -> bool) -> Vec<(T, T)> {
    let Some(other) = backends.iter().copied().find(|it| !is_blocked(*it)) else {
        return Vec::new();
    };
    let blocked = backends.iter().copied().filter(|it| is_blocked(*it));
    blocked.map(|it| (it, other)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::{Mesh, Tunnel};

    #[test]
    fn an_address_is_blocked_only_on_its_own_path() {
        let [node, plain, encrypted] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut others = OtherNodes {
            tunnel: Some(Tunnel {
                address: node,
                port: 1,
                id: 1,
            }),
            mesh: Some(Mesh {
                port: 2,
                next_key: None,
            }),
            ..OtherNodes::default()
        };
        others.nodes.insert(node, [plain, encrypted]);
        others.encrypted.insert(node, [encrypted]);
        for (port, address) in [(1, plain), (2, encrypted)] {
            assert_eq!(
                blocked_addresses(&others, &[(node, port).into()].into()),
                [address].into()
            );
        }
    }

    #[test]
    fn backends_are_skipped_only_while_another_is_reachable() {
        let backends = OrdSet::from_iter([1, 2, 3]);
        assert_eq!(replaceable(&backends, |it: u8| it != 2), [(1, 2), (3, 2)]);
        assert_eq!(replaceable(&backends, |_| true), []);
    }
}
