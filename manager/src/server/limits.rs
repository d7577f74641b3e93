//! Limits on the number and lifetime of connections.
//!
//! Anyone who can reach the port can connect. Anonymous connections are therefore few and short-lived, each
//! authenticated peer has its own quota, and no connection outlives its certificate.

use crate::access::Peer;
use shoal_api::identity::{Identity, Principal};
use std::{
    collections::BTreeMap,
    net::IpAddr,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::{Instant, Sleep, sleep_until};

/// Maximum number of anonymous connections. They come from joining machines, each of which makes two calls.
const MAX_ANONYMOUS: usize = 128;

/// Maximum number of connections per node or administrator: a session, 256 log and exec streams, and as many
/// that are closing.
const MAX_PER_PEER: usize = 512;

/// Maximum number of concurrent handshakes per address once half of all handshake slots are in use. A whole
/// cluster may reconnect from behind one address, but its handshakes complete quickly.
const MAX_HANDSHAKES_PER_ADDRESS: usize = 32;

/// The lifetime of an anonymous connection. A joining machine requests the root and its certificate, and
/// waits for a write in between.
pub(super) const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(60);

/// Maximum timer duration, so that a wall clock change or a suspend is noticed.
const MAX_TIMER: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaKey {
    Anonymous,
    Member(String),
    Handshake(IpAddr),
}

/// Connection counts per peer. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ConnectionLimits(Arc<Mutex<BTreeMap<QuotaKey, usize>>>);

/// One connection's share of a quota, released on drop.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    limits: ConnectionLimits,
    key: QuotaKey,
}

impl ConnectionLimits {
    /// Acquires a slot, or returns `None` if the peer has reached its limit.
    pub(super) fn connection(&self, peer: &Peer) -> Option<ConnectionSlot> {
        match peer {
            Peer::Certified {
                identity: Identity { party, .. },
                ..
            } => {
                let name = match party {
                    Principal::Node { id, .. } => format!("node {id}"),
                    Principal::Admin { name, .. } => format!("administrator {name}"),
                };
                self.acquire(QuotaKey::Member(name), MAX_PER_PEER)
            }
            Peer::Anonymous | Peer::Socket { .. } => self.acquire(QuotaKey::Anonymous, MAX_ANONYMOUS),
        }
    }

    /// Acquires a handshake slot. `under_pressure` means that half of all handshake slots are in use.
    pub(super) fn handshake(&self, from: IpAddr, under_pressure: bool) -> Option<ConnectionSlot> {
        let limit = if under_pressure {
            MAX_HANDSHAKES_PER_ADDRESS
        } else {
            usize::MAX
        };
        self.acquire(QuotaKey::Handshake(from), limit)
    }

    fn acquire(&self, key: QuotaKey, limit: usize) -> Option<ConnectionSlot> {
        let mut counts = self.lock();
        let count = counts.entry(key.clone()).or_default();
        if *count >= limit {
            return None;
        }
        *count += 1;
        drop(counts);
        Some(ConnectionSlot {
            limits: self.clone(),
            key,
        })
    }

    /// Locks the counts. Ignoring poisoning is safe: each update changes a single number.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<QuotaKey, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut counts = self.limits.lock();
        let remaining = counts.get_mut(&self.key).map(|count| {
            *count -= 1;
            *count
        });
        if remaining == Some(0) {
            counts.remove(&self.key);
        }
    }
}

/// A connection's deadline on the wall clock.
#[derive(Debug)]
pub(super) struct ConnectionExpiry {
    deadline: SystemTime,
    timer: Pin<Box<Sleep>>,
}

impl ConnectionExpiry {
    pub(super) fn until(deadline: SystemTime) -> Self {
        Self {
            deadline,
            // Start with an expired timer, so that the first `poll_expired` sets the real duration.
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }

    /// Creates a deadline from nanoseconds since the Unix epoch, as used for certificates.
    pub(super) fn until_wall(nanos: i64) -> Self {
        Self::until(UNIX_EPOCH + Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
    }

    /// Returns whether the deadline has passed. If not, the task is woken when it does.
    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> bool {
        loop {
            let Ok(remaining) = self.deadline.duration_since(SystemTime::now()) else {
                return true;
            };
            if remaining.is_zero() {
                return true;
            }
            if self.timer.as_mut().poll(cx) == Poll::Pending {
                return false;
            }
            self.timer
                .as_mut()
                .reset(Instant::now() + remaining.min(MAX_TIMER));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::{ClusterId, IdGen, NodeId, Role, WallTime};
    use std::net::Ipv4Addr;

    #[test]
    fn enforces_and_releases_per_peer_quotas() {
        let limits = ConnectionLimits::default();
        let mut ids = IdGen::from_number(1);
        let cluster = ClusterId::mint(&mut ids);
        let mut node = || {
            let identity = Identity::node(cluster.clone(), NodeId::mint(&mut ids), Role::Worker);
            let issued = WallTime(0);
            Peer::Certified { identity, issued }
        };
        let one = node();
        let two = node();
        let mut held: Vec<_> = (0..MAX_PER_PEER)
            .map(|_| limits.connection(&one).unwrap())
            .collect();
        assert!(limits.connection(&one).is_none());
        assert!(limits.connection(&two).is_some(), "quotas are independent");
        held.pop();
        assert!(limits.connection(&one).is_some());
        let anonymous: Vec<_> = (0..MAX_ANONYMOUS)
            .map(|_| limits.connection(&Peer::Anonymous).unwrap())
            .collect();
        assert!(limits.connection(&Peer::Anonymous).is_none());
        let from = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let waiting: Vec<_> = (0..MAX_HANDSHAKES_PER_ADDRESS)
            .map(|_| limits.handshake(from, false).unwrap())
            .collect();
        assert!(limits.handshake(from, false).is_some());
        assert!(limits.handshake(from, true).is_none());
        drop((held, anonymous, waiting));
        assert!(limits.lock().is_empty(), "{:?}", limits.lock());
    }
}
