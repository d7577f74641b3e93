//! Detects exited containers before `shoald` reports them.
//!
//! While `shoald` is connected, it removes them from the load balancer. While it is disconnected, this module
//! does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::Server;
use crate::desired::EndpointId;
use crate::engine::remove_backends;
use crate::error_chain::error_chain;
use crate::message::DnsClient;
use crate::namespace::NamespaceId;

impl Server {
    /// Closes the sockets of exited containers, which are all that keeps their namespaces alive. While
    /// `shoald` is connected and reports exits itself, only the `due` containers are checked.
    pub(super) fn remove_exited(&mut self, due: &[EndpointId], disconnected: bool) {
        let gone =
            |client: &DnsClient| NamespaceId::from_path(&client.namespace).map_or(true, |id| id != client.id);
        let served = self.endpoints.extract_if(.., |id, endpoint| {
            (disconnected || due.contains(id)) && gone(&endpoint.client())
        });
        let adopted = self.adopted.extract_if(.., |_, (client, _)| gone(client));
        let broken = self.broken.extract_if(.., |_, client| gone(client));
        // Keep the sockets, and with them the namespaces, until the backends are removed. A namespace that
        // still exists refuses connections immediately, whereas connections to a deleted one hang.
        let served: BTreeMap<_, _> = served.collect();
        let adopted: BTreeMap<_, _> = adopted.collect();
        let all = served
            .iter()
            .map(|(id, endpoint)| (id.clone(), endpoint.client()));
        let all = all.chain(
            adopted
                .iter()
                .map(|(id, (client, _))| (id.clone(), client.clone())),
        );
        for (id, client) in all.chain(broken) {
            tracing::debug!(%id, "container exited");
            self.gone.insert(id, client.addresses);
        }
        if disconnected {
            self.remove_exited_backends();
        }
    }

    /// Removes exited containers from DNS, the proxies and the router. A reconnecting `shoald` sends the full
    /// state.
    fn remove_exited_backends(&mut self) {
        let addresses: BTreeSet<IpAddr> = self.gone.values().flatten().copied().collect();
        if addresses.is_empty() {
            return;
        }
        self.shared.names.borrow_mut().remove_addresses(&addresses);
        self.ports.remove_backends(&addresses);
        match remove_backends(&self.router.tag, &self.router.path, &addresses) {
            Ok(()) => {
                tracing::info!(?addresses, "removed exited backends while shoald is disconnected");
                self.gone.clear();
            }
            Err(error) => {
                tracing::warn!(
                    ?addresses,
                    error = error_chain(&error),
                    "cannot remove exited backends; retrying"
                );
            }
        }
    }
}
