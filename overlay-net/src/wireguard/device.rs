//! A device, whoever runs it: changes become settings in small portions, and what it says becomes its state.
//!
//! Called by the engine's thread. Knows where peers were said to be, since a device says where they were heard last.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use super::{
    DeviceState, End, Handshakes, KeyError, Keys, Kind, PeerChange, PeerState, PublicKey, kernel, uapi,
};
use crate::namespace::{Namespace, NamespaceError};

/// Addresses in one message: `wireguard-control` refuses a peer that exceeds 8 KiB, some 200 IPv6 addresses.
const PORTION: usize = 60;

/// WireGuard's `REJECT_AFTER_TIME`: a peer whose last handshake is older has no session.
const SESSION_LIFE: Duration = Duration::from_secs(180);

/// Has addresses for a moment that are nobody's any more. No node has this key, and nobody knows its other half.
const SPARE: PublicKey = PublicKey(*b"shoal: the peer of no addresses.");

/// The device could not be set or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeviceError {
    #[error("WireGuard of the kernel")]
    Kernel(#[source] io::Error),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error("WireGuard of shoal-net")]
    Userspace(#[source] io::Error),
}

/// What is said of one peer in one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) key: PublicKey,
    pub(super) remove: bool,
    pub(super) endpoint: Option<SocketAddr>,
    /// Further ones.
    pub(super) addresses: Vec<IpAddr>,
}

/// What a device says of itself.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) key: Option<PublicKey>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<PublicKey, FoundPeer>,
}

#[derive(Debug, Default)]
pub(super) struct FoundPeer {
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) handshake: Option<SystemTime>,
}

/// The node's device.
#[derive(Debug)]
pub(crate) struct Device {
    end: End,
    own: PublicKey,
    kind: Kind,
    /// The namespace of the device's link.
    router: Namespace,
    /// Where peers were said to be.
    told: BTreeMap<PublicKey, SocketAddr>,
    /// Peers that an earlier process configured and that have a session. They may have roamed, and keep their endpoints.
    inherited: BTreeSet<PublicKey>,
}

impl Device {
    /// Finds out whose WireGuard it is.
    pub(crate) fn new(end: End, router: Namespace) -> Self {
        let kind = match kernel::is_available() {
            true => Kind::Kernel,
            false => Kind::Userspace,
        };
        Self {
            own: end.keys.own().public(),
            end,
            kind,
            router,
            told: BTreeMap::new(),
            inherited: BTreeSet::new(),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn key(&self) -> PublicKey {
        self.own
    }

    /// The node's keys on its disk.
    pub(crate) fn keys(&mut self) -> &mut Keys {
        &mut self.end.keys
    }

    /// The key that the node is about to use.
    pub(crate) fn next_key(&self) -> Option<PublicKey> {
        self.end.keys.next()
    }

    /// Has the next key be the node's own. The device gets it when it is told to listen.
    pub(crate) fn use_next_key(&mut self) -> Result<(), KeyError> {
        self.end.keys.use_next()?;
        self.own = self.end.keys.own().public();
        Ok(())
    }

    /// What the device has, and when its peers were heard.
    pub(crate) fn state(&mut self) -> Result<(DeviceState, Handshakes), DeviceError> {
        let mut found = match self.kind {
            Kind::Kernel => self.router.enter(kernel::get)?.map_err(DeviceError::Kernel)?,
            Kind::Userspace => uapi::get(&self.end.socket).map_err(DeviceError::Userspace)?,
        };
        found.peers.remove(&SPARE);
        let mut handshakes = Handshakes::new();
        let mut state = DeviceState {
            port: (found.key == Some(self.own)).then_some(found.port),
            peers: BTreeMap::new(),
        };
        self.inherited.clear();
        for (key, peer) in found.peers {
            let age = peer.handshake.and_then(|at| at.elapsed().ok());
            if !self.told.contains_key(&key) && age.is_some_and(|age| age < SESSION_LIFE) {
                self.inherited.insert(key);
            }
            handshakes.extend(peer.handshake.map(|at| (key, at)));
            let endpoint = self.told.get(&key).copied().or(peer.endpoint);
            let addresses = peer.addresses;
            state.peers.insert(key, PeerState { endpoint, addresses });
        }
        Ok((state, handshakes))
    }

    /// Carries out changes, in their order.
    pub(crate) fn change(&mut self, changes: &[PeerChange]) -> Result<(), DeviceError> {
        let listens = changes.iter().rev().find_map(|change| match change {
            PeerChange::Listen(port) => Some(*port),
            _ => None,
        });
        if let Some(port) = listens {
            self.set(Some(port), &[])?;
        }
        for mut portion in portions(changes) {
            for setting in &mut portion {
                setting.endpoint.take_if(|_| self.inherited.remove(&setting.key));
            }
            self.set(None, &portion)?;
        }
        for change in changes {
            match change {
                PeerChange::Add(key, endpoint) => drop(self.told.insert(*key, *endpoint)),
                PeerChange::Remove(key) => drop(self.told.remove(key)),
                PeerChange::Listen(_) | PeerChange::Allow(..) | PeerChange::Withdraw(_) => {}
            }
        }
        Ok(())
    }

    fn set(&self, port: Option<u16>, peers: &[Setting]) -> Result<(), DeviceError> {
        let own = port.map(|port| (self.end.keys.own(), port));
        match self.kind {
            Kind::Kernel => self
                .router
                .enter(|| kernel::set(own, peers))?
                .map_err(DeviceError::Kernel),
            Kind::Userspace => uapi::set(&self.end.socket, own, peers).map_err(DeviceError::Userspace),
        }
    }
}

/// The messages that carry out changes.
fn portions(changes: &[PeerChange]) -> Vec<Vec<Setting>> {
    let mut portions: Vec<Vec<Setting>> = vec![Vec::new()];
    let mut addresses = 0;
    for change in changes {
        let (key, remove, endpoint, address) = match change {
            PeerChange::Listen(_) => continue,
            PeerChange::Add(key, endpoint) => (*key, false, Some(*endpoint), None),
            PeerChange::Allow(key, address) => (*key, false, None, Some(*address)),
            PeerChange::Withdraw(address) => (SPARE, false, None, Some(*address)),
            PeerChange::Remove(key) => (*key, true, None, None),
        };
        addresses += 1;
        if addresses > PORTION {
            addresses = 1;
            portions.push(Vec::new());
        }
        let Some(portion) = portions.last_mut() else {
            continue;
        };
        match portion.last_mut() {
            Some(last) if last.key == key && !last.remove && address.is_some() => {
                last.addresses.extend(address);
            }
            _ => portion.push(Setting {
                key,
                remove,
                endpoint,
                addresses: address.into_iter().collect(),
            }),
        }
    }
    // The spare peer takes with it what it was given.
    for portion in &mut portions {
        if portion.iter().any(|setting| setting.key == SPARE) {
            portion.push(Setting {
                key: SPARE,
                remove: true,
                endpoint: None,
                addresses: Vec::new(),
            });
        }
    }
    portions.retain(|portion| !portion.is_empty());
    portions
}

#[cfg(test)]
mod tests {
    use super::{PORTION, PeerChange, PublicKey, SPARE, portions};
    use std::net::{IpAddr, Ipv4Addr};

    fn address(number: u32) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + number).into()
    }

    #[test]
    fn addresses_go_in_small_portions_and_leave_by_the_spare_peer() {
        let peer = PublicKey([1; 32]);
        let mut changes = vec![
            PeerChange::Listen(7),
            PeerChange::Add(peer, "192.0.2.3:9".parse().unwrap()),
        ];
        changes.extend((0..200).map(|number| PeerChange::Allow(peer, address(number))));
        changes.push(PeerChange::Withdraw(address(7)));
        let portions = portions(&changes);
        let sizes = portions.iter().map(|portion| {
            let addresses = portion.iter().map(|setting| setting.addresses.len());
            addresses.sum::<usize>()
        });
        let sizes: Vec<_> = sizes.collect();
        assert!(sizes.iter().all(|size| *size <= PORTION), "{sizes:?}");
        assert_eq!(sizes.iter().sum::<usize>(), 201);
        assert!(portions[0][0].endpoint.is_some() && portions[1][0].endpoint.is_none());
        let [.., given, gone] = &portions.last().unwrap()[..] else {
            panic!("{portions:?}");
        };
        assert_eq!((given.key, &given.addresses[..]), (SPARE, &[address(7)][..]));
        assert!(gone.key == SPARE && gone.remove);
    }
}
