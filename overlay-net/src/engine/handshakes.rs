//! Waits for the TCP handshakes of containers that are about to be stopped.
//!
//! A program does not see a connection before its handshake is complete, which takes a round trip to the client. If it
//! closes its listener meanwhile, the client is reset, however carefully the program ends.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Engine;
use crate::desired::Endpoint;
use crate::namespace::Namespace;
use crate::sockets;

/// The kernel has no event for a handshake that completes.
const POLL: Duration = Duration::from_millis(5);

impl Engine {
    /// The namespaces of the running containers that have one of these addresses.
    pub(super) fn namespaces_with(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Namespace> {
        let has_one = |endpoint: &Endpoint| {
            let mut own = endpoint.routed().flat_map(|place| place.addresses.iter());
            own.any(|address| addresses.contains(&address))
        };
        let endpoints = self.desired.endpoints.iter();
        let leaving = endpoints.filter(|(_, endpoint)| has_one(endpoint));
        leaving
            .filter_map(|(id, _)| self.kernel.namespace_of(id).ok().flatten())
            .collect()
    }
}

/// Waits until the handshakes that are under way in these namespaces have ended; later ones are not waited for. The caller
/// bounds the time.
pub(crate) async fn await_handshakes(namespaces: Vec<Namespace>) {
    let namespaces = Arc::new(namespaces);
    let mut awaited = half_open(&namespaces).await;
    while !awaited.is_empty() {
        tokio::time::sleep(POLL).await;
        let still = half_open(&namespaces).await;
        awaited.retain(|handshake| still.contains(handshake));
    }
}

/// A namespace whose sockets the kernel does not list counts as having none.
async fn half_open(namespaces: &Arc<Vec<Namespace>>) -> BTreeSet<Vec<u8>> {
    let namespaces = Arc::clone(namespaces);
    let list = move || {
        let each = namespaces.iter();
        let listed = each.filter_map(|namespace| namespace.enter(sockets::half_open).ok()?.ok());
        listed.flatten().collect()
    };
    tokio::task::spawn_blocking(list).await.unwrap_or_default()
}
