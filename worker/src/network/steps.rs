//! Places in the node's network for the steps of builds: a way out, and nobody to meet.
//!
//! Their addresses are this node's own and in no table of the cluster. An address is free again once the network has
//! forgotten the container that had it.

use super::overlay::Overlay;
use crate::keeper::chain;
use futures::future::BoxFuture;
use shoal_agent_runtime::ContainerId;
use shoal_builder::{StepAddress, StepNetwork};
use shoal_overlay_net::address::{Addresses, Prefix};
use shoal_overlay_net::desired::{Attachment, Endpoint, EndpointId, Network, NetworkId, ResolverSpec};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The network's id; those of the cluster are longer.
const NAME: &str = "builds";

/// Attaching takes milliseconds, on a machine short of memory seconds.
const ATTACH_LIMIT: Duration = Duration::from_secs(10);

/// The addresses of a range but the first and the last, which mean others to many programs.
fn usable(range: Prefix) -> Vec<Ipv4Addr> {
    let IpAddr::V4(first) = range.address() else {
        return Vec::new();
    };
    let size = 1_u32.checked_shl(32 - u32::from(range.length())).unwrap_or(0);
    (1..size.saturating_sub(1))
        .map(|offset| Ipv4Addr::from_bits(first.to_bits() | offset))
        .collect()
}

/// The network of steps, as the overlay knows it.
pub(super) fn network(range: Prefix) -> Option<(NetworkId, Network)> {
    let network = Network {
        subnets: vec![range],
        internal: false,
        icc: false,
        local: false,
        encrypted: false,
    };
    Some((NAME.parse().ok()?, network))
}

/// Gives steps their places. Cheap to clone.
#[derive(Clone)]
pub(crate) struct StepPlaces {
    overlay: Arc<dyn Overlay>,
    host: Ipv4Addr,
    free: Arc<Mutex<BTreeSet<Ipv4Addr>>>,
    room: Arc<Semaphore>,
}

impl std::fmt::Debug for StepPlaces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StepPlaces").finish_non_exhaustive()
    }
}

impl StepPlaces {
    /// Gives addresses of this range; `host` is the node's own towards containers.
    pub(super) fn new(overlay: Arc<dyn Overlay>, range: Prefix, host: Ipv4Addr) -> Self {
        let free: BTreeSet<Ipv4Addr> = usable(range).into_iter().collect();
        Self {
            overlay,
            host,
            room: Arc::new(Semaphore::new(free.len())),
            free: Arc::new(Mutex::new(free)),
        }
    }

    /// What `host-gateway` stands for.
    pub(crate) fn host(&self) -> Ipv4Addr {
        self.host
    }
}

impl StepNetwork for StepPlaces {
    fn reserve(&self) -> BoxFuture<'_, Box<dyn StepAddress>> {
        Box::pin(async move {
            // Never closed. There is a free address for each permit.
            let permit = Arc::clone(&self.room).acquire_owned().await.ok();
            let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
            let address = free.pop_first().unwrap_or(Ipv4Addr::UNSPECIFIED);
            let place: Box<dyn StepAddress> = Box::new(Place {
                places: self.clone(),
                address,
                attached: None,
                permit,
            });
            place
        })
    }
}

struct Place {
    places: StepPlaces,
    address: Ipv4Addr,
    attached: Option<EndpointId>,
    permit: Option<OwnedSemaphorePermit>,
}

impl StepAddress for Place {
    fn address(&self) -> IpAddr {
        self.address.into()
    }

    fn attach(&mut self, container: ContainerId, namespace: PathBuf) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let id: EndpointId = container.as_str().parse().map_err(|error| chain(&error))?;
            let network: NetworkId = NAME.parse().map_err(|error| chain(&error))?;
            let attachment = Attachment {
                network,
                addresses: Addresses {
                    v4: Some(self.address),
                    v6: None,
                },
                mac: None,
                wire: None,
            };
            // Also where it fails half way.
            self.attached = Some(id.clone());
            let attached = self.places.overlay.attach(Endpoint {
                id,
                namespace,
                attachments: vec![attachment],
                resolver: ResolverSpec::default(),
            });
            let problem = match tokio::time::timeout(ATTACH_LIMIT, attached).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => chain(&error),
                Err(_late) => format!("it did not answer within {ATTACH_LIMIT:?}"),
            };
            Err(format!("the node's network cannot take the step: {problem}"))
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let (places, address) = (self.places.clone(), self.address);
        let (attached, permit) = (self.attached.take(), self.permit.take());
        let Ok(threads) = tokio::runtime::Handle::try_current() else {
            return;
        };
        threads.spawn(async move {
            if let Some(id) = attached
                && let Err(error) = places.overlay.detach(id).await
            {
                tracing::warn!(error = %chain(&error), "what a step of a build had in the network stays for now");
            }
            let mut free = places.free.lock().unwrap_or_else(PoisonError::into_inner);
            free.insert(address);
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::container_of;
    use crate::testing::network::task;
    use crate::testing::overlay::FakeOverlay;

    #[tokio::test]
    async fn an_address_has_one_step_at_a_time() {
        let fake = Arc::new(FakeOverlay::default());
        let overlay: Arc<dyn Overlay> = Arc::<FakeOverlay>::clone(&fake);
        let places = StepPlaces::new(overlay, "169.254.7.32/30".parse().unwrap(), Ipv4Addr::LOCALHOST);
        let mut first = places.reserve().await;
        let second = places.reserve().await;
        let text = [first.address(), second.address()].map(|address| address.to_string());
        assert_eq!(text, ["169.254.7.33", "169.254.7.34"]);
        let container = container_of(&task(1), 0).unwrap();
        let attached = first.attach(container, PathBuf::from("/proc/7/ns/net")).await;
        assert_eq!((attached, fake.seen().endpoints.len()), (Ok(()), 1));
        let mut third = places.reserve();
        let early = tokio::time::timeout(Duration::from_millis(10), &mut third).await;
        assert!(early.is_err(), "all addresses are taken");
        drop(first);
        assert_eq!(third.await.address().to_string(), "169.254.7.33");
        assert!(fake.seen().endpoints.is_empty());
    }
}
