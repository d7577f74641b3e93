//! The parts of the state affected by a change, so that planning cost depends on the change rather than on
//! the whole state.
//!
//! The engine computes it from the old and new desired state. A scope that is too wide only costs time. A
//! property test checks that it is never too narrow.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::from_host;
use crate::changed::{changed, changed_entries, changed_members, same};
use crate::desired::{Desired, EndpointId, OrdSet, PortKey, Protocol, Tables};

/// The parts of the state that a plan compares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// Everything, including objects that exist but are not desired.
    pub whole: bool,
    /// Whether to compare the nftables chains and sets, except for the load balancing maps.
    pub rules: bool,
    /// The links of these endpoints.
    pub endpoints: BTreeSet<EndpointId>,
    /// These VIPs, with all their backends.
    pub vips: BTreeSet<IpAddr>,
    /// Single backends of other VIPs.
    pub vip_backends: BTreeMap<IpAddr, BTreeSet<IpAddr>>,
    /// Whether the published ports or their DNAT targets may have changed. Each target has a route in the host.
    pub ports: bool,
    /// These published ports, by VIP, protocol and port, with all their backends.
    pub port_keys: BTreeSet<(IpAddr, Protocol, u16)>,
    /// Single backends of other published ports.
    pub port_backends: BTreeMap<(IpAddr, Protocol, u16), BTreeSet<SocketAddr>>,
    /// Addresses that may have started or finished draining.
    pub draining: BTreeSet<IpAddr>,
    /// Backends of published ports and DNS servers whose reachability from the host may have changed.
    pub host_targets: BTreeSet<(Protocol, SocketAddr)>,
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
        let before = &*old.tables;
        let after = &*new.tables;
        scope.rules =
            before.node != after.node || changed(&before.networks, &after.networks, same).next().is_some();
        scope.add_group_changes(before, after);
        scope.add_port_changes(before, after);
        for (id, endpoints) in changed(&old.endpoints, &new.endpoints, same) {
            scope.endpoints.insert(id.clone());
            let servers = endpoints
                .into_iter()
                .flatten()
                .flat_map(|endpoint| &endpoint.resolver.servers);
            scope
                .host_targets
                .extend(servers.flat_map(|server| from_host::dns_targets(*server)));
        }
        scope.add_node_changes(old, new);
        scope.add_route_changes(old, new);
        scope
    }

    fn add_group_changes(&mut self, before: &Tables, after: &Tables) {
        for (_, groups) in changed_entries(&before.groups, &after.groups) {
            match groups {
                [Some(old), Some(new)] if old.vip == new.vip => {
                    self.draining.extend(differing(&old.draining, &new.draining));
                    for vip in new.vip.iter() {
                        self.vip_backends
                            .entry(vip)
                            .or_default()
                            .extend(differing(&old.backends, &new.backends));
                    }
                }
                _ => {
                    for group in groups.into_iter().flatten() {
                        self.draining.extend(&group.draining);
                        self.vips.extend(group.vip.iter());
                    }
                }
            }
        }
        self.vip_backends.retain(|_, backends| !backends.is_empty());
    }

    fn add_port_changes(&mut self, before: &Tables, after: &Tables) {
        for (_, sides) in changed_entries(&before.routed, &after.routed) {
            let [old, new] = sides.map(|side| side.cloned().unwrap_or_default());
            let targets =
                differing(&old.backends, &new.backends).chain(differing(&old.draining, &new.draining));
            self.host_targets
                .extend(targets.map(|target| (Protocol::Tcp, target)));
        }
        for (port, sides) in changed(&before.ports, &after.ports, same) {
            match sides {
                [Some(old), Some(new)]
                    if (old.vip, &old.sources) == (new.vip, &new.sources)
                        && new.vip.iter().next().is_some() =>
                {
                    for backend in differing(&old.draining, &new.draining) {
                        self.draining.insert(backend.ip());
                        self.host_targets.insert((port.protocol, backend));
                    }
                    for backend in differing(&old.backends, &new.backends) {
                        self.host_targets.insert((port.protocol, backend));
                    }
                    for vip in new.vip.iter() {
                        self.port_backends
                            .entry(port_key(vip, port))
                            .or_default()
                            .extend(differing(&old.backends, &new.backends));
                    }
                }
                _ => {
                    self.ports = true;
                    let vips = sides
                        .into_iter()
                        .flatten()
                        .flat_map(|published| published.vip.iter());
                    self.port_keys.extend(vips.map(|vip| port_key(vip, port)));
                }
            }
        }
    }

    /// Adds the endpoints whose routes change with their network or with the MTU between nodes.
    fn add_route_changes(&mut self, old: &Desired, new: &Desired) {
        let before = &*old.tables;
        let after = &*new.tables;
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
        let before = &old.tables.others;
        let after = &new.tables.others;
        self.nodes = !before.has_same_nodes(after);
        self.rules |= self.nodes;
        self.locations.extend(after.nodes.changes_since(&before.nodes));
        self.locations
            .extend(after.encrypted.changes_since(&before.encrypted));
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

    /// Returns whether the plan covers the rules, the sets and the link to the host in full.
    pub(super) fn has_all_rules(&self) -> bool {
        self.rules || self.ports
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

/// Returns the members of only one of the sets.
fn differing<'a, T: Ord + Copy>(old: &'a OrdSet<T>, new: &'a OrdSet<T>) -> impl Iterator<Item = T> {
    changed_members(old, new).map(|(member, _)| *member)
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
            backends: Default::default(),
            draining: Default::default(),
            records: Default::default(),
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
