//! The parts of the state affected by a change, so that planning cost depends on the change rather than on
//! the whole state.
//!
//! The engine computes it from the old and new desired state. A scope that is too wide only costs time. A
//! property test checks that it is never too narrow.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::changed::{changed, same};
use crate::desired::{Desired, EndpointId, Group, PortKey, Protocol, Published};

/// The parts of the state that a plan compares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// Everything, including objects that exist but are not desired.
    pub whole: bool,
    /// Whether to compare the nftables chains and sets, except for the load balancing maps.
    pub rules: bool,
    /// The links of these endpoints.
    pub endpoints: BTreeSet<EndpointId>,
    /// These VIPs.
    pub vips: BTreeSet<IpAddr>,
    /// Whether the targets of published ports may have changed. Each has a route in the host.
    pub ports: bool,
    /// These published ports, by VIP, protocol and port.
    pub port_keys: BTreeSet<(IpAddr, Protocol, u16)>,
    /// Whether to compare the tunnels and the set of other nodes.
    pub nodes: bool,
    /// Container addresses that may have appeared on, left or moved between other nodes.
    pub locations: BTreeSet<IpAddr>,
    /// Whether to remove links that belong to no endpoint. Set only once they have clearly outlived their
    /// namespace, because removing a link blocks all link operations in the kernel for tens of milliseconds.
    pub sweep: bool,
}

impl Scope {
    /// Returns a scope that covers everything except the sweep.
    pub fn whole() -> Self {
        Self {
            whole: true,
            rules: true,
            ports: true,
            ..Self::default()
        }
    }

    /// Returns the scope of the differences between two desired states.
    pub fn between(old: &Desired, new: &Desired) -> Self {
        let mut scope = Self::default();
        let (before, after) = (&*old.tables, &*new.tables);
        let draining = |tables: &crate::desired::Tables| tables.draining();
        scope.rules = before.node != after.node
            || changed(&before.networks, &after.networks, same).next().is_some()
            || draining(before) != draining(after);
        for (_, groups) in changed(&before.groups, &after.groups, same) {
            scope.vips.extend(
                groups
                    .into_iter()
                    .flatten()
                    .flat_map(|group: &Arc<Group>| group.vip.iter()),
            );
        }
        for (port, published) in changed(&before.ports, &after.ports, same) {
            scope.ports = true;
            let vips = published
                .into_iter()
                .flatten()
                .flat_map(|p: &Arc<Published>| p.vip.iter());
            scope.port_keys.extend(vips.map(|vip| port_key(vip, port)));
        }
        let endpoints = changed(&old.endpoints, &new.endpoints, same);
        scope.endpoints = endpoints.map(|(id, _)| id.clone()).collect();
        scope.rules |= !scope.endpoints.is_empty();
        scope.add_node_changes(old, new);
        scope.add_route_changes(old, new);
        scope
    }

    /// Adds the endpoints whose routes change with their network or with the MTU between nodes.
    fn add_route_changes(&mut self, old: &Desired, new: &Desired) {
        let (before, after) = (&*old.tables, &*new.tables);
        let all = before.others.tunnel() != after.others.tunnel()
            || before.others.path_mtus != after.others.path_mtus
            || before.node.mtu != after.node.mtu;
        let networks: BTreeSet<_> = changed(&before.networks, &after.networks, same)
            .map(|(id, _)| id)
            .collect();
        if !all && networks.is_empty() {
            return;
        }
        for (id, endpoint) in &new.endpoints {
            if all
                || endpoint
                    .routed()
                    .any(|attachment| networks.contains(&attachment.network))
            {
                self.endpoints.insert(id.clone());
            }
        }
    }

    fn add_node_changes(&mut self, old: &Desired, new: &Desired) {
        let (before, after) = (&old.tables.others, &new.tables.others);
        self.nodes = before.tunnel != after.tunnel
            || before.path_mtus != after.path_mtus
            || before.mesh != after.mesh
            || before.keys != after.keys
            || before.next_keys != after.next_keys
            || before.nodes.keys().ne(after.nodes.keys());
        self.rules |= self.nodes;
        let plain = changed(&before.nodes, &after.nodes, same);
        for (_, [before, after]) in plain.chain(changed(&before.encrypted, &after.encrypted, same)) {
            let empty = BTreeSet::new();
            let [before, after] =
                [before, after].map(|addresses| addresses.map_or(&empty, |addresses| &**addresses));
            self.locations.extend(before.symmetric_difference(after));
        }
        if after.tunnel().is_none() {
            return;
        }
        // Recheck the addresses of added and removed local endpoints too. The managers may list one on
        // another node, and a local endpoint takes precedence over that route.
        for (_, endpoints) in changed(&old.endpoints, &new.endpoints, same) {
            let attachments = endpoints
                .into_iter()
                .flatten()
                .flat_map(|endpoint| &endpoint.attachments);
            self.locations
                .extend(attachments.flat_map(|attachment| attachment.addresses.iter()));
        }
    }

    /// Returns whether the plan covers the tunnels in full.
    pub(super) fn has_all_nodes(&self) -> bool {
        self.whole || self.nodes
    }

    /// Returns whether the plan covers an endpoint's links.
    pub fn has_endpoint(&self, id: &EndpointId) -> bool {
        self.whole || self.endpoints.contains(id)
    }
}

fn port_key(vip: IpAddr, port: &PortKey) -> (IpAddr, Protocol, u16) {
    (vip, port.protocol, port.port)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::Scope;
    use crate::desired::{Desired, Group, Tables};

    #[test]
    fn covers_only_differences() {
        let group = |vip: &str| Group {
            network: "n".parse().unwrap(),
            vip: [vip.parse().unwrap()].into_iter().collect(),
            backends: std::collections::BTreeSet::new(),
            draining: std::collections::BTreeSet::new(),
            records: std::collections::BTreeMap::new(),
        };
        let mut tables = Tables::default();
        for (id, vip) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.3")] {
            tables.groups.insert(id.parse().unwrap(), Arc::new(group(vip)));
        }
        let old = Desired {
            tables: Arc::new(tables.clone()),
            ..Desired::default()
        };
        assert_eq!(Scope::between(&old, &old.clone()), Scope::default());
        tables.groups.remove("a");
        tables
            .groups
            .insert("b".parse().unwrap(), Arc::new(group("10.0.0.9")));
        // Replace `c` with an equal value in a new `Arc`, which must not count as a change.
        tables
            .groups
            .insert("c".parse().unwrap(), Arc::new(group("10.0.0.3")));
        let new = Desired {
            tables: Arc::new(tables),
            ..Desired::default()
        };
        let scope = Scope::between(&old, &new);
        let vips: Vec<_> = scope.vips.iter().map(ToString::to_string).collect();
        assert_eq!(vips, ["10.0.0.1", "10.0.0.2", "10.0.0.9"]);
        assert!(!scope.rules && !scope.whole);
    }
}
