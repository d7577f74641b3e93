//! Computes the changes that turn the observed state into the desired state. Pure: does no I/O.
//!
//! The order of the changes matters (make before break). New paths exist before traffic is switched to them,
//! and old ones are removed afterwards, so a packet in flight sees either the complete old state or the
//! complete new one.

mod bridging;
pub(crate) mod closed_ports;
mod cross_node;
mod data_ports;
pub(crate) mod destinations;
mod endpoints;
mod firewall;
mod foreign;
mod forwarding;
mod from_host;
mod host;
mod links;
pub(crate) mod mesh;
pub(crate) mod mirrors;
pub(crate) mod overlap;
mod router;
mod ruleset;
mod scope;
mod settings;
mod slots;
mod subinterfaces;
pub(crate) mod tunnel;

use std::collections::BTreeSet;
use std::net::IpAddr;

pub(crate) use endpoints::endpoint_of;
pub(crate) use foreign::{FIREWALLD, blockers};
pub(crate) use forwarding::GUEST_LINKS;
pub use scope::Scope;
pub use settings::Setting;
pub(crate) use settings::{of_host as settings_of_host, of_router as settings_of_router};

use crate::desired::{Desired, EndpointId, Tag};
use crate::nft::{Family, Operation, TableName, TableState};
use crate::observed::{Location, Observed, Side};
use crate::rtnl::Request;
use crate::wireguard::PeerChange;

/// One step of a plan. Steps are executed in order, and each can be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Sets a sysctl.
    Setting {
        /// The namespace.
        side: Side,
        /// The sysctl.
        setting: Setting,
        /// The new value.
        value: &'static str,
    },
    /// Sends a batch of rtnetlink requests.
    Links {
        /// The namespace.
        location: Location,
        /// The requests in order.
        requests: Vec<Request<Location>>,
    },
    /// Commits an nftables transaction.
    Tables {
        /// The namespace.
        side: Side,
        /// The operations in order.
        operations: Vec<(TableName, Operation)>,
    },
    /// Changes WireGuard peers and their allowed IPs.
    Peers(Vec<PeerChange>),
    /// Flushes the conntrack entries of stopped backends.
    FlushConntrack {
        /// The addresses of the stopped backends.
        addresses: BTreeSet<IpAddr>,
    },
}

/// The nftables operations for one family and namespace, split into consecutive transactions.
#[derive(Debug, Default)]
struct Phases {
    /// Creates new objects that no packet uses yet.
    make: Vec<Operation>,
    /// Switches traffic from the old objects to the new ones.
    switch: Vec<Operation>,
    /// Removes old objects that are no longer used.
    clear: Vec<Operation>,
    /// The table is being recreated, so `make` and `switch` must be one transaction.
    recreate: bool,
    /// The addresses that were removed.
    removed: BTreeSet<IpAddr>,
}

/// Returns the remaining changes in order. The result is empty if the state has converged.
pub fn plan(tag: &Tag, desired: &Desired, observed: &Observed, scope: &Scope) -> Vec<Change> {
    let mut changes = settings::plan(tag, desired, observed);
    links::plan(tag, desired, observed, scope, &mut changes);
    let mut new_links = 0;
    mesh::plan(tag, desired, observed, scope, &mut new_links, &mut changes);
    tunnel::plan(tag, desired, observed, scope, &mut new_links, &mut changes);
    endpoints::plan(tag, desired, observed, scope, new_links, &mut changes);
    let mut gone = plan_tables(tag, desired, observed, scope, &mut changes);
    forwarding::plan(desired, observed, &mut changes);
    foreign::plan(tag, observed, &mut changes);
    gone.extend(tunnel::clear(tag, desired, observed, scope, &mut changes));
    mesh::clear(desired, observed, scope, &mut changes);
    plan_flush(desired, gone, &mut changes);
    endpoints::clear(tag, desired, observed, scope, &mut changes);
    subinterfaces::clear(tag, desired, observed, scope, &mut changes);
    changes
}

/// Returns the transactions that remove the `gone` backends from one router table, without needing the
/// desired state.
pub(crate) fn remove_backends(
    tag: &Tag,
    family: Family,
    gone: &BTreeSet<IpAddr>,
    current: &TableState,
) -> impl Iterator<Item = Vec<(TableName, Operation)>> {
    let name = table(tag, family);
    let phases = router::remove_backends(tag, family, gone, current);
    let steps = [phases.make, phases.switch, phases.clear].into_iter();
    let named = move |operation| (name.clone(), operation);
    steps
        .filter(|step| !step.is_empty())
        .map(move |step| step.into_iter().map(&named).collect())
}

impl Change {
    /// Returns the endpoint that this change belongs to, if it creates or changes a link in an endpoint's
    /// namespace.
    pub(crate) fn endpoint(&self) -> Option<&EndpointId> {
        match self {
            Self::Links {
                location: Location::Endpoint(id),
                ..
            } => Some(id),
            Self::Links { requests, .. } => requests.iter().find_map(|request| match request {
                Request::AddVeth {
                    namespace: Location::Endpoint(id),
                    ..
                }
                | Request::AddSubinterface {
                    namespace: Location::Endpoint(id),
                    ..
                } => Some(id),
                _ => None,
            }),
            Self::Setting { .. } | Self::Tables { .. } | Self::Peers(_) | Self::FlushConntrack { .. } => None,
        }
    }

    /// Returns whether this change needs one of these router links.
    pub(crate) fn needs_any_link(&self, links: &BTreeSet<u32>) -> bool {
        match self {
            Self::Links {
                location: Location::Side(Side::Router),
                requests,
            } => requests
                .iter()
                .any(|request| request.link().is_some_and(|link| links.contains(&link))),
            _ => false,
        }
    }

    /// Returns whether this change affects only the mesh, whose link has index `link`. The rest of the plan
    /// continues if such a change fails.
    pub(crate) fn is_mesh_only(&self, link: Option<u32>) -> bool {
        match self {
            Self::Peers(_) => true,
            Self::Links { requests, .. } => requests.iter().all(|request| match request {
                Request::AddMesh { .. } => true,
                other => link.is_some() && other.link() == link,
            }),
            _ => false,
        }
    }

    /// Returns the indexes of the veth links that this change creates in the router.
    pub(crate) fn new_router_links(&self) -> impl Iterator<Item = u32> {
        let requests = match self {
            Self::Links {
                location: Location::Side(Side::Router),
                requests,
            } => requests.as_slice(),
            _ => &[],
        };
        requests.iter().filter_map(|request| match request {
            Request::AddVeth { here, .. } => Some(here.index),
            _ => None,
        })
    }
}

/// Returns the name of the host's link to the router.
pub fn host_link(tag: &Tag) -> String {
    format!("shoal-{tag}")
}

/// The name of the router's end of that link.
pub(crate) const ROUTER_LINK: &str = "host";

/// Returns the name of Shoal's table, which is the same in the host and the router.
pub(crate) fn table(tag: &Tag, family: Family) -> TableName {
    TableName {
        family: family.into(),
        name: format!("shoal-{tag}"),
    }
}

fn plan_tables(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    changes: &mut Vec<Change>,
) -> BTreeSet<IpAddr> {
    let each = |side, plan: &dyn Fn(Family) -> Phases| -> Vec<(TableName, Phases)> {
        let families = observed.families(side).iter();
        families
            .map(|family| (table(tag, *family), plan(*family).merge_if_recreated()))
            .collect()
    };
    let routers = each(Side::Router, &|family| {
        router::plan(tag, family, desired, observed, scope)
    });
    let hosts = each(Side::Host, &|family| {
        host::plan(tag, family, desired, observed, scope)
    });
    let mut put = |side, step: usize, from: &[(TableName, Phases)]| {
        let of = |(name, phases): &(TableName, Phases)| -> Vec<(TableName, Operation)> {
            phases
                .step(step)
                .iter()
                .map(|operation| (name.clone(), operation.clone()))
                .collect()
        };
        let operations: Vec<_> = from.iter().flat_map(of).collect();
        if !operations.is_empty() {
            changes.push(Change::Tables { side, operations });
        }
    };
    // Order the transactions so that the router handles a published port whenever the host forwards it: add
    // to the router (`make`, `switch`), update the host, and only then clean up the router (`clear`).
    put(Side::Router, 0, &routers);
    put(Side::Router, 1, &routers);
    (0..3).for_each(|step| put(Side::Host, step, &hosts));
    put(Side::Router, 2, &routers);
    let all = routers.into_iter().chain(hosts);
    all.flat_map(|(_, phases)| phases.removed).collect()
}

impl Phases {
    fn step(&self, step: usize) -> &[Operation] {
        match step {
            0 => &self.make,
            1 => &self.switch,
            _ => &self.clear,
        }
    }

    /// Merges `switch` into `make` if the table is being recreated, so that it is complete at once.
    fn merge_if_recreated(mut self) -> Self {
        if self.recreate {
            let switch = std::mem::take(&mut self.switch);
            self.make.extend(switch);
        }
        self
    }
}

/// Adds a conntrack flush for the removed addresses that are no longer a backend of anything.
fn plan_flush(desired: &Desired, gone: BTreeSet<IpAddr>, changes: &mut Vec<Change>) {
    let addresses: BTreeSet<IpAddr> = gone
        .into_iter()
        .filter(|a| !desired.tables.has_backend(*a))
        .collect();
    if !addresses.is_empty() {
        changes.push(Change::FlushConntrack { addresses });
    }
}

#[cfg(test)]
mod tests;
