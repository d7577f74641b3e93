//! Reconciles the Raft membership with the store: every node that has the manager role and has announced its
//! manager should be a member.
//!
//! Only the leader acts. It repeatedly compares the two and takes the next step, so a crash or leader change
//! between steps loses nothing. `steps` decides what to do; the state machine decides whether it is safe now.

mod announce;
mod discovery;
mod steps;
#[cfg(test)]
mod tests;

pub(crate) use announce::Announcer;
pub use discovery::Discovery;
pub(crate) use steps::check_quorum_after_removal;

use crate::{
    driver::{DriverHandle, WriteError},
    leader::LeaderTask,
    node_events::NodeEvents,
};
use shoal_core::request::Request;
use shoal_machine::MemberChange;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use steps::{MembershipStep, plan_steps};
use tokio::time::sleep;

/// How often to retry a step that waits for a member to catch up or reconnect. No event signals either.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The membership reconciler. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct MembershipReconciler {
    handle: DriverHandle,
    /// Members to remove even if that may lose quorum. After a leader change the user must force it again.
    forced: Arc<Mutex<BTreeSet<u64>>>,
}

impl LeaderTask for MembershipReconciler {
    const NAME: &'static str = "membership";

    async fn lead(&self, _term: u64) {
        let mut events = NodeEvents::new(self.handle.clone());
        loop {
            events.next().await;
            while self.reconcile().await {
                sleep(RETRY_INTERVAL).await;
            }
            self.handle.metrics().record_task(Self::NAME, true);
        }
    }
}

impl MembershipReconciler {
    pub(crate) fn new(handle: DriverHandle) -> Self {
        Self {
            handle,
            forced: Arc::default(),
        }
    }

    /// Allows removing this member even if that may lose quorum.
    pub(crate) fn force(&self, raft_id: u64) {
        self.forced().insert(raft_id);
    }

    /// Executes every step that is possible now. Returns true if some remain.
    async fn reconcile(&self) -> bool {
        loop {
            let Ok(Some(members)) = self.handle.members().await else {
                return false;
            };
            let steps = plan_steps(&self.handle.view(), &members);
            let mut progressed = false;
            for step in &steps {
                match self.execute(step).await {
                    Ok(()) => {
                        tracing::info!(?step, "cluster membership changed");
                        progressed = true;
                        break;
                    }
                    Err(error) => tracing::debug!(?step, %error, "membership change is not possible yet"),
                }
            }
            if !progressed {
                return !steps.is_empty();
            }
        }
    }

    async fn execute(&self, step: &MembershipStep) -> Result<(), WriteError> {
        let change = match step {
            MembershipStep::Add(member) => MemberChange::AddLearner(*member),
            MembershipStep::Promote(member) => MemberChange::Promote(*member),
            MembershipStep::Remove(member) => MemberChange::Remove(*member),
            MembershipStep::HandOver => return self.handle.transfer_leadership(None).await,
            MembershipStep::Retire { node, raft_id } => {
                let node = node.clone();
                let raft_id = *raft_id;
                let retire = Request::Retire { node, raft_id };
                return self.handle.propose_unattended(retire, None).await.map(drop);
            }
        };
        let force = self.forced().contains(&change.member());
        self.handle.change_members(change, force).await?;
        if matches!(change, MemberChange::Remove(_)) {
            self.forced().remove(&change.member());
        }
        Ok(())
    }

    /// Locks the set. Ignoring poisoning is safe: each update is a single insertion or removal.
    fn forced(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.forced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
