//! Configures the mesh's WireGuard device: the kernel's, or a userspace one through the UAPI socket.
//!
//! Plans contain [`PeerChange`]s, which the engine executes here. Allowed IPs are changed incrementally,
//! because replacing the list would lose packets. An address moves between peers in one step. Most kernels
//! cannot remove a single one, so there it is moved to a temporary peer that is then deleted.

mod device;
mod kernel;
mod key;
mod keys;
mod uapi;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::SystemTime;

pub(crate) use device::{Device, DeviceError};
pub use key::{KeyError, PrivateKey, PublicKey};
pub use keys::Keys;

/// A WireGuard implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The kernel module.
    Kernel,
    /// The userspace device in `shoal-net`.
    Userspace,
}

/// The configuration of a node's WireGuard device.
#[derive(Debug, Clone)]
pub struct MeshConfig {
    /// The node's keys.
    pub keys: Keys,
    /// The UAPI socket of the userspace device.
    pub socket: PathBuf,
}

/// An idempotent change to a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerChange {
    /// Sets this node's key and the UDP port.
    Listen(u16),
    /// Adds a peer, or sets its endpoint.
    Add(PublicKey, SocketAddr),
    /// Assigns an allowed IP to a peer, removing it from any other.
    Allow(PublicKey, IpAddr),
    /// Removes an allowed IP from its peer.
    Withdraw(PublicKey, IpAddr),
    /// Removes a peer.
    Remove(PublicKey),
}

/// The state of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceState {
    /// The listen port, or `None` if the device does not have this node's key.
    pub port: Option<u16>,
    /// The peers by public key.
    pub peers: BTreeMap<PublicKey, PeerState>,
    /// The peer of each allowed IP.
    owners: BTreeMap<IpAddr, PublicKey>,
}

/// One peer of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerState {
    /// The configured endpoint. The peer may have roamed since, which is not corrected.
    pub endpoint: Option<SocketAddr>,
    /// The allowed IPs.
    pub addresses: BTreeSet<IpAddr>,
}

/// Returns whether the kernel has WireGuard.
pub(crate) fn kernel_has_wireguard() -> bool {
    kernel::is_available()
}

/// The time of each peer's latest handshake.
pub(crate) type Handshakes = BTreeMap<PublicKey, SystemTime>;

impl DeviceState {
    /// Returns the peer that has this allowed IP.
    pub(crate) fn peer_of(&self, address: IpAddr) -> Option<&PublicKey> {
        self.owners.get(&address)
    }

    /// Applies a change as the device would, creating the peer if necessary.
    pub(crate) fn apply(&mut self, change: &PeerChange) {
        match change {
            PeerChange::Listen(port) => self.port = Some(*port),
            PeerChange::Add(key, endpoint) => {
                self.peers.entry(*key).or_default().endpoint = Some(*endpoint);
            }
            PeerChange::Allow(key, address) => {
                self.withdraw(*address);
                self.peers.entry(*key).or_default().addresses.insert(*address);
                self.owners.insert(*address, *key);
            }
            PeerChange::Withdraw(_, address) => self.withdraw(*address),
            PeerChange::Remove(key) => {
                for address in self.peers.remove(key).into_iter().flat_map(|peer| peer.addresses) {
                    self.owners.remove(&address);
                }
            }
        }
    }

    fn withdraw(&mut self, address: IpAddr) {
        if let Some(peer) = self
            .owners
            .remove(&address)
            .and_then(|key| self.peers.get_mut(&key))
        {
            peer.addresses.remove(&address);
        }
    }
}
