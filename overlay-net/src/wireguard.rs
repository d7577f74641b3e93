//! The device of the encrypted mesh between nodes: the kernel's WireGuard, or that of a process that speaks WireGuard's
//! protocol for settings (UAPI) on a socket.
//!
//! Plans are made of [`PeerChange`]s; the engine carries them out here. Allowed addresses come and go in small portions and
//! are never replaced as a list, since packets would be lost meanwhile. An address that is given to another peer moves in
//! one step, and one that nobody has any more goes by way of a spare peer, which every WireGuard understands.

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

/// Which WireGuard a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The kernel's.
    Kernel,
    /// That of `shoal-net`.
    Userspace,
}

/// What a node's end of the mesh needs.
#[derive(Debug, Clone)]
pub struct End {
    /// The node's own keys.
    pub keys: Keys,
    /// Where the device in userspace takes its settings.
    pub socket: PathBuf,
}

/// One change of a device. Each may be repeated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerChange {
    /// It has this node's key and listens on this UDP port.
    Listen(u16),
    /// There is a peer, and it is reached there.
    Add(PublicKey, SocketAddr),
    /// What is for this address goes to that peer, and what comes from it may come from it: nobody else has it any more.
    Allow(PublicKey, IpAddr),
    /// The address is nobody's.
    Withdraw(IpAddr),
    /// The peer is gone.
    Remove(PublicKey),
}

/// What a device has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceState {
    /// The UDP port that it listens on; none while it does not have this node's key.
    pub port: Option<u16>,
    /// Its peers.
    pub peers: BTreeMap<PublicKey, PeerState>,
}

/// One peer of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerState {
    /// Where it was said to be: it may have been heard from elsewhere since, and is left there.
    pub endpoint: Option<SocketAddr>,
    /// The addresses that are its own.
    pub addresses: BTreeSet<IpAddr>,
}

/// Whether the kernel has WireGuard.
pub(crate) fn is_in_the_kernel() -> bool {
    kernel::is_available()
}

/// When peers last agreed about keys.
pub(crate) type Handshakes = BTreeMap<PublicKey, SystemTime>;

impl DeviceState {
    /// The peer that has an address.
    pub(crate) fn peer_of(&self, address: IpAddr) -> Option<&PublicKey> {
        let mut peers = self.peers.iter();
        peers
            .find(|(_, peer)| peer.addresses.contains(&address))
            .map(|(key, _)| key)
    }

    /// As the device does it; a peer that is not there is made.
    pub(crate) fn apply(&mut self, change: &PeerChange) {
        match change {
            PeerChange::Listen(port) => self.port = Some(*port),
            PeerChange::Add(key, endpoint) => {
                self.peers.entry(*key).or_default().endpoint = Some(*endpoint);
            }
            PeerChange::Allow(key, address) => {
                self.withdraw(*address);
                self.peers.entry(*key).or_default().addresses.insert(*address);
            }
            PeerChange::Withdraw(address) => self.withdraw(*address),
            PeerChange::Remove(key) => drop(self.peers.remove(key)),
        }
    }

    fn withdraw(&mut self, address: IpAddr) {
        for peer in self.peers.values_mut() {
            peer.addresses.remove(&address);
        }
    }
}
