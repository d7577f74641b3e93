//! On-demand check of the whole kernel state, with a human-readable report of the differences.
//!
//! The engine repairs changes that cause a notification by itself. This check also finds those that do not.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::observe::Selection;
use super::{Engine, KernelError};
use crate::observed::{Location, Side};
use crate::plan::{Change, Scope, plan};
use crate::rtnl::Request;
use crate::wireguard::PeerChange;

/// Maximum number of examples listed for one kind of difference.
const MAX_EXAMPLES: usize = 3;

/// The result of a check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// The differences that were found and repaired.
    pub differences: Vec<String>,
    /// The addresses on the links of this node's containers.
    pub addresses: BTreeSet<IpAddr>,
}

impl Engine {
    /// Compares the whole kernel state with the desired state and repairs differences.
    pub(crate) fn verify(&mut self) -> Result<Findings, KernelError> {
        self.kernel.observe(&Selection::all(), &mut self.observed)?;
        let scope = Scope::whole();
        let changes = plan(&self.kernel.tag, &self.desired, &self.observed, &scope);
        let states = self.observed.endpoints.values();
        let addresses = states.flat_map(|state| state.addresses.iter().map(|own| own.address));
        let findings = Findings {
            differences: differences(&changes),
            addresses: addresses.filter(|address| !address.is_loopback()).collect(),
        };
        if !changes.is_empty() {
            tracing::warn!(changes = changes.len(), "repairing differences found by a check");
            self.reconcile(&Selection::all(), &scope)?;
            self.status.healed += 1;
        }
        Ok(findings)
    }
}

/// Returns one sentence per kind of difference, with examples.
fn differences(changes: &[Change]) -> Vec<String> {
    let mut found: BTreeMap<&'static str, BTreeSet<String>> = BTreeMap::new();
    for (kind, examples) in changes.iter().flat_map(describe_change) {
        found.entry(kind).or_default().extend(examples);
    }
    let sentences = found.into_iter().map(|(kind, examples)| {
        let more = examples.len().saturating_sub(MAX_EXAMPLES);
        let listed = examples
            .into_iter()
            .take(MAX_EXAMPLES)
            .collect::<Vec<_>>()
            .join(", ");
        match (listed.is_empty(), more) {
            (true, _) => kind.to_owned(),
            (false, 0) => format!("{kind}: {listed}"),
            (false, more) => format!("{kind}: {listed} and {more} more"),
        }
    });
    sentences.collect()
}

type Difference = (&'static str, Option<String>);

fn describe_change(change: &Change) -> Vec<Difference> {
    match change {
        Change::Setting { setting, .. } => {
            vec![("sysctls have wrong values", Some(setting.path()))]
        }
        Change::Links { location, requests } => requests
            .iter()
            .map(|request| describe_link_request(location, request))
            .collect(),
        Change::Tables { side: Side::Host, .. } => {
            vec![("host rules for published ports and egress differ", None)]
        }
        Change::Tables {
            side: Side::Router, ..
        } => {
            vec![(
                "rules for networks, virtual addresses and published ports differ",
                None,
            )]
        }
        Change::Peers(changes) => changes.iter().map(describe_peer_change).collect(),
        // A conntrack flush only follows from another change, so it is not reported.
        Change::FlushConntrack { .. } => Vec::new(),
    }
}

fn describe_link_request(location: &Location, request: &Request<Location>) -> Difference {
    let container = match location {
        Location::Endpoint(id) => Some(id.to_string()),
        Location::Side(_) => None,
    };
    match request {
        Request::AddVeth { namespace, .. } => {
            let container = match namespace {
                Location::Endpoint(id) => Some(id.to_string()),
                Location::Side(_) => None,
            };
            ("links are missing", container)
        }
        Request::AddTunnel { link, .. } => ("links to other nodes are missing", Some(link.name.clone())),
        Request::AddMesh { link, .. } => ("links to other nodes are missing", Some(link.name.clone())),
        Request::AddSubinterface { .. } => ("macvlan or ipvlan links are missing", container),
        Request::AddVlan(link) => ("VLANs are missing", Some(link.name.clone())),
        Request::Up(_) => ("links are down", container),
        Request::Mark { .. } | Request::AddClsact(_) | Request::Mtu { .. } => {
            ("links are misconfigured", container)
        }
        Request::RemoveLink(_) => ("links are left over", None),
        Request::AddAddress(own) => ("addresses are missing on links", Some(own.address.to_string())),
        Request::RemoveAddress(own) => ("addresses are left over on links", Some(own.address.to_string())),
        Request::SetRoute(route) => {
            let to = route.to.address().to_string();
            ("routes are missing or wrong", Some(to))
        }
        Request::RemoveRoute(route) => ("routes are left over", Some(route.to.address().to_string())),
        Request::SetNeighbour(neighbour) => (
            "neighbour entries are missing or wrong",
            Some(neighbour.address.to_string()),
        ),
        Request::SetForwarding(entry) => (
            "tunnel forwarding entries are missing",
            Some(entry.node.to_string()),
        ),
        Request::AddMarkRule(_) | Request::SetMarkedRoute(_) => {
            ("return routes to other nodes are missing or wrong", None)
        }
        Request::RemoveNeighbour(_)
        | Request::RemoveForwarding(_)
        | Request::RemoveMarkRule(_)
        | Request::RemoveMarkedRoute(_) => ("routes or entries for other nodes are left over", None),
    }
}

fn describe_peer_change(change: &PeerChange) -> Difference {
    match change {
        PeerChange::Listen(port) => (
            "WireGuard has the wrong key or port",
            Some(format!("UDP port {port}")),
        ),
        PeerChange::Add(_, endpoint) => ("WireGuard peers are missing", Some(endpoint.ip().to_string())),
        PeerChange::Allow(_, address) => ("WireGuard allowed IPs are missing", Some(address.to_string())),
        PeerChange::Withdraw(_, address) => {
            ("WireGuard allowed IPs are left over", Some(address.to_string()))
        }
        PeerChange::Remove(_) => ("WireGuard peers are left over", None),
    }
}

#[cfg(test)]
mod tests {
    use super::differences;
    use crate::plan::Change;
    use crate::wireguard::{PeerChange, PublicKey};
    use std::net::IpAddr;

    #[test]
    fn groups_differences_by_kind() {
        let address = |last| IpAddr::from([10, 0, 0, last]);
        let allow = (1..=5).map(|last| PeerChange::Allow(PublicKey([1; 32]), address(last)));
        let changes = [
            Change::Peers(allow.collect()),
            Change::Peers(vec![PeerChange::Listen(7)]),
        ];
        assert_eq!(
            differences(&changes),
            [
                "WireGuard allowed IPs are missing: 10.0.0.1, 10.0.0.2, 10.0.0.3 and 2 more",
                "WireGuard has the wrong key or port: UDP port 7",
            ]
        );
    }
}
