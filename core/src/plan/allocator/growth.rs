//! Adds a subnet to a full network whose IPv4 subnet came from the address pools.
//!
//! The new subnet is appended to the network's status, so existing address numbers keep their addresses and
//! the spec stays as the user wrote it. An allocated IPv6 subnet has room for every number and never grows.
//! Subnets return to the pools only when their network is deleted.

use super::{ranges::capacity, subnets::UsedSubnets};
use crate::{
    model::{AddressPools, Network, NodeId, Role},
    request::limits::MAX_NODE_NETWORKS,
    store::StoreView,
};
use ipnet::{IpNet, Ipv4Net};
use std::{fmt, time::Duration};

/// Interval between attempts to grow a network that is blocked by something outside it, such as a host route.
pub(crate) const GROWTH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum IPv4 subnets of a network. Each costs a route in every container and a few rules on every node.
/// Since each subnet doubles the network, only fragmented pools lead to this many.
const MAX_GROWN_SUBNETS: usize = 64;

/// A network grows only while at least one in this many addresses is held. The others are quarantined and
/// soon free again, and without this rule a crash loop or a lagging node could use up the pools.
const MAX_ADDRESSES_PER_HOLDER: u32 = 4;

/// Why a full network that should grow cannot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GrowthBlocker {
    TooManySubnets,
    WorkerLimit,
    PoolsExhausted { length: u8 },
    Ipv6Full,
}

/// Returns the network with one more subnet, which doubles its size if the pools allow. Returns `None` if the
/// network's subnets are fixed, or if most of its addresses are only quarantined.
pub(super) fn grow(view: &StoreView, network: &Network) -> Result<Option<Network>, GrowthBlocker> {
    let before = capacity(network);
    let is_needed = view.held_count(&network.id) >= before / MAX_ADDRESSES_PER_HOLDER;
    let Some(cluster) = view.cluster() else {
        return Ok(None);
    };
    if !is_automatic(network) || !is_needed {
        return Ok(None);
    }
    let mut grown = network.clone();
    let subnet = next_subnet(view, network, &cluster.spec.pools)?;
    grown.status.more.push(subnet.into());
    if capacity(&grown) > before {
        Ok(Some(grown))
    } else {
        Err(GrowthBlocker::Ipv6Full)
    }
}

/// Returns how much of `MAX_NODE_NETWORKS` a node uses: one for each of its networks, and one for each subnet
/// of the default size by which they have grown.
pub(crate) fn node_network_usage(view: &StoreView, node: &NodeId) -> usize {
    let usual = view
        .cluster()
        .map_or(0, |cluster| cluster.spec.pools.v4_subnet_length);
    let owned = view.networks().filter(|network| {
        let is_kept = !network.status.removed || view.holders(&network.id).next().is_some();
        network.spec.node.as_ref() == Some(node) && is_kept
    });
    let usage = owned.map(|network| {
        if has_chosen_v4(network) {
            return 1;
        }
        let added = v4_subnets(network).skip(1);
        let units = added.map(|subnet| 1_usize << usual.saturating_sub(subnet.prefix_len()));
        1 + units.sum::<usize>()
    });
    usage.sum()
}

impl fmt::Display for GrowthBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it cannot grow ")?;
        match self {
            Self::TooManySubnets => write!(f, "beyond {MAX_GROWN_SUBNETS} subnets"),
            Self::WorkerLimit => write!(
                f,
                "because a worker's networks may take at most {MAX_NODE_NETWORKS} subnets of the default size"
            ),
            Self::PoolsExhausted { length } => {
                write!(f, "because the address pools have no free /{length} subnet")
            }
            Self::Ipv6Full => f.write_str("beyond the size of its IPv6 subnet or range"),
        }
    }
}

/// Returns whether the network may grow. Members of a macvlan or ipvlan network reach only their own subnet
/// directly.
fn is_automatic(network: &Network) -> bool {
    let is_routed = network.status.v4.is_some() && !network.spec.driver.is_underlay();
    is_routed && !has_chosen_v4(network) && !network.status.removed
}

/// Returns whether the user chose the IPv4 subnets. No release stores an allocated subnet in the spec.
fn has_chosen_v4(network: &Network) -> bool {
    network.spec.subnets.iter().any(|subnet| subnet.addr().is_ipv4())
}

fn v4_subnets(network: &Network) -> impl Iterator<Item = IpNet> {
    network.status.ranges().filter(|subnet| subnet.addr().is_ipv4())
}

/// Returns the largest free subnet between the default size and the network's current size.
fn next_subnet(view: &StoreView, network: &Network, pools: &AddressPools) -> Result<Ipv4Net, GrowthBlocker> {
    if v4_subnets(network).count() >= MAX_GROWN_SUBNETS {
        return Err(GrowthBlocker::TooManySubnets);
    }
    let usual = pools.v4_subnet_length;
    let owner = network.spec.node.as_ref();
    // Sizes are counted in subnets of the default size.
    let sizes = v4_subnets(network).map(|subnet| 1_usize << usual.saturating_sub(subnet.prefix_len()));
    let mut wanted: usize = sizes.sum();
    let is_worker = |id: &&NodeId| view.node(id).is_some_and(|node| node.spec.role == Role::Worker);
    if let Some(worker) = owner.filter(is_worker) {
        wanted = wanted.min(MAX_NODE_NETWORKS.saturating_sub(node_network_usage(view, worker)));
    }
    let doublings = wanted.checked_ilog2().ok_or(GrowthBlocker::WorkerLimit)?;
    let shortest = usual.saturating_sub(u8::try_from(doublings).unwrap_or(u8::MAX));
    let mut used = UsedSubnets::from_view(view, owner);
    (shortest..=usual)
        .find_map(|length| used.allocate_v4(&pools.v4, length))
        .ok_or(GrowthBlocker::PoolsExhausted { length: usual })
}
