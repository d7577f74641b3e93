//! Makes the Raft members those that the store asks for: each node with a manager's role whose manager has announced itself.
//!
//! Only the leader acts. It compares and takes the next step, again and again, so that a crash or a change of leader between
//! two steps loses nothing. What to do is decided in `steps`; whether it is safe now, by the machine.

mod announce;
mod discovery;
mod steps;
#[cfg(test)]
mod tests;

pub(crate) use announce::Announcer;
pub use discovery::Discovery;
pub(crate) use steps::refuse_lost_majority;

use crate::{
    driver::{Handle, WriteError},
    node_events::NodeEvents,
};
use shoal_core::request::Request;
use shoal_machine::MemberChange;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use steps::{Step, steps};
use tokio::time::sleep;

/// A member that must catch up or come back first is looked at this often. Nothing says when it has.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// The loop, and what users have forced it to do. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    handle: Handle,
    /// Members to be removed although too few voters may be left to answer. Another leader asks the user again.
    forced: Arc<Mutex<BTreeSet<u64>>>,
}

impl Membership {
    pub(crate) fn new(handle: Handle) -> Self {
        Self {
            handle,
            forced: Arc::default(),
        }
    }

    /// The user takes the risk of removing this member.
    pub(crate) fn force(&self, raft_id: u64) {
        self.forced().insert(raft_id);
    }

    /// Acts until the driver has ended.
    pub(crate) async fn run(self) {
        let mut leader = self.handle.leader();
        // Waiting fails once the driver has ended, unless its last word is the one waited for.
        while leader.wait_for(|leader| leader.established).await.is_ok() {
            tokio::select! {
                () = self.lead() => {}
                deposed = leader.wait_for(|leader| !leader.established) => {
                    if deposed.is_err() {
                        return;
                    }
                }
            }
        }
    }

    async fn lead(&self) {
        let mut events = NodeEvents::new(self.handle.clone());
        loop {
            events.next().await;
            while self.take_step().await {
                sleep(LOOK_AGAIN).await;
            }
        }
    }

    /// Takes every step that can be taken now; true if some are left.
    async fn take_step(&self) -> bool {
        loop {
            let Ok(Some(members)) = self.handle.members().await else {
                return false;
            };
            let steps = steps(&self.handle.view(), &members);
            let mut taken = false;
            for step in &steps {
                match self.take(step).await {
                    Ok(()) => {
                        tracing::info!(?step, "the members of the cluster changed");
                        taken = true;
                        break;
                    }
                    Err(error) => tracing::debug!(?step, %error, "the members cannot be changed so yet"),
                }
            }
            if !taken {
                return !steps.is_empty();
            }
        }
    }

    async fn take(&self, step: &Step) -> Result<(), WriteError> {
        let change = match step {
            Step::Add(member) => MemberChange::AddLearner(*member),
            Step::Promote(member) => MemberChange::Promote(*member),
            Step::Remove(member) => MemberChange::Remove(*member),
            Step::HandOver => return self.handle.transfer_leadership(None).await,
            Step::Retire { node, raft_id } => {
                let (node, raft_id) = (node.clone(), *raft_id);
                let retire = Request::Retire { node, raft_id };
                return self.handle.propose(retire, None).await.map(drop);
            }
        };
        let force = self.forced().contains(&change.member());
        self.handle.change_members(change, force).await?;
        if matches!(change, MemberChange::Remove(_)) {
            self.forced().remove(&change.member());
        }
        Ok(())
    }

    /// Every change under the lock is one insertion or removal.
    fn forced(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.forced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
