//! The encrypted mesh between nodes: one WireGuard link in the router, whose peers are the nodes that have a key.
//!
//! What a container sends to another one of its encrypted network goes out by this link itself: both addresses are the
//! peers' own. What keeps another sender's address, as clients of published ports do, goes through a tunnel within the mesh
//! (see `tunnel`), between addresses that nodes have there. `across` marks the first kind; all else takes the second way.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::tunnel::{AROUND_V4 as AROUND_TUNNEL, MIN_MTU, in_the_mesh, push, underlay_mtu};
use super::{Change, ROUTER_LINK, Scope, host_link};
use crate::address::Prefix;
use crate::desired::{Desired, Mesh, Tag, Tunnel};
use crate::nft::Family;
use crate::observed::{Observed, Side, Where};
use crate::rtnl::{LinkAddress, MarkRule, MarkedRoute, MeshLink, Request, Route, Via};
use crate::wireguard::{DeviceState, Kind, PeerChange, PublicKey};

/// The mesh's link in the router.
pub(crate) const MESH_LINK: &str = "nodes-wg";

/// Where nodes have their addresses in the mesh. Nobody else has any there, so that what is for one of them and finds no
/// mesh goes nowhere.
pub(super) const RANGE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
pub(super) const RANGE_LENGTH: u8 = 4;

/// Whether this is a node's address in the mesh.
pub(crate) fn is_in_the_mesh(address: IpAddr) -> bool {
    Prefix::containing(RANGE.into(), RANGE_LENGTH).contains(address)
}

/// The mark of packets that go out by the mesh's link itself, and the number of their table: no node's, since it would be
/// a group's address.
pub(super) const DIRECT: u32 = u32::from_ne_bytes([224, 0x4e, 0, 1]);

/// Bytes that WireGuard puts around a packet, by the family of the nodes' addresses.
const AROUND_V4: u32 = 60;
const AROUND_V6: u32 = 80;

/// The longest packet that the mesh takes.
pub(super) fn mtu(tunnel: &Tunnel, observed: &Observed) -> u32 {
    let around = match tunnel.address {
        IpAddr::V4(_) => AROUND_V4,
        IpAddr::V6(_) => AROUND_V6,
    };
    underlay_mtu(tunnel, observed)
        .saturating_sub(around)
        .max(MIN_MTU + AROUND_TUNNEL)
}

/// Adds what is missing, and counts the links that it makes.
pub(super) fn plan(
    tag: &Tag,
    desired: &Desired,
    observed: &Observed,
    scope: &Scope,
    made: &mut u32,
    changes: &mut Vec<Change>,
) {
    let others = &desired.tables.others;
    let (Some(mesh), Some(tunnel)) = (others.mesh(), others.tunnel()) else {
        return;
    };
    if !scope.has_all_nodes() {
        if let Some(there) = &observed.mesh {
            let places = scope.places.iter();
            let new = places.filter_map(|address| Some((*address, owner(desired, *address)?)));
            tell(changes, allow(there, new));
        }
        return;
    }
    let mtu = mtu(tunnel, observed);
    let there = observed.router.named(MESH_LINK);
    let link = match (there, observed.wireguard) {
        (Some(there), Some(_)) => there.index,
        (None, Some(Kind::Kernel)) => make(observed, mtu, made, changes),
        // The device in userspace comes with its link.
        (None, Some(Kind::Userspace)) | (_, None) => return,
    };
    let nothing = DeviceState::default();
    // A device that does not answer has no more than its link.
    let device = match (&observed.mesh, there) {
        (Some(device), _) => device,
        (None, None) => &nothing,
        (None, Some(_)) => return,
    };
    tell(changes, peers(desired, mesh, device));
    let mut requests = Vec::new();
    let alias = format!("{} encrypted, to other nodes", host_link(tag));
    if there.is_none_or(|there| there.alias != alias) {
        let v6 = observed.has_v6(Side::Router);
        requests.push(Request::Mark { link, alias, v6 });
    }
    if there.is_some_and(|there| there.mtu != mtu) {
        requests.push(Request::Mtu { link, mtu });
    }
    if there.is_none_or(|there| !there.up) {
        requests.push(Request::Up(link));
    }
    let wanted = Ways::wanted(desired, observed, tunnel, link);
    wanted.add_to(observed, &mut requests);
    push(changes, requests);
}

/// Removes what is left over, once nothing is sent there any more.
pub(super) fn clear(desired: &Desired, observed: &Observed, scope: &Scope, changes: &mut Vec<Change>) {
    let router = &observed.router;
    let Some(link) = router.named(MESH_LINK).map(|link| link.index) else {
        return;
    };
    let others = &desired.tables.others;
    let Some(there) = &observed.mesh else {
        return;
    };
    if !scope.has_all_nodes() {
        let gone = scope.places.iter().copied();
        let gone = gone.filter(|address| owner(desired, *address).is_none());
        let gone = gone.filter(|address| there.peer_of(*address).is_some());
        tell(changes, gone.map(PeerChange::Withdraw).collect());
        return;
    }
    let (Some(_), Some(tunnel)) = (others.mesh(), others.tunnel()) else {
        if observed.wireguard == Some(Kind::Kernel) {
            push(changes, vec![Request::RemoveLink(link)]);
        } else {
            tell(
                changes,
                there.peers.keys().copied().map(PeerChange::Remove).collect(),
            );
        }
        return;
    };
    let owners = owners(desired);
    let keys: BTreeSet<PublicKey> = others.peers_by_any_key().map(|(_, key, _)| key).collect();
    let (kept, gone): (Vec<_>, Vec<_>) = there.peers.iter().partition(|(key, _)| keys.contains(key));
    let addresses = kept.into_iter().flat_map(|(_, peer)| &peer.addresses);
    let left = addresses.filter(|address| !owners.contains_key(address));
    let left = left.copied().map(PeerChange::Withdraw);
    tell(
        changes,
        left.chain(gone.into_iter().map(|(key, _)| PeerChange::Remove(*key)))
            .collect(),
    );
    let wanted = Ways::wanted(desired, observed, tunnel, link);
    let routes = router
        .routes
        .iter()
        .filter(|route| route.via.link() == Some(link));
    let routes = routes.filter(|route| !wanted.routes.contains(route));
    push(changes, routes.copied().map(Request::RemoveRoute).collect());
}

fn tell(changes: &mut Vec<Change>, peers: Vec<PeerChange>) {
    if !peers.is_empty() {
        changes.push(Change::Peers(peers));
    }
}

/// Made from the host's namespace, in which its datagrams come and go.
fn make(observed: &Observed, mtu: u32, made: &mut u32, changes: &mut Vec<Change>) -> u32 {
    // The link to the host may be about to be made as well.
    let host = u32::from(observed.router.named(ROUTER_LINK).is_none());
    let index = observed.free_number(host + *made);
    *made += 1;
    changes.push(Change::Links {
        place: Where::Side(Side::Host),
        requests: vec![Request::AddMesh {
            link: MeshLink {
                index,
                name: MESH_LINK.to_owned(),
                mtu,
            },
            namespace: Where::Side(Side::Router),
        }],
    });
    index
}

/// The peer that each address is reached at: containers' addresses in encrypted networks, and nodes' in the mesh.
fn owners(desired: &Desired) -> BTreeMap<IpAddr, PublicKey> {
    let others = &desired.tables.others;
    let mut owners = BTreeMap::new();
    for (node, key, _) in others.peers() {
        for address in others.sealed_on(node).chain([in_the_mesh(node)]) {
            owners.entry(address).or_insert(key);
        }
    }
    owners
}

/// The same of one address.
fn owner(desired: &Desired, address: IpAddr) -> Option<PublicKey> {
    let others = &desired.tables.others;
    let has = |node: IpAddr| {
        let places = others.sealed.get(&node);
        places.is_some_and(|there| there.contains(&address)) || in_the_mesh(node) == address
    };
    let mut peers = others.peers();
    peers.find(|(node, ..)| has(*node)).map(|(_, key, _)| key)
}

/// What a device lacks.
fn peers(desired: &Desired, mesh: &Mesh, there: &DeviceState) -> Vec<PeerChange> {
    let mut changes = Vec::new();
    if there.port != Some(mesh.port) {
        changes.push(PeerChange::Listen(mesh.port));
    }
    for (_, key, endpoint) in desired.tables.others.peers_by_any_key() {
        if there.peers.get(&key).and_then(|peer| peer.endpoint) != Some(endpoint) {
            changes.push(PeerChange::Add(key, endpoint));
        }
    }
    changes.extend(allow(there, owners(desired)));
    changes
}

/// Addresses that a device has at no peer, or at another one.
fn allow(there: &DeviceState, owners: impl IntoIterator<Item = (IpAddr, PublicKey)>) -> Vec<PeerChange> {
    let has = |address: &IpAddr, key: &PublicKey| {
        let peer = there.peers.get(key);
        peer.is_some_and(|peer| peer.addresses.contains(address))
    };
    let mut new: Vec<_> = owners
        .into_iter()
        .filter(|(address, key)| !has(address, key))
        .map(|(address, key)| PeerChange::Allow(key, address))
        .collect();
    // Those of one peer together.
    new.sort_by_key(|change| match change {
        PeerChange::Allow(key, _) => Some(*key),
        _ => None,
    });
    new
}

/// What belongs to the link.
struct Ways {
    address: LinkAddress,
    routes: BTreeSet<Route>,
    marked: BTreeSet<MarkedRoute>,
}

/// The rules that lead to what is [`DIRECT`].
pub(super) fn rules(desired: &Desired, observed: &Observed) -> BTreeSet<MarkRule> {
    let families = observed.families(Side::Router).iter();
    let families = families.filter(|_| desired.tables.others.mesh().is_some());
    let rule = |family: &Family| MarkRule {
        family: *family,
        mark: DIRECT,
    };
    families.map(rule).collect()
}

impl Ways {
    fn wanted(desired: &Desired, observed: &Observed, tunnel: &Tunnel, link: u32) -> Self {
        let own = in_the_mesh(tunnel.address);
        let routes = desired.tables.others.peers().map(|(node, ..)| Route {
            to: Prefix::host(in_the_mesh(node)),
            via: Via::Link(link),
            source: Some(own),
        });
        // One route for all peers: what gets through to each of them. It was found out within a tunnel.
        let narrow = desired.tables.others.narrow.iter();
        let narrow = narrow.filter(|(node, _)| is_in_the_mesh(**node));
        let narrow = narrow.map(|(_, mtu)| mtu + AROUND_TUNNEL).min();
        let marked = observed.families(Side::Router).iter().map(|family| MarkedRoute {
            mark: DIRECT,
            link,
            gateway: match family {
                Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
                Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
            },
            narrow,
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

    fn add_to(&self, observed: &Observed, requests: &mut Vec<Request<Where>>) {
        let router = &observed.router;
        if !router.addresses.contains(&self.address) {
            requests.push(Request::AddAddress(self.address));
        }
        let routes = self.routes.difference(&router.routes).copied();
        requests.extend(routes.map(Request::SetRoute));
        let marked = self.marked.difference(&router.marked_routes).copied();
        requests.extend(marked.map(Request::SetMarkedRoute));
    }
}
