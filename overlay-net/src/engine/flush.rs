//! Closes client sockets connected to stopped backends and flushes their conntrack entries.
//!
//! This runs on a background thread so that it does not delay network updates: its cost grows with the size
//! of the conntrack table, which is large under load. Requests that arrive during a flush are merged into
//! one. A flush cannot hit a new container, because a released address is not reused until long after.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::KernelError;
use super::background::{Background, Next};
use super::kernel::NamespaceRef;
use crate::conntrack::{BackendConnections, Conntrack};
use crate::desired::{Endpoint, EndpointId};
use crate::namespace::{Namespace, NamespaceError};
use crate::netlink::NetlinkError;
use crate::sockets::{self, Connection};

/// A handle to the flush thread.
#[derive(Debug)]
pub(super) struct ConntrackFlusher(Background<FlushRequest>);

/// The stopped backends, and the namespaces that may contain their clients.
#[derive(Debug)]
pub(super) struct FlushRequest {
    pub(super) backends: BTreeSet<IpAddr>,
    /// The host's addresses as containers see them.
    pub(super) host: BTreeSet<IpAddr>,
    pub(super) endpoints: BTreeMap<EndpointId, Arc<Endpoint>>,
    pub(super) namespaces: BTreeMap<EndpointId, NamespaceRef>,
}

/// Conntrack sockets in the two namespaces that connections pass through.
struct ConntrackSockets {
    host: Namespace,
    host_conntrack: Conntrack,
    router_conntrack: Conntrack,
}

#[derive(Debug, thiserror::Error)]
enum FlushError {
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
}

impl ConntrackFlusher {
    pub(super) fn start(host: &Namespace, router: &Namespace) -> Result<Self, KernelError> {
        let opened = |namespace: &Namespace| -> Result<Conntrack, FlushError> {
            Ok(namespace.enter(Conntrack::open)??)
        };
        let open = || -> Result<ConntrackSockets, FlushError> {
            Ok(ConntrackSockets {
                host: host.clone(),
                host_conntrack: opened(host)?,
                router_conntrack: opened(router)?,
            })
        };
        let mut sockets = open().map_err(|error| KernelError(format!("open conntrack sockets: {error}")))?;
        let thread = Background::start("overlay-forget", move |mailbox| {
            while let Next::Item(request) = mailbox.next(None) {
                sockets.flush(&request);
            }
        });
        thread.map(Self)
    }

    /// Queues a flush. Does not block.
    pub(super) fn flush(&self, request: FlushRequest) {
        self.0.put(|pending| match pending {
            None => request,
            Some(before) => before.merge(request),
        });
    }
}

impl FlushRequest {
    /// Merges two requests, keeping the later one's endpoints.
    fn merge(self, later: Self) -> Self {
        let mut backends = self.backends;
        backends.extend(&later.backends);
        Self { backends, ..later }
    }

    /// Groups connections by the client's endpoint. `None` is the host.
    fn by_endpoint(&self, connections: Vec<Connection>) -> BTreeMap<Option<&EndpointId>, Vec<Connection>> {
        let endpoints = self.endpoints.iter().flat_map(|(id, endpoint)| {
            let attachments = endpoint.attachments.iter();
            let addresses = attachments.flat_map(|attachment| attachment.addresses.iter());
            addresses.map(move |address| (address, Some(id)))
        });
        let host = self.host.iter().map(|address| (*address, None));
        let owners: BTreeMap<IpAddr, Option<&EndpointId>> = endpoints.chain(host).collect();
        let mut by_endpoint: BTreeMap<_, Vec<Connection>> = BTreeMap::new();
        for connection in connections {
            if let Some(endpoint_id) = owners.get(&connection.from.ip()) {
                by_endpoint.entry(*endpoint_id).or_default().push(connection);
            }
        }
        by_endpoint
    }
}

impl ConntrackSockets {
    /// Closes the client sockets of the requested backends and deletes their conntrack entries. Failures are
    /// only logged; the clients then hang until their own timeouts.
    fn flush(&mut self, request: &FlushRequest) {
        let found = match self.router_conntrack.find_by_backends(&request.backends) {
            Ok(found) => found,
            Err(error) => {
                tracing::warn!(%error, "cannot list connections to a stopped backend");
                BackendConnections::default()
            }
        };
        for (endpoint_id, connections) in request.by_endpoint(found.clients) {
            if let Err(error) = self.close_sockets(request, endpoint_id, &connections) {
                tracing::warn!(?endpoint_id, %error, "cannot close client sockets of a stopped backend");
            }
        }
        let router = self.router_conntrack.delete(&found.entries);
        let host = self.host_conntrack.find_by_backends(&request.backends);
        let host = host.and_then(|found| self.host_conntrack.delete(&found.entries));
        for result in [router, host] {
            if let Err(error) = result {
                tracing::warn!(%error, "cannot flush conntrack entries of a stopped backend");
            }
        }
    }

    /// Closes the client sockets of these connections, which all belong to one namespace.
    fn close_sockets(
        &self,
        request: &FlushRequest,
        endpoint_id: Option<&EndpointId>,
        connections: &[Connection],
    ) -> Result<(), FlushError> {
        let namespace = match endpoint_id {
            None => Some(self.host.clone()),
            Some(id) => match request.namespaces.get(id) {
                Some(namespace_ref) => namespace_ref.namespace()?,
                None => None,
            },
        };
        match namespace {
            Some(namespace) => Ok(namespace.enter(|| sockets::destroy(connections))??),
            // The container has exited, and its sockets are gone.
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FlushRequest;
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn merges_pending_requests() {
        let request = |backend: &str| FlushRequest {
            backends: BTreeSet::from([backend.parse().unwrap()]),
            host: BTreeSet::new(),
            endpoints: BTreeMap::new(),
            namespaces: BTreeMap::new(),
        };
        let joined = request("10.0.0.2").merge(request("10.0.0.3"));
        let backends: Vec<String> = joined.backends.iter().map(ToString::to_string).collect();
        assert_eq!(backends, ["10.0.0.2", "10.0.0.3"]);
    }
}
