//! The worker's session with a manager, reopened whenever it breaks.
//!
//! The worker sends its description, heartbeats and reports, and receives assignments and stream requests.
//! Only one report message is in flight at a time; later changes are merged into the next. After
//! `CUT_OFF_AFTER` without a session, the worker acts autonomously (`Connectivity::CutOff`).

mod batch;
pub mod board;
pub(crate) mod cloned;
mod conversation;
pub(crate) mod convert;
pub mod dial;
pub mod membership;
pub(crate) mod needs;
pub(crate) mod streams;
pub(crate) mod thread;

use crate::network::TablesUpdate;
use crate::session::board::Board;
use crate::session::dial::{Backoff, Dial};
use crate::session::membership::Membership;
use crate::session::streams::ServeStreams;
use crate::tasks::assignment::AssignmentUpdate;
use crate::tasks::assignment::Position;
use crate::tasks::supervisor::SupervisorMessage;
use crate::tasks::task::Connectivity;
use conversation::{Session, SessionOutcome};
use shoal_core::error_chain;
use shoal_core::model::NodeDescription;
use shoal_core::plan::dispatcher::{NetworkTables, TablesDiff};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Time without a session after which the worker assumes that no manager is coming. An election takes a
/// second, and a manager restart a few.
const CUT_OFF_AFTER: Duration = Duration::from_secs(15);
/// Retry delay for a removed node, which keeps trying in case the removal was a mistake.
const REMOVED_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The state and channels that a session uses.
#[derive(Clone)]
pub(crate) struct SessionContext {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) board: Arc<Board>,
    pub(crate) supervisor: mpsc::Sender<SupervisorMessage>,
    pub(crate) streams: Arc<dyn ServeStreams>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    /// Returns the cluster state version of the network tables that are programmed into the kernel.
    pub(crate) applied_position: Arc<dyn Fn() -> Position + Send + Sync>,
    /// Passes changes of the network tables on ahead of the supervisor, which may be waiting for the disk.
    pub(crate) previews: mpsc::Sender<TablesUpdate>,
    pub(crate) contact: watch::Sender<Contact>,
    pub(crate) membership: watch::Sender<Membership>,
    pub(crate) leaving: watch::Receiver<LeaveState>,
    /// Whether the managers know that this daemon has started.
    pub(crate) start_reported: Arc<AtomicBool>,
    /// The assignments from which the next session may continue with a diff. The default value requests the
    /// full set, which a daemon that has just started needs to find orphaned containers.
    pub(crate) resume: watch::Sender<ResumePoint>,
}

/// Identifies the applied assignments, so that the next manager can send a diff against them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResumePoint {
    /// The data model version of the manager that sent the assignments.
    version: u32,
    history: u64,
}

/// The progress of a node that is leaving its cluster permanently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LeaveState {
    #[default]
    No,
    /// The node is stopping its tasks. It starts no new ones and sends no reports, so that a task is not
    /// replaced elsewhere before it has stopped here.
    StoppingTasks,
    Goodbye,
}

/// Whether the node has a session with a manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// Connected to the manager at this `host:port`.
    Manager(String),
    /// Not connected, for this reason.
    Lost(String),
}

impl std::fmt::Debug for SessionContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionContext").finish_non_exhaustive()
    }
}

/// Keeps a session open until the future is dropped or the node has left the cluster. Returns the reason if a manager
/// refuses this machine as a clone.
pub(crate) async fn keep_open(context: SessionContext, link: watch::Sender<Connectivity>) -> Option<String> {
    let mut backoff = Backoff::default();
    let mut cut_off_at = Instant::now() + CUT_OFF_AFTER;
    loop {
        let addresses_changed = context.dial.addresses_changed();
        let attempt = with_cut_off(&link, cut_off_at, run_session(&context, &link, &mut backoff));
        let (reason, delay) = match attempt.await {
            SessionOutcome::Broken(reason) => {
                tracing::debug!(reason, "no session with a manager");
                (reason, next_delay(&mut backoff))
            }
            SessionOutcome::Ended(reason) => {
                tracing::info!(reason, "the manager ended the session");
                (reason, next_delay(&mut backoff))
            }
            SessionOutcome::Cloned(reason) => return Some(reason),
            SessionOutcome::Removed(reason) => {
                tracing::error!(
                    reason,
                    "this node was removed from the cluster; stopping its tasks"
                );
                handle_removal(&context, reason.clone()).await;
                (reason, REMOVED_RETRY_DELAY)
            }
        };
        context.contact.send_replace(Contact::Lost(reason));
        if *context.leaving.borrow() == LeaveState::Goodbye {
            return None;
        }
        if *link.borrow() == Connectivity::Session {
            cut_off_at = Instant::now() + CUT_OFF_AFTER;
            link.send_replace(Connectivity::Lost);
        }
        // Wait before reconnecting, but retry at once if the managers' addresses change.
        let _elapsed = with_cut_off(&link, cut_off_at, tokio::time::timeout(delay, addresses_changed)).await;
    }
}

/// Handles this node's removal by unassigning all its tasks, which the cluster has replaced.
async fn handle_removal(context: &SessionContext, reason: String) {
    context.resume.send_replace(ResumePoint::default());
    context.membership.send_replace(Membership::Removed { reason });
    // The next send notices a stopped supervisor.
    drop(context.supervisor.send(SupervisorMessage::NodeRemoved).await);
    let (reply, held) = oneshot::channel();
    if context
        .supervisor
        .send(SupervisorMessage::Position(reply))
        .await
        .is_err()
    {
        return;
    }
    let empty = AssignmentUpdate::Full {
        at: held.await.unwrap_or_default(),
        tasks: Vec::new(),
        tables: TablesDiff::full(NetworkTables::default()),
    };
    let (reply, result) = oneshot::channel();
    if context
        .supervisor
        .send(SupervisorMessage::Update(Box::new(empty), reply))
        .await
        .is_ok()
        && let Ok(Err(refused)) = result.await
    {
        tracing::warn!(reason = %refused, "cannot store the removal of this node's tasks");
    }
}

fn next_delay(backoff: &mut Backoff) -> Duration {
    backoff.next(&mut rand::rng())
}

/// Runs `work`, and marks the node as cut off at `due` unless a session is open by then.
async fn with_cut_off<T>(
    link: &watch::Sender<Connectivity>,
    due: Instant,
    work: impl Future<Output = T>,
) -> T {
    tokio::pin!(work);
    loop {
        let waiting = (*link.borrow() == Connectivity::Lost).then_some(due);
        tokio::select! {
            out = &mut work => return out,
            () = crate::clock::sleep_until(waiting) => {
                if *link.borrow() == Connectivity::Lost {
                    tracing::warn!("cut off from every manager: tasks go on and are restarted by their policy");
                    link.send_replace(Connectivity::CutOff);
                } else {
                    // A session is open. If it is lost, the caller calls this again with a new deadline.
                    return work.await;
                }
            }
        }
    }
}

async fn run_session(
    context: &SessionContext,
    link: &watch::Sender<Connectivity>,
    backoff: &mut Backoff,
) -> SessionOutcome {
    let connection = match context.dial.dial().await {
        Ok(connection) => connection,
        Err(error) if error.is_other_root() => {
            return SessionOutcome::Broken(format!(
                "{}; if this node has missed a rotation of the root CA, run here the command that `shoal cluster join-token worker` prints on a manager",
                error_chain(&error)
            ));
        }
        Err(error) => return SessionOutcome::Broken(error_chain(&error)),
    };
    let address = &connection.address;
    let outcome = match Session::open(context, connection.channel.clone(), address).await {
        Ok(mut conversation) => {
            backoff.reset();
            tracing::info!(manager = address, "in session with a manager");
            context.contact.send_replace(Contact::Manager(address.clone()));
            link.send_replace(Connectivity::Session);
            let lost = context.dial.lost(&connection, conversation.contact());
            tokio::select! {
                biased;
                never = context.board.events().follow(connection.channel.clone()) => match never {},
                outcome = conversation.run(lost) => outcome,
            }
        }
        Err(outcome) => outcome,
    };
    context.dial.avoid(address);
    outcome
}

#[cfg(test)]
mod tests;
