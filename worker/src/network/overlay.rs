//! The worker's interface to the overlay network, as a trait so that tests can use a fake.
//!
//! `Net` is the real implementation. Every operation is idempotent.

use futures::future::BoxFuture;
use shoal_overlay_net::desired::{Endpoint, EndpointId, Tables};
use shoal_overlay_net::wireguard::PublicKey;
use shoal_overlay_net::{ApplyError, AttachError, Findings, KernelError, Net, NetStatus};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The node's network.
pub trait Overlay: Send + Sync + 'static {
    /// Programs the desired networks, service backends and published ports.
    fn apply(&self, tables: Arc<Tables>) -> BoxFuture<'_, Result<(), ApplyError>>;
    /// Creates a container's network interfaces and DNS names.
    fn attach(&self, endpoint: Endpoint) -> BoxFuture<'_, Result<(), AttachError>>;
    /// Removes the endpoint of an exited container.
    fn detach(&self, id: EndpointId) -> BoxFuture<'_, Result<(), KernelError>>;
    /// Waits, with a short timeout, until no other node sends new connections to these addresses.
    fn leave(&self, addresses: Vec<IpAddr>) -> BoxFuture<'_, ()>;
    /// Returns the addresses of the clients whose connections have come through these nodes.
    fn clients_through(&self, _nodes: BTreeSet<IpAddr>) -> BoxFuture<'_, BTreeSet<IpAddr>> {
        Box::pin(std::future::ready(BTreeSet::new()))
    }
    /// Compares the desired state with the kernel's state and with actual packet handling.
    fn verify(&self) -> BoxFuture<'_, Result<Findings, KernelError>>;
    /// Starts a key rotation and returns the next key.
    fn change_key(&self) -> BoxFuture<'_, Result<PublicKey, KernelError>>;
    /// Describes what the network is currently waiting for. Used in timeout messages.
    fn delay(&self) -> String;
    /// Subscribes to the network's status.
    fn status(&self) -> watch::Receiver<NetStatus>;
}

impl Overlay for Net {
    fn apply(&self, tables: Arc<Tables>) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.apply(tables))
    }

    fn attach(&self, endpoint: Endpoint) -> BoxFuture<'_, Result<(), AttachError>> {
        Box::pin(self.attach(endpoint))
    }

    fn detach(&self, id: EndpointId) -> BoxFuture<'_, Result<(), KernelError>> {
        Box::pin(async move { self.detach(&id).await })
    }

    fn leave(&self, addresses: Vec<IpAddr>) -> BoxFuture<'_, ()> {
        Box::pin(self.leave(addresses))
    }

    fn clients_through(&self, nodes: BTreeSet<IpAddr>) -> BoxFuture<'_, BTreeSet<IpAddr>> {
        Box::pin(self.clients_through(nodes))
    }

    fn verify(&self) -> BoxFuture<'_, Result<Findings, KernelError>> {
        Box::pin(self.verify())
    }

    fn change_key(&self) -> BoxFuture<'_, Result<PublicKey, KernelError>> {
        Box::pin(self.change_key())
    }

    fn delay(&self) -> String {
        self.delay_reason()
    }

    fn status(&self) -> watch::Receiver<NetStatus> {
        self.status()
    }
}
