//! The kernel's WireGuard, through the crate `wireguard-control`.
//!
//! The crate opens its sockets in the calling thread's network namespace, so callers enter the router's
//! first. If the link is missing, the crate creates it there, which puts its UDP socket in the wrong
//! namespace. The plan therefore creates the link beforehand, from the host's namespace.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use rustix::io::Errno;
use wireguard_control::{Backend, Device, DeviceUpdate, InterfaceName, Key, PeerConfigBuilder, PeerInfo};

use super::device::{DeviceInfo, PeerUpdate};
use super::{PrivateKey, PublicKey};
use crate::address::Prefix;
use crate::plan::mesh::MESH_LINK;

/// Returns whether the kernel has WireGuard. The query loads its module if there is one.
pub(super) fn is_available() -> bool {
    // These errors mean that the link is missing or of another type. They come from the WireGuard module, so
    // they prove that it is present.
    let is_about_link = |error: io::Error| {
        matches!(
            Errno::from_io_error(&error),
            Some(Errno::NODEV | Errno::OPNOTSUPP)
        )
    };
    get().map_or_else(is_about_link, |_| true)
}

/// Reads the mesh's device.
pub(super) fn get() -> io::Result<DeviceInfo> {
    let device = Device::get(&link()?, Backend::Kernel)?;
    let mut info = DeviceInfo {
        key: device.public_key.map(|key| PublicKey(key.0)),
        port: device.listen_port.unwrap_or_default(),
        ..DeviceInfo::default()
    };
    for part in &device.peers {
        add_peer(&mut info, PeerFragment::from(part));
    }
    Ok(info)
}

/// Sets the private key and port, if given, and changes peers in order.
pub(super) fn set(own: Option<(&PrivateKey, u16)>, peers: &[PeerUpdate]) -> io::Result<()> {
    let mut update = DeviceUpdate::new();
    if let Some((key, port)) = own {
        update = update.set_private_key(Key(*key.bytes())).set_listen_port(port);
    }
    let update = peers.iter().map(peer_config).fold(update, DeviceUpdate::add_peer);
    update.apply(&link()?, Backend::Kernel)
}

fn link() -> io::Result<InterfaceName> {
    Ok(MESH_LINK.parse()?)
}

fn peer_config(setting: &PeerUpdate) -> PeerConfigBuilder {
    let mut peer = PeerConfigBuilder::new(&Key(setting.key.0));
    if setting.remove {
        peer = peer.remove();
    }
    if let Some(endpoint) = setting.endpoint {
        peer = peer.set_endpoint(endpoint);
    }
    let allow = |peer: PeerConfigBuilder, address: &IpAddr| {
        peer.add_allowed_ip(*address, Prefix::host(*address).length())
    };
    setting.addresses.iter().fold(peer, allow)
}

/// The part of a peer in one netlink message. The crate lists a peer once for each message that it spans.
struct PeerFragment {
    key: PublicKey,
    endpoint: Option<SocketAddr>,
    handshake: Option<SystemTime>,
    ranges: Vec<Prefix>,
}

impl From<&PeerInfo> for PeerFragment {
    fn from(PeerInfo { config, stats }: &PeerInfo) -> Self {
        let ranges = config.allowed_ips.iter();
        Self {
            key: PublicKey(config.public_key.0),
            endpoint: config.endpoint,
            handshake: stats.last_handshake_time,
            ranges: ranges
                .map(|range| Prefix::containing(range.address, range.cidr))
                .collect(),
        }
    }
}

fn add_peer(info: &mut DeviceInfo, part: PeerFragment) {
    let peer = info.peers.entry(part.key).or_default();
    peer.endpoint = peer.endpoint.or(part.endpoint);
    // The kernel reports the epoch before the first handshake.
    let handshake = part.handshake.filter(|at| *at > SystemTime::UNIX_EPOCH);
    peer.handshake = peer.handshake.or(handshake);
    // Shoal allows single addresses only.
    let hosts = part
        .ranges
        .iter()
        .filter(|range| **range == Prefix::host(range.address()));
    peer.addresses.extend(hosts.map(|range| range.address()));
}

#[cfg(test)]
mod tests {
    use super::{DeviceInfo, PeerFragment, PublicKey, add_peer};
    use std::time::{Duration, SystemTime};

    fn part(key: u8, ranges: &[&str]) -> PeerFragment {
        PeerFragment {
            key: PublicKey([key; 32]),
            endpoint: None,
            handshake: None,
            ranges: ranges.iter().map(|range| range.parse().unwrap()).collect(),
        }
    }

    #[test]
    fn merges_peer_split_across_messages() {
        let endpoint = "[2001:db8::3]:51877".parse().ok();
        let handshake = Some(SystemTime::UNIX_EPOCH + Duration::from_secs(7));
        let mut info = DeviceInfo::default();
        let first = PeerFragment {
            endpoint,
            handshake,
            ..part(3, &["10.0.0.2/32", "fd00::2/128"])
        };
        add_peer(&mut info, first);
        add_peer(&mut info, part(3, &["10.0.0.3/32", "10.1.0.0/16"]));
        let peer = &info.peers[&PublicKey([3; 32])];
        assert_eq!(
            (info.peers.len(), peer.endpoint, peer.handshake),
            (1, endpoint, handshake)
        );
        let addresses: Vec<_> = peer.addresses.iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["10.0.0.2", "10.0.0.3", "fd00::2"]);
    }

    #[test]
    fn the_epoch_is_no_handshake() {
        let mut info = DeviceInfo::default();
        let handshake = Some(SystemTime::UNIX_EPOCH);
        add_peer(
            &mut info,
            PeerFragment {
                handshake,
                ..part(4, &[])
            },
        );
        assert_eq!(info.peers[&PublicKey([4; 32])].handshake, None);
    }
}
