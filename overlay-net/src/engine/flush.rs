//! Closes client sockets connected to stopped backends and flushes their conntrack entries.
//!
//! Finding them takes a scan of the machine's whole conntrack table. That runs on a background thread, and
//! only if `destinations` shows that a backend may have connections. Requests that arrive during a scan or
//! shortly after it are merged into one. The delay cannot hit a new container, because a released address
//! is quarantined for much longer, and requests for other addresses are not delayed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::KernelError;
use super::background::{Background, Next};
use super::destinations::Destinations;
use super::kernel::{Kernel, NamespaceRef};
use crate::conntrack::Conntrack;
use crate::desired::{Endpoint, EndpointId};
use crate::namespace::{Namespace, NamespaceError};
use crate::netlink::NetlinkError;
use crate::sockets::{self, Connection};

/// The pause after a scan, as a multiple of its duration. This limits scans to 5 % of a core.
const PAUSE_FACTOR: u32 = 20;
/// Maximum pause after a scan, far below the quarantine of released addresses.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A handle to the flush thread.
#[derive(Debug)]
pub(super) struct ConntrackFlusher {
    thread: Background<FlushRequest>,
    destinations: Arc<Mutex<Destinations>>,
}

/// The stopped backends, and the namespaces that may contain their clients.
#[derive(Debug)]
pub(super) struct FlushRequest {
    pub(super) backends: BTreeSet<IpAddr>,
    /// Whether an address may soon have new connections, which a delayed flush would break.
    pub(super) urgent: bool,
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
    destinations: Arc<Mutex<Destinations>>,
}

#[derive(Debug, thiserror::Error)]
enum FlushError {
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
}

impl ConntrackFlusher {
    pub(super) fn start(kernel: &Kernel) -> Result<Self, KernelError> {
        let host = &kernel.host.namespace;
        let router = &kernel.router.namespace;
        let destinations = Arc::new(Mutex::new(router.enter(|| Destinations::record(&kernel.tag))?));
        let opened = |namespace: &Namespace| -> Result<Conntrack, FlushError> {
            Ok(namespace.enter(Conntrack::open)??)
        };
        let open = || -> Result<ConntrackSockets, FlushError> {
            Ok(ConntrackSockets {
                host: host.clone(),
                host_conntrack: opened(host)?,
                router_conntrack: opened(router)?,
                destinations: Arc::clone(&destinations),
            })
        };
        let mut sockets = open().map_err(|error| KernelError(format!("open conntrack sockets: {error}")))?;
        let thread = Background::<FlushRequest>::start("overlay-forget", move |mailbox| {
            while let Next::Item(request) = mailbox.next(None) {
                if !lock(&sockets.destinations).may_contain(&request.backends) {
                    continue;
                }
                let start = Instant::now();
                sockets.flush(&request);
                let pause = MAX_PAUSE.min(start.elapsed() * PAUSE_FACTOR);
                mailbox.pause(pause, |pending| pending.urgent);
            }
        })?;
        Ok(Self { thread, destinations })
    }

    /// Queues a flush. Does not block.
    pub(super) fn flush(&self, request: FlushRequest) {
        self.thread.put(|pending| match pending {
            None => request,
            Some(before) => before.merge(request),
        });
    }

    /// Makes the pending flush urgent if `may_return` holds for its addresses.
    pub(super) fn expedite(&self, may_return: impl FnOnce(&BTreeSet<IpAddr>) -> bool) {
        self.thread.modify(|pending| {
            pending.urgent = pending.urgent || may_return(&pending.backends);
            pending.urgent
        });
    }

    /// Returns false only if no connection leads to any of these addresses.
    pub(super) fn may_have_connections(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        lock(&self.destinations).may_contain(addresses)
    }
}

fn lock(destinations: &Mutex<Destinations>) -> MutexGuard<'_, Destinations> {
    // Ignoring a poisoned lock is safe: an interrupted scan leaves every address possible.
    destinations.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FlushRequest {
    /// Merges two requests, keeping the later one's endpoints.
    fn merge(self, later: Self) -> Self {
        let mut backends = self.backends;
        backends.extend(&later.backends);
        let urgent = self.urgent || later.urgent;
        Self {
            backends,
            urgent,
            ..later
        }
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
        let recent = lock(&self.destinations).begin_scan();
        let recent = recent.map(|recent| Some(&recent - &request.backends));
        let mut remaining = Some(BTreeSet::new());
        for result in [recent, self.flush_router(request), self.flush_host(request)] {
            let found = result.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot flush conntrack entries of a stopped backend");
                None
            });
            remaining = remaining.zip(found).map(|(all, found)| &all | &found);
        }
        if let Some(remaining) = remaining {
            lock(&self.destinations).finish_scan(remaining);
        }
    }

    /// Flushes the router's connections, and returns the destinations of the remaining ones.
    fn flush_router(&mut self, request: &FlushRequest) -> Result<Option<BTreeSet<IpAddr>>, NetlinkError> {
        let mut found = self.router_conntrack.find_by_backends(&request.backends)?;
        for (endpoint_id, connections) in request.by_endpoint(std::mem::take(&mut found.clients)) {
            if let Err(error) = self.close_sockets(request, endpoint_id, &connections) {
                tracing::warn!(?endpoint_id, %error, "cannot close client sockets of a stopped backend");
            }
        }
        self.router_conntrack.delete(&found.entries)?;
        Ok(found.into_other_destinations())
    }

    /// Flushes the host's connections, and returns the destinations of the remaining ones.
    fn flush_host(&mut self, request: &FlushRequest) -> Result<Option<BTreeSet<IpAddr>>, NetlinkError> {
        let found = self.host_conntrack.find_by_backends(&request.backends)?;
        self.host_conntrack.delete(&found.entries)?;
        Ok(found.into_other_destinations())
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
            urgent: backend.ends_with('2'),
            host: BTreeSet::new(),
            endpoints: BTreeMap::new(),
            namespaces: BTreeMap::new(),
        };
        let joined = request("10.0.0.2").merge(request("10.0.0.3"));
        let backends: Vec<String> = joined.backends.iter().map(ToString::to_string).collect();
        assert_eq!(backends, ["10.0.0.2", "10.0.0.3"]);
        assert!(joined.urgent);
    }
}
