//! Translates the host names and short IDs of a service's tasks into DNS records.
//!
//! These records have their own DNS scope, which containers search after all their networks. A host name that
//! equals a service name therefore never shadows it, and never adds an unhealthy task to its addresses.

use super::build::add_record;
use shoal_core::dispatcher::TableNames;
use shoal_core::model;
use shoal_overlay_net::desired::{Name, NetworkId};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A task that has DNS names, whether or not it is healthy.
#[derive(Clone, Copy, Debug)]
pub(super) struct NamedTask<'a> {
    pub(super) names: &'a TableNames,
    /// Whether the task is on this node.
    pub(super) is_local: bool,
    pub(super) phase: Phase,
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
    pub(super) fn addresses(&self, network: &model::NetworkId) -> Vec<IpAddr> {
        let attachments = self.names.attachments.iter();
        attachments
            .filter(|attachment| attachment.network == *network)
            .flat_map(|attachment| attachment.addresses.iter())
            .collect()
    }
}

/// Returns the DNS scope that holds the host names of a network, or of a stack in a network.
pub(super) fn scope(network: &str) -> Option<NetworkId> {
    format!("{network}-hosts").parse().ok()
}

/// Returns the records of the tasks' configured host names, both bare and qualified by the network name.
pub(super) fn hostnames(
    tasks: &[NamedTask<'_>],
    network: &model::NetworkId,
    network_name: &str,
) -> BTreeMap<Name, Vec<IpAddr>> {
    let mut by_phase: Vec<_> = tasks
        .iter()
        .filter(|task| !task.names.hostnames.is_empty())
        .collect();
    by_phase.sort_by_key(|task| task.phase);
    let mut first_phase = BTreeMap::new();
    let mut records = BTreeMap::new();
    for task in by_phase {
        let addresses = task.addresses(network);
        for hostname in task.names.hostnames.iter().filter(|_| !addresses.is_empty()) {
            let hostname = hostname.to_ascii_lowercase();
            if *first_phase.entry(hostname.clone()).or_insert(task.phase) != task.phase {
                continue;
            }
            add_record(&mut records, &hostname, &addresses);
            if !hostname.contains('.') {
                let qualified = format!("{hostname}.{}", network_name.to_ascii_lowercase());
                add_record(&mut records, &qualified, &addresses);
            }
        }
    }
    records
}

/// Returns the records of the tasks' short IDs.
pub(super) fn short_ids(tasks: &[NamedTask<'_>], network: &model::NetworkId) -> BTreeMap<Name, Vec<IpAddr>> {
    let mut records = BTreeMap::new();
    for task in tasks {
        add_record(&mut records, &task.names.short_id, &task.addresses(network));
    }
    records.retain(|_, addresses| !addresses.is_empty());
    records
}
