//! Waits for pending TCP handshakes of containers that are about to be stopped.
//!
//! A program sees a connection only once the handshake completes, which takes a round trip. If it closes its
//! listener before then, the client gets a reset even though the shutdown is graceful.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Engine;
use crate::desired::Endpoint;
use crate::namespace::Namespace;
use crate::sockets;

/// The kernel sends no event when a handshake completes, so it is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Engine {
    /// Returns the namespaces of the running containers that have one of these addresses.
    pub(super) fn namespaces_with(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Namespace> {
        let has_one = |endpoint: &Endpoint| {
            let mut own = endpoint
                .routed()
                .flat_map(|attachment| attachment.addresses.iter());
            own.any(|address| addresses.contains(&address))
        };
        let endpoints = self.desired.endpoints.iter();
        let leaving = endpoints.filter(|(_, endpoint)| has_one(endpoint));
        leaving
            .filter_map(|(id, _)| self.kernel.namespace_of(id).ok().flatten())
            .collect()
    }
}

/// Waits until the handshakes currently in progress in these namespaces have ended. Ignores later ones. The
/// caller must apply a timeout.
pub(crate) async fn await_handshakes(namespaces: Vec<Namespace>) {
    let namespaces = Arc::new(namespaces);
    let mut awaited = half_open(&namespaces).await;
    while !awaited.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let still = half_open(&namespaces).await;
        awaited.retain(|handshake| still.contains(handshake));
    }
}

/// Returns the half-open sockets. Skips namespaces whose sockets cannot be listed.
async fn half_open(namespaces: &Arc<Vec<Namespace>>) -> BTreeSet<Vec<u8>> {
    let namespaces = Arc::clone(namespaces);
    let list = move || {
        let each = namespaces.iter();
        let listed = each.filter_map(|namespace| namespace.enter(sockets::half_open).ok()?.ok());
        listed.flatten().collect()
    };
    tokio::task::spawn_blocking(list).await.unwrap_or_default()
}
