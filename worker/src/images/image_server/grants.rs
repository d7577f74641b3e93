//! The grants that managers have sent: which node may read which image, and until when.

use shoal_core::model::NodeId;
use shoal_images::image::Digest;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The lifetime of a grant. A transfer that takes longer continues from another source or through a manager.
pub(super) const GRANT_LIFETIME: Duration = Duration::from_secs(600);

type Expiries = BTreeMap<(NodeId, Digest), Instant>;

/// The valid grants. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Grants(Arc<Mutex<Expiries>>);

impl Grants {
    pub(super) fn insert(&self, node: NodeId, image: Digest, now: Instant) {
        self.valid(now).insert((node, image), now + GRANT_LIFETIME);
    }

    pub(super) fn allows(&self, node: &NodeId, image: &Digest, now: Instant) -> bool {
        self.valid(now).contains_key(&(node.clone(), image.clone()))
    }

    /// Returns whether the node may read any image.
    pub(super) fn includes(&self, node: &NodeId, now: Instant) -> bool {
        self.valid(now).keys().any(|(holder, _)| holder == node)
    }

    pub(super) fn last_expiry(&self, now: Instant) -> Option<Instant> {
        self.valid(now).values().max().copied()
    }

    /// Locks the grants and drops the expired ones. Ignoring poisoning is safe: the entries are independent.
    fn valid(&self, now: Instant) -> MutexGuard<'_, Expiries> {
        let mut expiries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        expiries.retain(|_, expiry| *expiry > now);
        expiries
    }
}
