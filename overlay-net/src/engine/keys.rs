//! WireGuard key rotation without breaking connections, for this node and its peers.
//!
//! A node announces its next key through the managers and switches to it a few seconds later. Its peers
//! accept both keys meanwhile, and use the new one after the first handshake with it. Packets sent between
//! the switch and that handshake are lost, but this is shorter than TCP's retransmission timeout.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::{Engine, KernelError};
use crate::desired::{Desired, OtherNodes, Tables};
use crate::error_chain::error_chain;
use crate::plan::Change;
use crate::wireguard::{Handshakes, PeerChange, PublicKey};

/// Delay between receiving our own next key back from the managers and switching to it. The other nodes
/// receive the key at the same time.
const ROTATION_DELAY: Duration = Duration::from_secs(5);
/// The shorter delay used after the clock was set back, when peers may be rejecting the old key.
const URGENT_ROTATION_DELAY: Duration = Duration::from_secs(1);
/// How often the device is polled while a peer is about to rotate its key.
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum duration of that fast polling. If the peer rotates later, this node learns it from the managers.
const ROTATION_POLL_DURATION: Duration = Duration::from_secs(30);

/// The state of key rotations in progress.
#[derive(Debug, Default)]
pub(super) struct KeyRotation {
    /// When this node switches to its next key.
    use_next_at: Option<Instant>,
    /// The next keys of other nodes.
    announced: BTreeSet<PublicKey>,
    /// The announced keys that have completed a handshake.
    confirmed: BTreeSet<PublicKey>,
    poll_until: Option<Instant>,
}

impl KeyRotation {
    /// Records the next keys that other nodes have announced. Returns `tables` with each announced key that
    /// has completed a handshake made the node's current key.
    pub(super) fn update(&mut self, tables: Arc<Tables>, now: Instant) -> Arc<Tables> {
        let announced: BTreeSet<PublicKey> = tables.others.next_keys.values().copied().collect();
        if !announced.is_subset(&self.announced) {
            self.poll_until = Some(now + ROTATION_POLL_DURATION);
        }
        self.confirmed.retain(|key| announced.contains(key));
        self.announced = announced;
        self.promote_confirmed(tables)
    }

    fn promote_confirmed(&self, mut tables: Arc<Tables>) -> Arc<Tables> {
        let next = tables.others.next_keys.iter();
        let confirmed = next.filter(|(_, key)| self.confirmed.contains(*key));
        let nodes: Vec<IpAddr> = confirmed.map(|(node, _)| *node).collect();
        if !nodes.is_empty() {
            let others = &mut Arc::make_mut(&mut tables).others;
            for node in nodes {
                // Swap the keys so that the old one is still accepted: packets sent with it may be in flight.
                if let (Some(key), Some(next)) = (others.keys.get_mut(&node), others.next_keys.get_mut(&node))
                {
                    std::mem::swap(key, next);
                }
            }
        }
        tables
    }

    /// Records announced keys that have completed a handshake. Returns whether there are new ones.
    fn record_handshakes(&mut self, others: &OtherNodes, handshakes: &Handshakes) -> bool {
        let before = self.confirmed.len();
        let next = others.next_keys.values();
        let confirmed = next.filter(|key| self.announced.contains(*key) && handshakes.contains_key(*key));
        self.confirmed.extend(confirmed.copied());
        self.confirmed.len() > before
    }

    fn should_poll(&self, now: Instant) -> bool {
        self.confirmed.len() < self.announced.len() && self.poll_until.is_some_and(|until| now < until)
    }
}

impl Engine {
    /// Starts a rotation of this node's key.
    pub(crate) fn change_key(&mut self) -> Result<PublicKey, KernelError> {
        let device = self.kernel.device.as_mut();
        let device = device.ok_or_else(|| KernelError("this node has no key".to_owned()))?;
        let next = device.keys().prepare();
        self.mesh.poll_at = Some(Instant::now());
        next.map_err(|error| KernelError(error_chain(&error)))
    }

    /// Switches peers to their next keys once they use them.
    pub(super) fn follow_peer_rotations(&mut self, handshakes: &Handshakes, now: Instant) {
        if self
            .keys
            .record_handshakes(&self.desired.tables.others, handshakes)
        {
            let new = Desired {
                tables: self.keys.promote_confirmed(Arc::clone(&self.desired.tables)),
                endpoints: self.desired.endpoints.clone(),
            };
            if let Err(error) = self.set_desired(new) {
                tracing::warn!(%error, "cannot switch to a peer's new key; retrying");
            }
        }
        if self.keys.should_poll(now) {
            self.schedule_mesh_poll(now + ROTATION_POLL_INTERVAL);
        }
    }

    /// Rotates this node's key when it is old or a rotation was requested, after the next key has been
    /// announced to the other nodes.
    pub(super) fn rotate_own_key(&mut self, now: Instant) {
        self.record_key_use();
        let others = &self.desired.tables.others;
        let alone = others.mesh().is_none();
        let announced = others.mesh.and_then(|mesh| mesh.next_key);
        let Some(device) = &mut self.kernel.device else {
            return;
        };
        let clock = SystemTime::now();
        if device.keys().is_old(clock)
            && let Err(error) = device.keys().prepare()
        {
            tracing::warn!(%error, "cannot prepare a new WireGuard key; retrying");
        }
        let next = device.next_key();
        if next.is_none() || !(alone || announced == next) {
            self.keys.use_next_at = None;
            return;
        }
        let wait = match (alone, device.keys().clock_was_set_back()) {
            (true, _) => Duration::ZERO,
            (false, true) => URGENT_ROTATION_DELAY,
            (false, false) => ROTATION_DELAY,
        };
        let at = *self.keys.use_next_at.get_or_insert(now + wait);
        if at > now {
            return self.schedule_mesh_poll(at);
        }
        self.keys.use_next_at = None;
        match device.use_next_key() {
            Ok(()) => tracing::info!("rotated the WireGuard key"),
            Err(error) => {
                return tracing::warn!(%error, "cannot switch to the next WireGuard key; retrying");
            }
        }
        // Set the new key on the device, which `Listen` does. A device that does not exist yet gets the key
        // when it is created.
        if let (Some(mesh), true) = (
            self.desired.tables.others.mesh().copied(),
            self.observed.mesh.is_some(),
        ) && let Err(error) = self.execute_change(&Change::Peers(vec![PeerChange::Listen(mesh.port)]))
        {
            self.record_mesh_failure(error.to_string());
        }
    }

    /// Records that the key is in use, so that the next start can detect a clock that was set back.
    pub(super) fn record_key_use(&mut self) {
        if let (Some(device), Some(_)) = (&mut self.kernel.device, self.desired.tables.others.mesh()) {
            device.keys().record_use(SystemTime::now());
        }
    }

    fn schedule_mesh_poll(&mut self, at: Instant) {
        self.mesh.poll_at = Some(self.mesh.poll_at.map_or(at, |planned| planned.min(at)));
    }
}

#[cfg(test)]
mod tests {
    use super::{KeyRotation, ROTATION_POLL_DURATION, ROTATION_POLL_INTERVAL};
    use crate::desired::Tables;
    use crate::wireguard::{Handshakes, PublicKey};
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::time::{Instant, SystemTime};

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 3));

    fn tables(key: u8, next: Option<u8>) -> Arc<Tables> {
        let mut tables = Tables::default();
        tables.others.keys.insert(NODE, PublicKey([key; 32]));
        let next = next.map(|next| (NODE, PublicKey([next; 32])));
        tables.others.next_keys.extend(next);
        Arc::new(tables)
    }

    fn handshakes(keys: &[u8]) -> Handshakes {
        keys.iter()
            .map(|key| (PublicKey([*key; 32]), SystemTime::UNIX_EPOCH))
            .collect()
    }

    #[test]
    fn switches_to_next_key_after_handshake() {
        let mut keys = KeyRotation::default();
        let now = Instant::now();
        let key = |tables: &Tables| tables.others.keys[&NODE].0[0];
        for (old, next) in [(1, 2), (2, 3)] {
            let current = keys.update(tables(old, Some(next)), now);
            assert!(key(&current) == old && keys.should_poll(now));
            assert!(!keys.should_poll(now + ROTATION_POLL_DURATION));
            assert!(
                !keys.record_handshakes(&current.others, &handshakes(&[old])),
                "the next key is not in use yet"
            );
            assert!(keys.record_handshakes(&current.others, &handshakes(&[old, next])));
            let current = keys.promote_confirmed(current);
            assert_eq!(
                (key(&current), keys.should_poll(now + ROTATION_POLL_INTERVAL)),
                (next, false)
            );
            // A handshake with the old key does not switch back.
            assert!(!keys.record_handshakes(&current.others, &handshakes(&[old, next])));
            assert_eq!(key(&keys.update(tables(old, Some(next)), now)), next);
            assert_eq!(key(&keys.update(tables(next, None), now)), next);
        }
    }
}
