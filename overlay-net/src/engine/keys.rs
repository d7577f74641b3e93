//! Keys of nodes that change while connections go on: this node's own, and how it follows those of others.
//!
//! A node announces its next key by the managers and uses it some seconds later. The others know it by both keys then, and
//! send to it by the next one as soon as they hear it by that. What it sends in between is lost, which takes less time than
//! TCP waits before it sends again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use super::{Engine, KernelError};
use crate::desired::{Desired, OtherNodes, Tables};
use crate::plan::Change;
use crate::wireguard::{Handshakes, PeerChange, PublicKey};

/// From the moment at which the managers tell this node its own next key until it uses it: the others are told at the same
/// time.
const ANNOUNCED: Duration = Duration::from_secs(5);
/// The same after the clock was set back, when peers may be refusing the old key.
const ANNOUNCED_URGENTLY: Duration = Duration::from_secs(1);
/// How often the device is looked at while another node is about to use its next key.
const CLOSELY: Duration = Duration::from_millis(50);
/// For how long. Whoever takes longer is followed by the managers' tables.
const FOLLOWING: Duration = Duration::from_secs(30);

/// What the loop keeps of keys that change.
#[derive(Debug, Default)]
pub(super) struct KeyChanges {
    /// When this node uses its next key.
    use_next_at: Option<Instant>,
    /// The next keys of other nodes.
    announced: BTreeSet<PublicKey>,
    /// Those that their nodes were heard by.
    heard: BTreeSet<PublicKey>,
    follow_until: Option<Instant>,
}

impl KeyChanges {
    /// The managers' tables, but for nodes that were heard by their next keys: they have these.
    pub(super) fn take(&mut self, tables: Arc<Tables>, now: Instant) -> Arc<Tables> {
        let announced: BTreeSet<PublicKey> = tables.others.next_keys.values().copied().collect();
        if !announced.is_subset(&self.announced) {
            self.follow_until = Some(now + FOLLOWING);
        }
        self.heard.retain(|key| announced.contains(key));
        self.announced = announced;
        self.followed(tables)
    }

    fn followed(&self, mut tables: Arc<Tables>) -> Arc<Tables> {
        let next = tables.others.next_keys.iter();
        let heard = next.filter(|(_, key)| self.heard.contains(*key));
        let nodes: Vec<IpAddr> = heard.map(|(node, _)| *node).collect();
        if !nodes.is_empty() {
            let others = &mut Arc::make_mut(&mut tables).others;
            for node in nodes {
                // Packets that were sent by the old key before are still on their way.
                if let (Some(key), Some(next)) = (others.keys.get_mut(&node), others.next_keys.get_mut(&node))
                {
                    std::mem::swap(key, next);
                }
            }
        }
        tables
    }

    /// Takes note of nodes that were heard by their next keys; whether there are new ones.
    fn hear(&mut self, others: &OtherNodes, handshakes: &Handshakes) -> bool {
        let before = self.heard.len();
        let next = others.next_keys.values();
        let heard = next.filter(|key| self.announced.contains(*key) && handshakes.contains_key(*key));
        self.heard.extend(heard.copied());
        self.heard.len() > before
    }

    fn is_following(&self, now: Instant) -> bool {
        self.heard.len() < self.announced.len() && self.follow_until.is_some_and(|until| now < until)
    }
}

impl Engine {
    /// Has this node use another key soon.
    pub(crate) fn change_key(&mut self) -> Result<PublicKey, KernelError> {
        let device = self.kernel.device.as_mut();
        let device = device.ok_or_else(|| KernelError("this node has no key".to_owned()))?;
        let next = device.keys().prepare();
        self.mesh.look_at = Some(Instant::now());
        next.map_err(|error| KernelError(crate::serve::chain(&error)))
    }

    /// Sends to nodes by the keys that they use.
    pub(super) fn follow_keys(&mut self, handshakes: &Handshakes, now: Instant) {
        if self.keys.hear(&self.desired.tables.others, handshakes) {
            let new = Desired {
                tables: self.keys.followed(Arc::clone(&self.desired.tables)),
                endpoints: self.desired.endpoints.clone(),
            };
            if let Err(error) = self.become_(new) {
                tracing::warn!(%error, "another node has a new key, and is not reached by it yet; trying again");
            }
        }
        if self.keys.is_following(now) {
            self.look_at_mesh_by(now + CLOSELY);
        }
    }

    /// Replaces this node's key once it is old, or when somebody asked for it, after all others have heard of the next one.
    pub(super) fn replace_own_key(&mut self, now: Instant) {
        let others = &self.desired.tables.others;
        let (alone, announced) = (
            others.mesh().is_none(),
            others.mesh.and_then(|mesh| mesh.next_key),
        );
        let Some(device) = &mut self.kernel.device else {
            return;
        };
        let clock = SystemTime::now();
        if !alone {
            device.keys().note_use(clock);
        }
        if device.keys().is_old(clock)
            && let Err(error) = device.keys().prepare()
        {
            tracing::warn!(%error, "this node keeps its old key for encrypted networks; trying again");
        }
        let next = device.next_key();
        if next.is_none() || !(alone || announced == next) {
            self.keys.use_next_at = None;
            return;
        }
        let wait = match (alone, device.keys().clock_was_set_back()) {
            (true, _) => Duration::ZERO,
            (false, true) => ANNOUNCED_URGENTLY,
            (false, false) => ANNOUNCED,
        };
        let at = *self.keys.use_next_at.get_or_insert(now + wait);
        if at > now {
            return self.look_at_mesh_by(at);
        }
        self.keys.use_next_at = None;
        match device.use_next_key() {
            Ok(()) => tracing::info!("this node has a new key for encrypted networks"),
            Err(error) => {
                return tracing::warn!(%error, "this node cannot use its next key yet; trying again");
            }
        }
        // A device that is not there gets the key when it is.
        if let (Some(mesh), true) = (
            self.desired.tables.others.mesh().copied(),
            self.observed.mesh.is_some(),
        ) && let Err(error) = self.make(&Change::Peers(vec![PeerChange::Listen(mesh.port)]))
        {
            self.note_mesh_failure(error.to_string());
        }
    }

    fn look_at_mesh_by(&mut self, at: Instant) {
        self.mesh.look_at = Some(self.mesh.look_at.map_or(at, |planned| planned.min(at)));
    }
}

#[cfg(test)]
mod tests {
    use super::{CLOSELY, FOLLOWING, KeyChanges};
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

    fn heard(keys: &[u8]) -> Handshakes {
        keys.iter()
            .map(|key| (PublicKey([*key; 32]), SystemTime::UNIX_EPOCH))
            .collect()
    }

    #[test]
    fn a_node_is_reached_by_the_key_that_it_was_heard_by_last() {
        let (mut keys, now) = (KeyChanges::default(), Instant::now());
        let key = |tables: &Tables| tables.others.keys[&NODE].0[0];
        for (old, next) in [(1, 2), (2, 3)] {
            let known = keys.take(tables(old, Some(next)), now);
            assert!(key(&known) == old && keys.is_following(now));
            assert!(!keys.is_following(now + FOLLOWING));
            assert!(
                !keys.hear(&known.others, &heard(&[old])),
                "it has not used it yet"
            );
            assert!(keys.hear(&known.others, &heard(&[old, next])));
            let known = keys.followed(known);
            assert_eq!((key(&known), keys.is_following(now + CLOSELY)), (next, false));
            // The old one was heard, too, and is not gone back to.
            assert!(!keys.hear(&known.others, &heard(&[old, next])));
            assert_eq!(key(&keys.take(tables(old, Some(next)), now)), next);
            assert_eq!(key(&keys.take(tables(next, None), now)), next);
        }
    }
}
