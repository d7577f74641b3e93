//! A WireGuard device of either implementation: sends changes in small batches and reads its state.
//!
//! Remembers each peer's configured endpoint, because the device reports the address that it last received
//! from instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use super::{
    DeviceState, Handshakes, KeyError, Keys, Kind, MeshConfig, PeerChange, PeerState, PublicKey, kernel, uapi,
};
use crate::namespace::{Namespace, NamespaceError};

/// Maximum number of addresses per message. `wireguard-control` rejects a peer that exceeds 8 KiB, about 200
/// IPv6 addresses.
const BATCH_SIZE: usize = 60;

/// WireGuard's `REJECT_AFTER_TIME`: a peer whose last handshake is older has no session.
const SESSION_LIFE: Duration = Duration::from_secs(180);

/// A temporary peer that takes over allowed IPs before it is deleted. No node has this key, and its private
/// key is unknown.
const SPARE: PublicKey = PublicKey(*b"shoal: the peer of no addresses.");

/// An error from configuring or reading the device.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeviceError {
    #[error("kernel WireGuard")]
    Kernel(#[source] io::Error),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error("userspace WireGuard in shoal-net")]
    Userspace(#[source] io::Error),
}

/// The changes to one peer in one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PeerUpdate {
    pub(super) key: PublicKey,
    pub(super) remove: bool,
    pub(super) endpoint: Option<SocketAddr>,
    /// Allowed IPs to add.
    pub(super) addresses: Vec<IpAddr>,
    /// Whether to remove `addresses` instead. Only the userspace device supports this.
    pub(super) withdraw: bool,
}

/// The state that a device reports.
#[derive(Debug, Default)]
pub(super) struct DeviceInfo {
    pub(super) key: Option<PublicKey>,
    pub(super) port: u16,
    pub(super) peers: BTreeMap<PublicKey, PeerDump>,
}

#[derive(Debug, Default)]
pub(super) struct PeerDump {
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) addresses: BTreeSet<IpAddr>,
    pub(super) handshake: Option<SystemTime>,
}

/// A handle to the node's device.
#[derive(Debug)]
pub(crate) struct Device {
    config: MeshConfig,
    own: PublicKey,
    kind: Kind,
    /// The namespace of the device's link.
    router: Namespace,
    /// The configured endpoints of the peers.
    endpoints: BTreeMap<PublicKey, SocketAddr>,
    /// Peers that an earlier `shoald` configured and that still have a session. Their endpoints are not
    /// overwritten, because they may have roamed to another address.
    inherited: BTreeSet<PublicKey>,
}

impl Device {
    /// Detects which WireGuard implementation to use.
    pub(crate) fn new(config: MeshConfig, router: Namespace) -> Self {
        let kind = if kernel::is_available() {
            Kind::Kernel
        } else {
            Kind::Userspace
        };
        Self {
            own: config.keys.own().public(),
            config,
            kind,
            router,
            endpoints: BTreeMap::new(),
            inherited: BTreeSet::new(),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn key(&self) -> PublicKey {
        self.own
    }

    /// Returns the node's stored keys.
    pub(crate) fn keys(&mut self) -> &mut Keys {
        &mut self.config.keys
    }

    /// Returns the key that the node is about to rotate to.
    pub(crate) fn next_key(&self) -> Option<PublicKey> {
        self.config.keys.next()
    }

    /// Makes the next key the current one. The device receives it with the next [`PeerChange::Listen`].
    pub(crate) fn use_next_key(&mut self) -> Result<(), KeyError> {
        self.config.keys.use_next()?;
        self.own = self.config.keys.own().public();
        Ok(())
    }

    /// Returns the device's state and its peers' latest handshakes.
    pub(crate) fn state(&mut self) -> Result<(DeviceState, Handshakes), DeviceError> {
        let mut info = match self.kind {
            Kind::Kernel => self.router.enter(kernel::get)?.map_err(DeviceError::Kernel)?,
            Kind::Userspace => uapi::get(&self.config.socket).map_err(DeviceError::Userspace)?,
        };
        info.peers.remove(&SPARE);
        let mut handshakes = Handshakes::new();
        let mut state = DeviceState {
            port: (info.key == Some(self.own)).then_some(info.port),
            ..DeviceState::default()
        };
        self.inherited.clear();
        for (key, peer) in info.peers {
            let age = peer.handshake.and_then(|at| at.elapsed().ok());
            if !self.endpoints.contains_key(&key) && age.is_some_and(|age| age < SESSION_LIFE) {
                self.inherited.insert(key);
            }
            handshakes.extend(peer.handshake.map(|at| (key, at)));
            let endpoint = self.endpoints.get(&key).copied().or(peer.endpoint);
            let addresses = peer.addresses;
            state
                .owners
                .extend(addresses.iter().map(|address| (*address, key)));
            state.peers.insert(key, PeerState { endpoint, addresses });
        }
        Ok((state, handshakes))
    }

    /// Applies changes in order.
    pub(crate) fn change(&mut self, changes: &[PeerChange]) -> Result<(), DeviceError> {
        let listens = changes.iter().rev().find_map(|change| match change {
            PeerChange::Listen(port) => Some(*port),
            _ => None,
        });
        if let Some(port) = listens {
            self.set(Some(port), &[])?;
        }
        for mut batch in to_batches(changes, self.kind) {
            for setting in &mut batch {
                setting.endpoint.take_if(|_| self.inherited.remove(&setting.key));
            }
            self.set(None, &batch)?;
        }
        for change in changes {
            match change {
                PeerChange::Add(key, endpoint) => drop(self.endpoints.insert(*key, *endpoint)),
                PeerChange::Remove(key) => drop(self.endpoints.remove(key)),
                PeerChange::Listen(_) | PeerChange::Allow(..) | PeerChange::Withdraw(..) => {}
            }
        }
        Ok(())
    }

    fn set(&self, port: Option<u16>, peers: &[PeerUpdate]) -> Result<(), DeviceError> {
        let own = port.map(|port| (self.config.keys.own(), port));
        match self.kind {
            Kind::Kernel => self
                .router
                .enter(|| kernel::set(own, peers))?
                .map_err(DeviceError::Kernel),
            Kind::Userspace => uapi::set(&self.config.socket, own, peers).map_err(DeviceError::Userspace),
        }
    }
}

/// Splits changes into messages.
fn to_batches(changes: &[PeerChange], kind: Kind) -> Vec<Vec<PeerUpdate>> {
    let mut batches: Vec<Vec<PeerUpdate>> = vec![Vec::new()];
    let mut addresses = 0;
    for change in changes {
        let withdraw = kind == Kind::Userspace && matches!(change, PeerChange::Withdraw(..));
        let (key, remove, endpoint, address) = match change {
            PeerChange::Listen(_) => continue,
            PeerChange::Add(key, endpoint) => (*key, false, Some(*endpoint), None),
            PeerChange::Allow(key, address) => (*key, false, None, Some(*address)),
            PeerChange::Withdraw(key, address) if withdraw => (*key, false, None, Some(*address)),
            PeerChange::Withdraw(_, address) => (SPARE, false, None, Some(*address)),
            PeerChange::Remove(key) => (*key, true, None, None),
        };
        addresses += 1;
        if addresses > BATCH_SIZE {
            addresses = 1;
            batches.push(Vec::new());
        }
        let Some(batch) = batches.last_mut() else {
            continue;
        };
        match batch.last_mut() {
            Some(last)
                if (last.key, last.withdraw) == (key, withdraw) && !last.remove && address.is_some() =>
            {
                last.addresses.extend(address);
            }
            _ => batch.push(PeerUpdate {
                key,
                remove,
                endpoint,
                addresses: address.into_iter().collect(),
                withdraw,
            }),
        }
    }
    // Deleting the temporary peer removes its allowed IPs.
    for batch in &mut batches {
        if batch.iter().any(|setting| setting.key == SPARE) {
            batch.push(PeerUpdate {
                key: SPARE,
                remove: true,
                endpoint: None,
                addresses: Vec::new(),
                withdraw: false,
            });
        }
    }
    batches.retain(|batch| !batch.is_empty());
    batches
}

#[cfg(test)]
mod tests {
    use super::{BATCH_SIZE, Kind, PeerChange, PublicKey, SPARE, to_batches};
    use std::net::{IpAddr, Ipv4Addr};

    fn address(number: u32) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + number).into()
    }

    #[test]
    fn batches_addresses_and_withdraws_through_spare_peer() {
        let peer = PublicKey([1; 32]);
        let mut changes = vec![
            PeerChange::Listen(7),
            PeerChange::Add(peer, "192.0.2.3:9".parse().unwrap()),
        ];
        changes.extend((0..200).map(|number| PeerChange::Allow(peer, address(number))));
        changes.push(PeerChange::Withdraw(peer, address(7)));
        let batches = to_batches(&changes, Kind::Kernel);
        let sizes = batches.iter().map(|batch| {
            let addresses = batch.iter().map(|setting| setting.addresses.len());
            addresses.sum::<usize>()
        });
        let sizes: Vec<_> = sizes.collect();
        assert!(sizes.iter().all(|size| *size <= BATCH_SIZE), "{sizes:?}");
        assert_eq!(sizes.iter().sum::<usize>(), 201);
        assert!(batches[0][0].endpoint.is_some() && batches[1][0].endpoint.is_none());
        let [.., given, gone] = &batches.last().unwrap()[..] else {
            panic!("{batches:?}");
        };
        assert_eq!((given.key, &given.addresses[..]), (SPARE, &[address(7)][..]));
        assert!(gone.key == SPARE && gone.remove);
        let direct = to_batches(&changes, Kind::Userspace).concat().pop().unwrap();
        assert_eq!(
            (direct.key, direct.withdraw, direct.addresses),
            (peer, true, vec![address(7)])
        );
    }
}
