//! Waits for pending TCP handshakes of containers that are about to be stopped.
//!
//! A program sees a connection only once the handshake completes, which takes a round trip. If it closes its
//! listener before then, the client gets a reset even though the shutdown is graceful.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::Engine;
use crate::desired::Endpoint;
use crate::namespace::Namespace;
use crate::sockets::{self, SocketId};

/// The kernel sends no event when a handshake completes, so it is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Engine {
    /// Returns the namespaces of the running containers that have one of these addresses and may have
    /// received connections.
    pub(super) fn namespaces_with(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Namespace> {
        let has_one = |endpoint: &Endpoint| {
            let own = endpoint
                .routed()
                .flat_map(|attachment| attachment.addresses.iter());
            let own: BTreeSet<IpAddr> = own.collect();
            !own.is_disjoint(addresses) && self.flusher.may_have_connections(&own)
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
    let mut awaited = check(
        namespaces
            .into_iter()
            .map(|namespace| (namespace, None))
            .collect(),
    )
    .await;
    while !awaited.is_empty() {
        tokio::time::sleep(POLL_INTERVAL).await;
        awaited = check(awaited).await;
    }
}

/// A namespace and its pending handshakes, or `None` if they are yet to be listed.
type Awaited = (Namespace, Option<Vec<SocketId>>);

/// Returns the handshakes that are still pending. Skips namespaces whose sockets cannot be read.
async fn check(awaited: Vec<Awaited>) -> Vec<Awaited> {
    if awaited.is_empty() {
        return awaited;
    }
    let check_one = |(namespace, known): Awaited| {
        let pending = namespace.enter(|| known.map_or_else(sockets::half_open, sockets::still_half_open));
        let pending = pending.ok()?.ok()?;
        (!pending.is_empty()).then_some((namespace, Some(pending)))
    };
    let check_all = move || awaited.into_iter().filter_map(check_one).collect();
    tokio::task::spawn_blocking(check_all).await.unwrap_or_default()
}
