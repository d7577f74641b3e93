//! Keeps the jobs on this node from interfering with each other.
//!
//! A leader that has lost power does not close its calls, so its jobs are ended by those of its successor.

use shoal_core::plan::dispatcher::Position;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The state that the node's jobs share. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct DataJobs {
    /// The newest leader, and the token that ends its jobs.
    leader: Arc<Mutex<(Position, CancellationToken)>>,
    locked: watch::Sender<BTreeSet<String>>,
}

/// Exclusive use of some volumes.
#[derive(Debug)]
pub(super) struct VolumeLock {
    names: BTreeSet<String>,
    locked: watch::Sender<BTreeSet<String>>,
}

impl DataJobs {
    /// Returns the token that is cancelled once the leader is superseded, or `None` if it already is. A job
    /// without a leader is never cancelled.
    pub(super) fn admit(&self, leader: Option<Position>) -> Option<CancellationToken> {
        let Some(leader) = leader else {
            return Some(CancellationToken::new());
        };
        // Ignoring poisoning is safe: the update is a single assignment.
        let mut newest = self.leader.lock().unwrap_or_else(PoisonError::into_inner);
        if leader > newest.0 {
            std::mem::replace(&mut *newest, (leader, CancellationToken::new()))
                .1
                .cancel();
        }
        (leader == newest.0).then(|| newest.1.clone())
    }

    /// Returns whether a job is using the volume.
    pub(crate) fn uses(&self, name: &str) -> bool {
        self.locked.borrow().contains(name)
    }

    /// Waits until no other job uses the volumes.
    pub(super) async fn lock(&self, names: BTreeSet<String>) -> VolumeLock {
        let mut changes = self.locked.subscribe();
        let acquire = |locked: &mut BTreeSet<String>| {
            let is_free = locked.is_disjoint(&names);
            if is_free {
                locked.extend(names.iter().cloned());
            }
            is_free
        };
        while !self.locked.send_if_modified(acquire) && changes.changed().await.is_ok() {}
        VolumeLock {
            names,
            locked: self.locked.clone(),
        }
    }
}

impl Drop for VolumeLock {
    fn drop(&mut self) {
        self.locked
            .send_modify(|locked| locked.retain(|name| !self.names.contains(name)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn newer_leader_ends_and_rejects_older_jobs() {
        let jobs = DataJobs::default();
        let admit = |epoch, index| jobs.admit(Some(Position { epoch, index }));
        let old = admit(1, 7).unwrap();
        let unled = jobs.admit(None).unwrap();
        assert!(!admit(1, 7).unwrap().is_cancelled());
        let new = admit(2, 1).unwrap();
        assert!(old.is_cancelled() && !new.is_cancelled() && !unled.is_cancelled());
        assert!(admit(1, 8).is_none());
    }

    #[test]
    fn jobs_wait_only_for_their_own_volumes() {
        let jobs = DataJobs::default();
        let lock = |names: &[&str]| jobs.lock(names.iter().map(|name| (*name).to_owned()).collect());
        let first = lock(&["db", "log"]).now_or_never().unwrap();
        assert!(lock(&["web"]).now_or_never().is_some());
        let mut second = Box::pin(lock(&["log"]));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
