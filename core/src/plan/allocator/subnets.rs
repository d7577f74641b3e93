//! Allocates subnets: the first one in the address pools that overlaps no other network and no host route.
//!
//! Called when a network is created or grows. User-specified subnets are only checked.

use crate::{
    model::{Network, NodeId},
    store::StoreView,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Routes with a shorter prefix are ignored: they are pieces of a default route, as VPN clients install them.
const MIN_ROUTE_PREFIX_LEN: u8 = 8;

/// Address ranges that a new network must not overlap, sorted by first address.
#[derive(Debug, Default)]
pub(crate) struct UsedSubnets {
    v4: Vec<(u128, u128)>,
    v6: Vec<(u128, u128)>,
}

impl UsedSubnets {
    /// Collects the ranges that a new network of `owner` must avoid: the subnets of the networks that it
    /// would share a node with, including those being removed, and the routes of all nodes.
    pub(crate) fn from_view(view: &StoreView, owner: Option<&NodeId>) -> Self {
        let mut taken = Self::default();
        for network in neighbours(view, owner) {
            for range in network.status.ranges() {
                match range {
                    IpNet::V4(_) => taken.v4.push(span(range)),
                    IpNet::V6(_) => taken.v6.push(span(range)),
                }
            }
        }
        let pools = pools(view);
        let routes =
            routes(view).filter(|(_, route)| !pools.iter().any(|pool| strictly_contains(*route, *pool)));
        for (_, route) in routes {
            match route {
                IpNet::V4(_) => taken.v4.push(span(route)),
                IpNet::V6(_) => taken.v6.push(span(route)),
            }
        }
        taken.v4.sort_unstable();
        taken.v6.sort_unstable();
        taken
    }

    /// Allocates the first free subnet with the given prefix length from the pools.
    pub(crate) fn allocate_v4(&mut self, pools: &[Ipv4Net], length: u8) -> Option<Ipv4Net> {
        let first = pools
            .iter()
            .filter(|pool| pool.prefix_len() <= length)
            .find_map(|pool| first_free(&self.v4, span(IpNet::V4(*pool)), 32 - length))?;
        let net = Ipv4Net::new(Ipv4Addr::from(u32::try_from(first).ok()?), length).ok()?;
        self.add(IpNet::V4(net));
        Some(net)
    }

    /// Allocates a /64 from the IPv6 pool. The first /64 is reserved for the nodes.
    pub(crate) fn allocate_v6(&mut self, pool: Ipv6Net) -> Option<Ipv6Net> {
        let (first, last) = span(IpNet::V6(pool));
        let first = first_free(&self.v6, (first + (1 << 64), last), 64)?;
        let net = Ipv6Net::new(Ipv6Addr::from(first), 64).ok()?;
        self.add(IpNet::V6(net));
        Some(net)
    }

    /// Marks a range as used.
    pub(crate) fn add(&mut self, net: IpNet) {
        let list = match net {
            IpNet::V4(_) => &mut self.v4,
            IpNet::V6(_) => &mut self.v6,
        };
        let span = span(net);
        let index = list.partition_point(|other| *other < span);
        list.insert(index, span);
    }

    /// Frees the range of a network that is being removed, so that another can take it over.
    pub(crate) fn remove(&mut self, net: IpNet) {
        let list = match net {
            IpNet::V4(_) => &mut self.v4,
            IpNet::V6(_) => &mut self.v6,
        };
        let span = span(net);
        if let Some(index) = list.iter().position(|other| *other == span) {
            list.remove(index);
        }
    }
}

/// Returns the start of the first aligned range with `bits` host bits that overlaps nothing in `taken`.
fn first_free(taken: &[(u128, u128)], pool: (u128, u128), bits: u8) -> Option<u128> {
    let size = 1_u128 << bits;
    let mut candidate = pool.0;
    for (first, last) in taken {
        if *last < candidate {
            continue;
        }
        if *first > candidate + (size - 1) {
            break;
        }
        // Skip to the next aligned range after this one.
        candidate = (last / size + 1).checked_mul(size)?;
    }
    (candidate + (size - 1) <= pool.1).then_some(candidate)
}

fn span(net: IpNet) -> (u128, u128) {
    match net {
        IpNet::V4(net) => (u32::from(net.network()).into(), u32::from(net.broadcast()).into()),
        IpNet::V6(net) => (u128::from(net.network()), u128::from(net.broadcast())),
    }
}

fn pools(view: &StoreView) -> Vec<IpNet> {
    view.cluster()
        .map_or_else(Vec::new, |cluster| cluster.spec.pools.iter().collect())
}

/// Returns each node's host routes, except default routes. The node's own address is included, because in
/// some clouds no route covers it.
fn routes(view: &StoreView) -> impl Iterator<Item = (&NodeId, IpNet)> {
    view.nodes().flat_map(|node| {
        let described = node.description.iter();
        let routes = described.flat_map(|description| {
            let address = description.address.parse::<IpAddr>().ok();
            description.routes.iter().copied().chain(address.map(IpNet::from))
        });
        routes
            .filter(|route| route.prefix_len() >= MIN_ROUTE_PREFIX_LEN)
            .map(|route| (&node.id, route))
    })
}

/// Returns whether the route covers more than the whole pool. Such a route need not block new networks,
/// because their more specific routes take precedence. A typical one is a VPN's 10.0.0.0/8 that was added
/// after the cluster was created.
fn strictly_contains(route: IpNet, pool: IpNet) -> bool {
    route != pool && route.contains(&pool)
}

fn overlaps(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

/// Returns a node's route that conflicts with the range, if any.
pub(crate) fn conflicting_route(view: &StoreView, net: IpNet) -> Option<(&NodeId, IpNet)> {
    let pools = pools(view);
    let pool = pools.iter().find(|pool| pool.contains(&net));
    let yields = |route: IpNet| pool.is_some_and(|pool| strictly_contains(route, *pool));
    routes(view).find(|(_, route)| overlaps(*route, net) && !yields(*route))
}

/// Returns the largest node route that lies inside the pools, if any.
pub(crate) fn largest_route_in<'a>(view: &'a StoreView, pools: &[IpNet]) -> Option<(&'a NodeId, IpNet)> {
    let inside = routes(view).filter(|(_, route)| pools.iter().any(|pool| pool.contains(route)));
    inside.min_by_key(|(_, route)| route.prefix_len())
}

/// Returns a network that overlaps the range and would share a node with a network of `owner`, if any.
pub(crate) fn overlapping_network<'a>(
    view: &'a StoreView,
    owner: Option<&NodeId>,
    net: IpNet,
) -> Option<&'a Network> {
    neighbours(view, owner).find(|network| network.status.ranges().any(|range| overlaps(range, net)))
}

/// Returns the networks that share a node with a network of `owner`. `None` stands for the whole cluster.
fn neighbours<'a>(view: &'a StoreView, owner: Option<&NodeId>) -> impl Iterator<Item = &'a Network> {
    let all = view.networks().map(AsRef::as_ref);
    all.filter(move |network: &&Network| owner.is_none_or(|node| network.is_visible_on(node)))
}
