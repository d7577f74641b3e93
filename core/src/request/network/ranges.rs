//! Allocates a new network's subnets: the requested ones if they are free, and others from the pools.
//!
//! A new network can take over the subnet of one that is pending deletion. It inherits the quarantined
//! addresses, so the user need not wait for their quarantine to end.

use super::{PlanResult, Transaction};
use crate::{
    model::{AddressPools, Network, NetworkSpec, NetworkStatus, NodeId, Timestamp},
    plan::allocator,
    request::rejection::{Rejection, RejectionCode},
    store::{ObjectKey, StoreView},
};
use ipnet::IpNet;
use std::ops::RangeInclusive;

const OTHER_SUBNET_HINT: &str = "use another subnet, or omit it to get a free one";

/// Returns the status of a new network with its subnets allocated.
pub(super) fn allocate(tx: &mut Transaction<'_>, spec: &NetworkSpec) -> PlanResult<NetworkStatus> {
    let mut status = NetworkStatus::default();
    if let Some(node) = &spec.node {
        tx.limit_subnets_to(node);
    }
    for (n, subnet) in spec.subnets.iter().enumerate() {
        let at = |rejection: Rejection| rejection.with_field(format!("subnets[{n}]"));
        while let Some(other) = allocator::overlapping_network(&tx.view, spec.node.as_ref(), *subnet) {
            let other = other.clone();
            check_takeover(tx, &other, *subnet, spec).map_err(at)?;
            // Inherit the removed network's quarantined addresses. At most one overlapping network can have
            // any, because `check_takeover` then requires an identical subnet.
            if quarantined_until(tx, &other).is_some() {
                status = NetworkStatus {
                    removed: false,
                    ..other.status.clone()
                };
            }
            for range in other.status.ranges() {
                tx.used_subnets().remove(range);
            }
            tx.delete(ObjectKey::Network(other.id.clone()));
        }
        // Reject overlap with the nodes' routes, except for macvlan and ipvlan networks, which are meant to
        // use the host's subnet.
        if !spec.driver.is_underlay() {
            check_routes(&tx.view, *subnet).map_err(at)?;
        }
    }
    set_requested(&mut status, &spec.subnets);
    for range in status.ranges() {
        tx.used_subnets().add(range);
    }
    let pools = tx
        .view
        .cluster()
        .map_or_else(AddressPools::default, |cluster| cluster.spec.pools.clone());
    if status.v4.is_none() && !spec.without_ipv4 {
        let lengths = prefix_lengths(&pools, spec.ingress);
        let chosen = lengths
            .into_iter()
            .find_map(|length| tx.used_subnets().allocate_v4(&pools.v4, length));
        let all: Vec<IpNet> = pools.v4.iter().copied().map(IpNet::V4).collect();
        status.v4 = Some(chosen.ok_or_else(|| exhausted(&tx.view, &all, pools.v4_subnet_length))?);
    }
    if spec.ipv6 && status.v6.is_none() {
        let Some(pool) = pools.v6 else {
            return Err(Rejection::new(
                RejectionCode::Invalid,
                "the cluster was created without an IPv6 address pool",
            )
            .with_field("ipv6")
            .with_hint("specify an IPv6 subnet"));
        };
        let chosen = tx.used_subnets().allocate_v6(pool);
        status.v6 = Some(chosen.ok_or_else(|| exhausted(&tx.view, &[IpNet::V6(pool)], 64))?);
    }
    Ok(status)
}

/// Stores the requested subnets. The first of each family becomes the primary one. A family without any
/// keeps the subnets that it inherited.
fn set_requested(status: &mut NetworkStatus, subnets: &[IpNet]) {
    let mut v4 = None;
    let mut v6 = None;
    let is_requested = |is_v4| subnets.iter().any(|subnet| subnet.addr().is_ipv4() == is_v4);
    status
        .more
        .retain(|inherited| !is_requested(inherited.addr().is_ipv4()));
    for subnet in subnets {
        match subnet {
            IpNet::V4(net) if v4.is_none() => v4 = Some(*net),
            IpNet::V6(net) if v6.is_none() => v6 = Some(*net),
            further => status.more.push(*further),
        }
    }
    status.v4 = v4.or(status.v4);
    status.v6 = v6.or(status.v6);
}

/// Returns the IPv4 prefix lengths to try, best first. Every task that names no network gets an address in
/// `ingress`, so `ingress` prefers an eighth of the first pool: 131,070 addresses by default.
fn prefix_lengths(pools: &AddressPools, ingress: bool) -> RangeInclusive<u8> {
    let usual = pools.v4_subnet_length;
    let eighth = pools.v4.first().map_or(usual, |pool| pool.prefix_len() + 3);
    let shortest = if ingress { usual.min(eighth) } else { usual };
    shortest..=usual
}

/// Rejects a subnet that overlaps another network, unless that one is pending deletion and can safely be
/// replaced now.
fn check_takeover(
    tx: &Transaction<'_>,
    other: &Network,
    subnet: IpNet,
    spec: &NetworkSpec,
) -> PlanResult<()> {
    let conflict = |more: &str| {
        let name = &other.spec.name;
        let message = format!("{subnet} overlaps the subnet of network {name:?}{more}");
        Rejection::new(RejectionCode::Conflict, message)
    };
    if !other.status.removed {
        return Err(conflict("").with_hint(OTHER_SUBNET_HINT));
    }
    if tx.view.holders(&other.id).next().is_some() {
        return Err(
            conflict(", which is removed and whose last tasks are still stopping")
                .with_hint(format!("try again when they have ended, or {OTHER_SUBNET_HINT}")),
        );
    }
    match quarantined_until(tx, other) {
        Some(until) if !can_inherit(spec, other) => {
            let seconds = allocator::seconds_until(until, tx.now);
            let hint = match tx.allocator.lagging_node(other, tx.now) {
                Some(node) => allocator::lagging_node_hint(&tx.view, node),
                None => format!("try again in {seconds} s"),
            };
            Err(
                conflict(", which is removed and whose last addresses are still quarantined")
                    .with_hint(format!("{hint}, or {OTHER_SUBNET_HINT}")),
            )
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns when the quarantine of a removed network ends. A node's own network has none to wait for, because
/// no other node knew its addresses.
fn quarantined_until(tx: &Transaction<'_>, removed: &Network) -> Option<Timestamp> {
    if removed.spec.node.is_some() {
        return None;
    }
    tx.allocator.quarantined_until(removed, tx.now)
}

/// Returns whether the new network can inherit all subnets of the removed network `other`. Addresses are
/// stored as numbers within the subnets, so they keep their meaning only if the subnets stay the same. A
/// subnet that `spec` does not request is inherited only if it was allocated from the pools.
fn can_inherit(spec: &NetworkSpec, other: &Network) -> bool {
    [(true, !spec.without_ipv4), (false, spec.ipv6)]
        .into_iter()
        .all(|(is_v4, enabled)| {
            let of_family = |range: &IpNet| range.addr().is_ipv4() == is_v4;
            let existing: Vec<IpNet> = other.status.ranges().filter(of_family).collect();
            let requested: Vec<IpNet> = spec.subnets.iter().copied().filter(of_family).collect();
            let was_allocated = |range: &IpNet| !other.spec.subnets.contains(range);
            existing.is_empty()
                || requested == existing
                || (requested.is_empty() && enabled && existing.iter().all(was_allocated))
        })
}

/// Rejects a subnet that overlaps a route on any node.
fn check_routes(view: &StoreView, subnet: IpNet) -> PlanResult<()> {
    if let Some((node, route)) = allocator::conflicting_route(view, subnet) {
        let message = format!(
            "{subnet} overlaps the route {route} of {}",
            describe_node(view, node)
        );
        return Err(Rejection::new(RejectionCode::Conflict, message).with_hint(OTHER_SUBNET_HINT));
    }
    Ok(())
}

fn describe_node(view: &StoreView, node: &NodeId) -> String {
    let hostname = view
        .node(node)
        .and_then(|node| node.description.as_ref())
        .map_or("", |description| description.hostname.as_str());
    format!("node {hostname:?} ({node})")
}

fn exhausted(view: &StoreView, pools: &[IpNet], length: u8) -> Rejection {
    let names: Vec<String> = pools.iter().map(ToString::to_string).collect();
    let mut message = format!("no subnet of length /{length} is free in {}", names.join(", "));
    let mut hint = "remove unused networks, or specify a subnet".to_owned();
    if let Some((node, route)) = allocator::largest_route_in(view, pools) {
        message.push_str(&format!(
            ", where {} has the route {route}",
            describe_node(view, node)
        ));
        hint = format!("remove the source of that route, perhaps a VPN; or {hint}");
    }
    Rejection::new(RejectionCode::Exhausted, message)
        .with_field("subnets")
        .with_hint(hint)
}
