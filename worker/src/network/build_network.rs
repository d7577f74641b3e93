//! Networking for build steps: they get egress but are isolated from each other.
//!
//! Their addresses are node-local and appear in no cluster table. An address is released once its container
//! has been detached.

use super::overlay::Overlay;
use futures::future::BoxFuture;
use shoal_agent_runtime::ContainerId;
use shoal_builder::{StepAddress, StepNetwork};
use shoal_core::error_chain;
use shoal_overlay_net::address::{Addresses, Prefix};
use shoal_overlay_net::desired::{Attachment, Endpoint, EndpointId, Network, NetworkId, ResolverSpec};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The network's ID. It cannot collide with cluster network IDs, which are longer.
const NETWORK_ID: &str = "builds";

/// Attaching normally takes milliseconds, but seconds under memory pressure.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the addresses of a range, without the network and broadcast addresses.
fn usable(range: Prefix) -> Vec<Ipv4Addr> {
    let IpAddr::V4(first) = range.address() else {
        return Vec::new();
    };
    let size = 1_u32.checked_shl(32 - u32::from(range.length())).unwrap_or(0);
    (1..size.saturating_sub(1))
        .map(|offset| Ipv4Addr::from_bits(first.to_bits() | offset))
        .collect()
}

/// Returns the overlay's definition of the build network.
pub(super) fn network(range: Prefix) -> Option<(NetworkId, Network)> {
    let network = Network {
        subnets: vec![range],
        internal: false,
        icc: false,
        local: false,
        encrypted: false,
        host_gateways: Vec::new(),
        mtu: None,
    };
    Some((NETWORK_ID.parse().ok()?, network))
}

/// Allocates addresses to build steps and attaches them. Cheap to clone.
#[derive(Clone)]
pub(crate) struct BuildNetwork {
    overlay: Arc<dyn Overlay>,
    host: Ipv4Addr,
    free: Arc<Mutex<BTreeSet<Ipv4Addr>>>,
    permits: Arc<Semaphore>,
}

impl std::fmt::Debug for BuildNetwork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BuildNetwork").finish_non_exhaustive()
    }
}

impl BuildNetwork {
    /// Creates an allocator for `range`. `host` is the host's address as seen from containers.
    pub(super) fn new(overlay: Arc<dyn Overlay>, range: Prefix, host: Ipv4Addr) -> Self {
        let free: BTreeSet<Ipv4Addr> = usable(range).into_iter().collect();
        Self {
            overlay,
            host,
            permits: Arc::new(Semaphore::new(free.len())),
            free: Arc::new(Mutex::new(free)),
        }
    }

    /// Returns the address that `host-gateway` resolves to.
    pub(crate) fn host(&self) -> Ipv4Addr {
        self.host
    }
}

impl StepNetwork for BuildNetwork {
    fn reserve(&self) -> BoxFuture<'_, Box<dyn StepAddress>> {
        Box::pin(async move {
            // The semaphore is never closed, and there is one free address per permit.
            let permit = Arc::clone(&self.permits).acquire_owned().await.ok();
            let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
            let address = free.pop_first().unwrap_or(Ipv4Addr::UNSPECIFIED);
            let lease: Box<dyn StepAddress> = Box::new(AddressLease {
                pool: self.clone(),
                address,
                attached: None,
                permit,
            });
            lease
        })
    }
}

struct AddressLease {
    pool: BuildNetwork,
    address: Ipv4Addr,
    attached: Option<EndpointId>,
    permit: Option<OwnedSemaphorePermit>,
}

impl StepAddress for AddressLease {
    fn address(&self) -> IpAddr {
        self.address.into()
    }

    fn attach(&mut self, container: ContainerId, namespace: PathBuf) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let id: EndpointId = container.as_str().parse().map_err(|error| error_chain(&error))?;
            let network: NetworkId = NETWORK_ID.parse().map_err(|error| error_chain(&error))?;
            let attachment = Attachment {
                network,
                addresses: Addresses {
                    v4: Some(self.address),
                    v6: None,
                },
                mac: None,
                wire: None,
            };
            // Record the ID first, so that a partial attach is cleaned up too.
            self.attached = Some(id.clone());
            let attached = self.pool.overlay.attach(Endpoint {
                id,
                namespace,
                attachments: vec![attachment],
                resolver: ResolverSpec::default(),
                peer_network: None,
            });
            let problem = match tokio::time::timeout(ATTACH_TIMEOUT, attached).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error_chain(&error),
                Err(_timeout) => format!("it did not answer within {ATTACH_TIMEOUT:?}"),
            };
            Err(format!(
                "cannot attach the build step to the node's network: {problem}"
            ))
        })
    }
}

impl Drop for AddressLease {
    fn drop(&mut self) {
        let pool = self.pool.clone();
        let address = self.address;
        let attached = self.attached.take();
        let permit = self.permit.take();
        let Ok(threads) = tokio::runtime::Handle::try_current() else {
            return;
        };
        threads.spawn(async move {
            if let Some(id) = attached
                && let Err(error) = pool.overlay.detach(id).await
            {
                tracing::warn!(error = %error_chain(&error), "cannot detach a build step from the network");
            }
            let mut free = pool.free.lock().unwrap_or_else(PoisonError::into_inner);
            free.insert(address);
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::name::container_of;
    use crate::testing::network::task;
    use crate::testing::overlay::FakeOverlay;

    #[tokio::test]
    async fn address_is_leased_to_one_step_at_a_time() {
        let fake = Arc::new(FakeOverlay::default());
        let overlay: Arc<dyn Overlay> = Arc::<FakeOverlay>::clone(&fake);
        let pool = BuildNetwork::new(overlay, "169.254.7.32/30".parse().unwrap(), Ipv4Addr::LOCALHOST);
        let mut first = pool.reserve().await;
        let second = pool.reserve().await;
        let text = [first.address(), second.address()].map(|address| address.to_string());
        assert_eq!(text, ["169.254.7.33", "169.254.7.34"]);
        let container = container_of(&task(1), 0).unwrap();
        let attached = first.attach(container, PathBuf::from("/proc/7/ns/net")).await;
        assert_eq!((attached, fake.seen().endpoints.len()), (Ok(()), 1));
        let mut third = pool.reserve();
        let early = tokio::time::timeout(Duration::from_millis(10), &mut third).await;
        assert!(early.is_err(), "all addresses are taken");
        drop(first);
        assert_eq!(third.await.address().to_string(), "169.254.7.33");
        assert!(fake.seen().endpoints.is_empty());
    }
}
