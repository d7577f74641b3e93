//! Plans the encrypted mesh: one WireGuard link in the router, with a peer for each node that has a key.
//!
//! Traffic between containers of an encrypted network uses this link directly, because both addresses are
//! WireGuard allowed IPs; `cross_node` marks it with `DIRECT_MARK`. Traffic with any other source address,
//! such as that of published ports' clients, goes through a VXLAN tunnel inside the mesh (see `tunnel`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::tunnel::{MIN_MTU, VXLAN_OVERHEAD_V4, mesh_address, push, underlay_mtu};
use super::{Change, ROUTER_LINK, Scope, host_link};
use crate::address::Prefix;
use crate::desired::{Desired, Mesh, Tag, Tunnel};
use crate::nft::Family;
use crate::observed::{Location, Observed, Side};
use crate::rtnl::{LinkAddress, MarkRule, MarkedRoute, MeshLink, Request, Route, Via};
use crate::wireguard::{DeviceState, Kind, PeerChange, PublicKey};

/// The name of the WireGuard link in the router.
pub(crate) const MESH_LINK: &str = "nodes-wg";

/// The range of the nodes' mesh addresses. Nothing else uses it, so packets for it are dropped if there is no
/// mesh.
pub(super) const RANGE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
pub(super) const RANGE_LENGTH: u8 = 4;

/// Returns whether this is a node's mesh address.
pub(crate) fn is_mesh_address(address: IpAddr) -> bool {
    Prefix::containing(RANGE.into(), RANGE_LENGTH).contains(address)
}

/// The packet mark, and routing table number, of traffic that uses the mesh link directly. A node's mark is
/// its unicast IPv4 address, so a multicast address cannot collide with one.
pub(super) const DIRECT_MARK: u32 = u32::from_ne_bytes([224, 0x4e, 0, 1]);

/// WireGuard's overhead per packet in bytes, by the family of the nodes' addresses.
const OVERHEAD_V4: u32 = 60;
const OVERHEAD_V6: u32 = 80;

/// Returns the MTU of the mesh link.
pub(super) fn mtu(tunnel: &Tunnel, observed: &Observed) -> u32 {
    let overhead = match tunnel.address {
        IpAddr::V4(_) => OVERHEAD_V4,
        IpAddr::V6(_) => OVERHEAD_V6,
    };
    underlay_mtu(tunnel, observed)
        .saturating_sub(overhead)
        .max(MIN_MTU + VXLAN_OVERHEAD_V4)
}

/// Plans the missing parts of the mesh: link, peers and routes. Increments `new_links` if it creates the
/// link.
pub(super) fn plan(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    new_links: &mut u32,
    changes: &mut Vec<Change>,
) {
    let others = &desired.tables.others;
    let (Some(mesh), Some(tunnel)) = (others.mesh(), others.tunnel()) else {
        return;
    };
    if !scope.has_all_nodes() {
        if let Some(current) = &observed.mesh {
            let addresses = scope.locations.iter();
            let new = addresses.filter_map(|address| Some((*address, owner(desired, *address)?)));
            push_peer_changes(changes, missing_allowed_ips(current, new));
        }
        return;
    }
    let mtu = mtu(tunnel, observed);
    let current = observed.router.link_by_name(MESH_LINK);
    let link = match (current, observed.wireguard) {
        (Some(current), Some(_)) => current.index,
        (None, Some(Kind::Kernel)) => create_link(observed, mtu, new_links, changes),
        // The userspace device creates its own link.
        (None, Some(Kind::Userspace)) | (_, None) => return,
    };
    let empty = DeviceState::default();
    // If the link exists but the device does not respond, its state is unknown.
    let device = match (&observed.mesh, current) {
        (Some(device), _) => device,
        (None, None) => &empty,
        (None, Some(_)) => return,
    };
    push_peer_changes(changes, missing_peers(desired, mesh, device));
    let mut requests = Vec::new();
    let alias = format!("{} encrypted, to other nodes", host_link(tag));
    if current.is_none_or(|current| current.alias != alias) {
        let v6 = observed.has_v6(Side::Router);
        requests.push(Request::Mark { link, alias, v6 });
    }
    if current.is_some_and(|current| current.mtu != mtu) {
        requests.push(Request::Mtu { link, mtu });
    }
    if current.is_none_or(|current| !current.up) {
        requests.push(Request::Up(link));
    }
    let wanted = MeshRoutes::new(desired, observed, tunnel, link);
    wanted.add_to(observed, &mut requests);
    push(changes, requests);
}

/// Removes leftover objects, after traffic has been switched away from them.
pub(super) fn clear(desired: &Desired, observed: &Observed, scope: &Scope, changes: &mut Vec<Change>) {
    let router = &observed.router;
    let Some(link) = router.link_by_name(MESH_LINK).map(|link| link.index) else {
        return;
    };
    let others = &desired.tables.others;
    let Some(current) = &observed.mesh else {
        return;
    };
    if !scope.has_all_nodes() {
        let gone = scope.locations.iter().copied();
        let gone = gone.filter(|address| owner(desired, *address).is_none());
        let gone = gone.filter_map(|address| Some(PeerChange::Withdraw(*current.peer_of(address)?, address)));
        push_peer_changes(changes, gone.collect());
        return;
    }
    let (Some(_), Some(tunnel)) = (others.mesh(), others.tunnel()) else {
        if observed.wireguard == Some(Kind::Kernel) {
            push(changes, vec![Request::RemoveLink(link)]);
        } else {
            push_peer_changes(
                changes,
                current.peers.keys().copied().map(PeerChange::Remove).collect(),
            );
        }
        return;
    };
    let owners = owners(desired);
    let keys: BTreeSet<PublicKey> = others.peers_by_any_key().map(|(_, key, _)| key).collect();
    let (kept, gone): (Vec<_>, Vec<_>) = current.peers.iter().partition(|(key, _)| keys.contains(key));
    let addresses = kept
        .into_iter()
        .flat_map(|(key, peer)| peer.addresses.iter().map(|address| (*key, *address)));
    let stale = addresses.filter(|(_, address)| !owners.contains_key(address));
    let stale = stale.map(|(key, address)| PeerChange::Withdraw(key, address));
    push_peer_changes(
        changes,
        stale
            .chain(gone.into_iter().map(|(key, _)| PeerChange::Remove(*key)))
            .collect(),
    );
    let wanted = MeshRoutes::new(desired, observed, tunnel, link);
    let routes = router
        .routes
        .iter()
        .filter(|route| route.via.link() == Some(link));
    let routes = routes.filter(|route| !wanted.routes.contains(route));
    push(changes, routes.copied().map(Request::RemoveRoute).collect());
}

fn push_peer_changes(changes: &mut Vec<Change>, peers: Vec<PeerChange>) {
    if !peers.is_empty() {
        changes.push(Change::Peers(peers));
    }
}

/// Creates the link from the host's namespace, where its UDP socket then lives.
fn create_link(observed: &Observed, mtu: u32, new_links: &mut u32, changes: &mut Vec<Change>) -> u32 {
    // Skip one more index if this plan also creates the router's link to the host.
    let host = u32::from(observed.router.link_by_name(ROUTER_LINK).is_none());
    let index = observed.free_router_index(host + *new_links);
    *new_links += 1;
    changes.push(Change::Links {
        location: Location::Side(Side::Host),
        requests: vec![Request::AddMesh {
            link: MeshLink {
                index,
                name: MESH_LINK.to_owned(),
                mtu,
            },
            namespace: Location::Side(Side::Router),
        }],
    });
    index
}

/// Maps each allowed IP to its peer: container addresses in encrypted networks, and the nodes' mesh
/// addresses.
fn owners(desired: &Desired) -> BTreeMap<IpAddr, PublicKey> {
    let others = &desired.tables.others;
    let mut owners = BTreeMap::new();
    for (node, key, _) in others.peers() {
        for address in others.encrypted_addresses_on(node).chain([mesh_address(node)]) {
            owners.entry(address).or_insert(key);
        }
    }
    owners
}

/// Returns the peer for one container address.
fn owner(desired: &Desired, address: IpAddr) -> Option<PublicKey> {
    desired.tables.others.peer_of(address).map(|(_, key)| key)
}

/// Returns the changes that add a missing listen port, peers and allowed IPs.
fn missing_peers(desired: &Desired, mesh: &Mesh, current: &DeviceState) -> Vec<PeerChange> {
    let mut changes = Vec::new();
    if current.port != Some(mesh.port) {
        changes.push(PeerChange::Listen(mesh.port));
    }
    for (_, key, endpoint) in desired.tables.others.peers_by_any_key() {
        if current.peers.get(&key).and_then(|peer| peer.endpoint) != Some(endpoint) {
            changes.push(PeerChange::Add(key, endpoint));
        }
    }
    changes.extend(missing_allowed_ips(current, owners(desired)));
    changes
}

/// Returns the changes for allowed IPs that are missing or assigned to the wrong peer.
fn missing_allowed_ips(
    current: &DeviceState,
    owners: impl IntoIterator<Item = (IpAddr, PublicKey)>,
) -> Vec<PeerChange> {
    let has = |address: &IpAddr, key: &PublicKey| {
        let peer = current.peers.get(key);
        peer.is_some_and(|peer| peer.addresses.contains(address))
    };
    let mut new: Vec<_> = owners
        .into_iter()
        .filter(|(address, key)| !has(address, key))
        .map(|(address, key)| PeerChange::Allow(key, address))
        .collect();
    // Group the changes by peer.
    new.sort_by_key(|change| match change {
        PeerChange::Allow(key, _) => Some(*key),
        _ => None,
    });
    new
}

/// The desired address and routes of the mesh link.
struct MeshRoutes {
    address: LinkAddress,
    routes: BTreeSet<Route>,
    marked: BTreeSet<MarkedRoute>,
}

/// Returns the policy routing rules for [`DIRECT_MARK`].
pub(super) fn rules(desired: &Desired, observed: &Observed) -> BTreeSet<MarkRule> {
    if desired.tables.others.mesh().is_none() {
        return BTreeSet::new();
    }
    let families = observed.families(Side::Router).iter();
    let rule = |family: &Family| MarkRule {
        family: *family,
        mark: DIRECT_MARK,
    };
    families.map(rule).collect()
}

impl MeshRoutes {
    fn new(desired: &Desired, observed: &Observed, tunnel: &Tunnel, link: u32) -> Self {
        let own = mesh_address(tunnel.address);
        let routes = desired.tables.others.peers().map(|(node, ..)| Route {
            to: Prefix::host(mesh_address(node)),
            via: Via::Link(link),
            source: Some(own),
        });
        // All peers share one route, so use the lowest path MTU. It was measured through the inner VXLAN
        // tunnel, which this route bypasses, so add the VXLAN overhead back.
        let narrow = desired.tables.others.path_mtus.iter();
        let narrow = narrow.filter(|(node, _)| is_mesh_address(**node));
        let narrow = narrow.map(|(_, mtu)| mtu + VXLAN_OVERHEAD_V4).min();
        let marked = observed.families(Side::Router).iter().map(|family| MarkedRoute {
            mark: DIRECT_MARK,
            link,
            gateway: match family {
                Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
                Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
            },
            path_mtu: narrow,
        });
        Self {
            address: LinkAddress {
                link,
                address: own,
                length: 32,
            },
            routes: routes.collect(),
            marked: marked.collect(),
        }
    }

    fn add_to(&self, observed: &Observed, requests: &mut Vec<Request<Location>>) {
        let router = &observed.router;
        if !router.addresses.contains(&self.address) {
            requests.push(Request::AddAddress(self.address));
        }
        let routes = self.routes.difference(&router.routes).copied();
        requests.extend(routes.map(Request::SetRoute));
        let marked = self.marked.difference(&router.marked_routes).copied();
        requests.extend(marked.map(Request::SetMarkedRoute));
        // Remove earlier addresses before the inner tunnel gets its routes. Another node may have one now, and
        // the kernel refuses a next hop that is a local address.
        let on_link = router.addresses.iter().filter(|it| it.link == self.address.link);
        let earlier = on_link.filter(|it| is_mesh_address(it.address) && **it != self.address);
        requests.extend(earlier.copied().map(Request::RemoveAddress));
    }
}
