//! Takes backends out of load balancing while this node cannot reach their node.
//!
//! A service keeps all its backends if none is reachable, so wrong probe results cannot take it down.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use imbl::OrdSet;

use crate::desired::Tables;

/// Returns the tables with unreachable backends marked as draining. `blocked` lists node addresses with UDP ports.
pub(super) fn skip(tables: &Arc<Tables>, blocked: &BTreeSet<SocketAddr>) -> Arc<Tables> {
    let mut result = Arc::clone(tables);
    if blocked.is_empty() {
        return result;
    }
    let others = &tables.others;
    let is_blocked = |address: IpAddr| {
        let encrypted = others
            .encrypted
            .node_of(address)
            .zip(others.mesh.map(|it| it.port));
        let plain = || others.nodes.node_of(address).zip(others.tunnel.map(|it| it.port));
        encrypted
            .or_else(plain)
            .is_some_and(|path| blocked.contains(&path.into()))
    };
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

/// Returns the blocked backends, each with one that is not. Returns nothing if all are blocked.
fn replaceable<T: Ord + Copy>(backends: &OrdSet<T>, is_blocked: impl Fn(T) -> bool) -> Vec<(T, T)> {
    let other = backends.iter().copied().find(|it| !is_blocked(*it));
    let blocked = backends.iter().copied().filter(|it| is_blocked(*it));
    blocked.filter_map(|it| Some((it, other?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_are_skipped_only_while_another_is_reachable() {
        let backends = OrdSet::from_iter([1, 2, 3]);
        assert_eq!(replaceable(&backends, |it: u8| it != 2), [(1, 2), (3, 2)]);
        assert_eq!(replaceable(&backends, |_| true), []);
    }
}
