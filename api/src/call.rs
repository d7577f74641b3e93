//! Connects to the managers of a cluster.
//!
//! Used by workers, clients, joining nodes and other managers. Routing and authorization happen elsewhere.
//! The address list can be replaced at any time and applies to the next connection.

mod connect;
mod error;
mod failover;
mod peers;
mod shared;
#[cfg(test)]
mod tests;

pub use error::CallError;
pub use peers::Peers;
pub use shared::{SendError, SharedChannel};

use crate::identity::{
    IdentityError, JoinToken, LiveCredentials, client_config, joining_config, manager_server_name,
};
use connect::{Target, Timeouts};
use shoal_core::model::ClusterId;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::transport::Channel;

/// Timeout for finding a reachable manager.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before the next manager is tried in parallel. Allows for an intercontinental round trip and
/// handshake.
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(300);

/// A connection to a manager. Reconnects to the same address automatically.
#[derive(Clone, Debug)]
pub struct Connection {
    pub channel: Channel,
    /// `host:port`.
    pub address: String,
}

/// The known managers of one cluster. Cheap to clone; clones share the address list.
#[derive(Clone, Debug)]
pub struct Managers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    addresses: watch::Sender<Vec<String>>,
    history: Mutex<ConnectHistory>,
    target: Target,
}

/// Outcomes of earlier connections, used to order the next attempts.
#[derive(Debug, Default)]
struct ConnectHistory {
    /// The last address that accepted a connection.
    last_connected: Option<String>,
    /// Managers that were reachable but could not serve a request.
    avoided: BTreeSet<String>,
}

impl ConnectHistory {
    /// Returns the addresses in the order to try: the last connected one, the others as given, then the
    /// avoided ones.
    fn order(&self, addresses: &[String]) -> Vec<String> {
        let rank = |address: &&String| {
            if self.avoided.contains(*address) {
                2
            } else {
                u8::from(self.last_connected.as_ref() != Some(*address))
            }
        };
        let mut order: Vec<&String> = addresses.iter().collect();
        order.sort_by_key(rank);
        order.into_iter().cloned().collect()
    }

    /// Marks `address` as avoided. Once all addresses are avoided, the earlier marks are cleared.
    fn avoid(&mut self, address: &str, addresses: &[String]) {
        self.avoided.insert(address.to_owned());
        if addresses.iter().all(|known| self.avoided.contains(known)) {
            self.avoided.retain(|avoided| avoided == address);
        }
    }
}

impl Managers {
    /// Creates a client for a node or an administrator. `addresses` are `host:port`, in order of preference.
    pub fn new(
        addresses: Vec<String>,
        credentials: &Arc<LiveCredentials>,
        cluster: &ClusterId,
    ) -> Result<Self, IdentityError> {
        let target = Target::new(client_config(credentials)?, manager_server_name(cluster));
        Ok(Self::with_target(addresses, target))
    }

    /// Creates a client for a joining node. It presents no certificate and trusts only the root CA pinned by
    /// the token.
    pub fn joining(addresses: Vec<String>, token: &JoinToken) -> Result<Self, IdentityError> {
        let (tls, name) = joining_config(token.root_digest())?;
        Ok(Self::with_target(addresses, Target::new(tls, name)))
    }

    fn with_target(addresses: Vec<String>, target: Target) -> Self {
        Self(Arc::new(Inner {
            addresses: watch::Sender::new(addresses),
            history: Mutex::default(),
            target,
        }))
    }

    /// Returns a separate client that offers this ALPN protocol name before the usual one.
    #[must_use]
    pub fn offering(&self, protocol: &[u8]) -> Self {
        Self::with_target(
            self.0.addresses.borrow().clone(),
            self.0.target.offering(protocol),
        )
    }

    /// Replaces the addresses. Open connections are not affected.
    pub fn set(&self, addresses: Vec<String>) {
        self.0.addresses.send_if_modified(|known| {
            let changed = *known != addresses;
            *known = addresses;
            changed
        });
    }

    /// Returns a receiver for the address list and its changes.
    pub fn subscribe(&self) -> watch::Receiver<Vec<String>> {
        self.0.addresses.subscribe()
    }

    /// Connects to any manager. Starts with the last connected one and, if that is slow, tries the others in
    /// parallel.
    pub async fn connect(&self) -> Result<Connection, CallError> {
        let addresses = self.0.addresses.borrow().clone();
        let order = self.history().order(&addresses);
        let mut failures = Vec::new();
        let connecting = self.connect_first(&order, &mut failures);
        if let Ok(Some(connection)) = timeout(CONNECT_TIMEOUT, connecting).await {
            self.history().last_connected = Some(connection.address.clone());
            return Ok(connection);
        }
        Err(CallError::from_failures(order, failures))
    }

    /// Connects to the manager at `address`.
    pub async fn connect_to(&self, address: &str) -> Result<Connection, CallError> {
        self.0
            .target
            .connect(address.to_owned(), Timeouts::FAILOVER)
            .await
    }

    /// Connects to the manager at `address` for a stream that cannot be resumed, such as `shoal exec`. The
    /// connection tolerates longer stalls than others do.
    pub async fn connect_for_stream(&self, address: &str) -> Result<Connection, CallError> {
        self.0.target.connect(address.to_owned(), Timeouts::STREAM).await
    }

    /// Tries this manager last from now on. Use it when a manager is reachable but cannot serve requests, for
    /// example because it has no leader.
    pub fn avoid(&self, address: &str) {
        let addresses = self.0.addresses.borrow().clone();
        self.history().avoid(address, &addresses);
    }

    /// Returns the first connection to succeed, or `None` if all attempts fail.
    async fn connect_first(&self, addresses: &[String], failures: &mut Vec<CallError>) -> Option<Connection> {
        let mut untried = addresses.iter();
        let mut attempts = JoinSet::new();
        loop {
            let next = untried.next();
            if let Some(address) = next.cloned() {
                let target = self.0.target.clone();
                attempts.spawn(async move { target.connect(address, Timeouts::FAILOVER).await });
            }
            tokio::select! {
                done = attempts.join_next() => match done? {
                    Ok(Ok(connection)) => return Some(connection),
                    Ok(Err(error)) => failures.push(error),
                    Err(panic) => std::panic::resume_unwind(panic.into_panic()),
                },
                () = sleep(NEXT_ATTEMPT_DELAY), if next.is_some() => {}
            }
        }
    }

    /// Locks the history. Ignoring a poisoned lock is safe: each update is a single assignment or insertion.
    fn history(&self) -> MutexGuard<'_, ConnectHistory> {
        self.0.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
