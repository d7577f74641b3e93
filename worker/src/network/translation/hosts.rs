//! The host names and short IDs of a service's tasks.
//!
//! Their records have their own DNS scope, which containers search after all their networks. A host name that
//! equals a service name therefore never shadows it, and never adds an unhealthy task to its addresses.

use shoal_core::model::TaskId;
use shoal_core::plan::dispatcher::TableNames;
use shoal_overlay_net::desired::NetworkId;

/// A task that has DNS names, whether or not it is healthy.
#[derive(Clone, Copy, Debug)]
pub(super) struct NamedTask<'a> {
    pub(super) names: &'a TableNames,
    /// Whether the task is on this node.
    pub(super) is_local: bool,
    pub(super) phase: Phase,
    /// Whether its process runs and has not been healthy yet.
    pub(super) awaits_health: bool,
}

/// A task's phase, in order of preference. If tasks share a host name, it resolves only to those in the most
/// preferred phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Serving,
    Starting,
    Stopping,
}

impl NamedTask<'_> {
    /// Returns the configured host names in lower case, both bare and qualified by the network's name.
    pub(super) fn hostnames(&self, network: &str) -> impl Iterator<Item = String> {
        self.names.hostnames.iter().flat_map(move |hostname| {
            let hostname = hostname.to_ascii_lowercase();
            let qualified = (!hostname.contains('.')).then(|| format!("{hostname}.{network}"));
            std::iter::once(hostname).chain(qualified)
        })
    }
}

/// Returns the DNS scope that holds the host names of a network, or of a stack in a network.
pub(super) fn scope(network: &str) -> Option<NetworkId> {
    format!("{network}-hosts").parse().ok()
}

/// Returns the DNS scope that only this task searches, before all others.
pub(super) fn own_scope(task: &TaskId) -> Option<NetworkId> {
    format!("{task}-own").parse().ok()
}
