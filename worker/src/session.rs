//! The session: the worker's one conversation with a manager, opened again whenever it breaks.
//!
//! Up go the description, heartbeats and reports, down come assignments and requests for streams. One report
//! message is under way at a time; what happens meanwhile is folded into the next. A session that is lost for
//! longer than `CUT_OFF_AFTER` means that the worker decides for itself (`Link::CutOff`).

mod conversation;

use crate::assignment::AssignmentUpdate;
use crate::assignment::Position;
use crate::board::Board;
use crate::dial::{Dial, Pauses};
use crate::keeper::chain;
use crate::membership::Membership;
use crate::streams::ServeStreams;
use crate::supervisor::Message;
use crate::task::Link;
use conversation::{Conversation, Fate};
use shoal_core::dispatcher::{NetworkTables, TablesDiff};
use shoal_core::model::NodeDescription;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Without a session for so long, no manager is coming: elections take a second, a manager's restart a few.
const CUT_OFF_AFTER: Duration = Duration::from_secs(15);
/// A node that was removed asks again rarely, in case it was a mistake.
const REMOVED_PAUSE: Duration = Duration::from_secs(60);

/// What a session is made of.
#[derive(Clone)]
pub(crate) struct SessionParts {
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) board: Arc<Board>,
    pub(crate) supervisor: mpsc::Sender<Message>,
    pub(crate) streams: Arc<dyn ServeStreams>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    /// Gives the position of the network tables that the kernel has.
    pub(crate) in_force: Arc<dyn Fn() -> Position + Send + Sync>,
    pub(crate) contact: watch::Sender<Contact>,
    pub(crate) membership: watch::Sender<Membership>,
    pub(crate) leaving: watch::Receiver<Leaving>,
    /// The managers know that this daemon has started.
    pub(crate) start_is_known: Arc<AtomicBool>,
    /// Empty while the next session must bring everything: a daemon that has just started compares the full set with the
    /// containers it finds.
    pub(crate) resume: watch::Sender<Resume>,
}

/// Identifies the assignments in force, so that the next manager can send a diff from them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Resume {
    /// The model version of the manager that sent them.
    version: u32,
    history: u64,
}

/// How far a node is that leaves its cluster for good.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leaving {
    #[default]
    No,
    /// Its tasks are being ended: it begins no others, and says nothing of these. What it had run is not begun elsewhere
    /// before it has ended here.
    Quiet,
    Goodbye,
}

/// Whether the node is in session with a manager.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// With the one at this `host:port`.
    Manager(String),
    /// With none, for this reason.
    Lost(String),
}

impl std::fmt::Debug for SessionParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SessionParts").finish_non_exhaustive()
    }
}

/// Keeps a session open until dropped, or until the node has said goodbye.
pub(crate) async fn keep_open(parts: SessionParts, link: watch::Sender<Link>) {
    let mut pauses = Pauses::default();
    let mut cut_off_at = Instant::now() + CUT_OFF_AFTER;
    loop {
        let addresses_changed = parts.dial.addresses_changed();
        let attempt = with_cut_off(&link, cut_off_at, one_session(&parts, &link, &mut pauses));
        let (reason, pause) = match attempt.await {
            Fate::Broken(reason) => {
                tracing::debug!(reason, "no session with a manager");
                (reason, pause_after(&mut pauses))
            }
            Fate::Ended(reason) => {
                tracing::info!(reason, "the manager ended the session");
                (reason, pause_after(&mut pauses))
            }
            Fate::Removed(reason) => {
                tracing::error!(
                    reason,
                    "this node is no longer part of the cluster: its tasks end"
                );
                dismiss(&parts, reason.clone()).await;
                (reason, REMOVED_PAUSE)
            }
        };
        parts.contact.send_replace(Contact::Lost(reason));
        if *parts.leaving.borrow() == Leaving::Goodbye {
            return;
        }
        if *link.borrow() == Link::Session {
            cut_off_at = Instant::now() + CUT_OFF_AFTER;
            link.send_replace(Link::Lost);
        }
        // New addresses end the pause early.
        let _elapsed = with_cut_off(&link, cut_off_at, tokio::time::timeout(pause, addresses_changed)).await;
    }
}

/// What the node ran is the cluster's, which has replaced it.
async fn dismiss(parts: &SessionParts, reason: String) {
    parts.resume.send_replace(Resume::default());
    parts.membership.send_replace(Membership::Removed { reason });
    let (answer, held) = oneshot::channel();
    if parts.supervisor.send(Message::Position(answer)).await.is_err() {
        return;
    }
    let nothing = AssignmentUpdate::Full {
        at: held.await.unwrap_or_default(),
        tasks: Vec::new(),
        tables: TablesDiff::full(NetworkTables::default()),
    };
    let (answer, taken) = oneshot::channel();
    if parts
        .supervisor
        .send(Message::Update(Box::new(nothing), answer))
        .await
        .is_ok()
        && let Ok(Err(refused)) = taken.await
    {
        tracing::warn!(reason = %refused, "the end of this node's tasks is not on disk");
    }
}

fn pause_after(pauses: &mut Pauses) -> Duration {
    pauses.next(&mut rand::rng())
}

/// Runs something and declares the node cut off when the time for it comes, unless a session is open by then.
async fn with_cut_off<T>(link: &watch::Sender<Link>, due: Instant, work: impl Future<Output = T>) -> T {
    tokio::pin!(work);
    loop {
        let waiting = Some(due).filter(|_| *link.borrow() == Link::Lost);
        tokio::select! {
            out = &mut work => return out,
            () = crate::clock::sleep_until(waiting) => {
                if *link.borrow() == Link::Lost {
                    tracing::warn!("cut off from every manager: tasks go on and are restarted by their policy");
                    link.send_replace(Link::CutOff);
                } else {
                    // In session: nothing is due until it is lost, and then the caller comes back.
                    return work.await;
                }
            }
        }
    }
}

async fn one_session(parts: &SessionParts, link: &watch::Sender<Link>, pauses: &mut Pauses) -> Fate {
    let connection = match parts.dial.dial().await {
        Ok(connection) => connection,
        Err(error) => return Fate::Broken(chain(&error)),
    };
    let address = &connection.address;
    let fate = match Conversation::open(parts, connection.channel.clone(), address).await {
        Ok(mut conversation) => {
            pauses.reset();
            tracing::info!(manager = address, "in session with a manager");
            parts.contact.send_replace(Contact::Manager(address.clone()));
            link.send_replace(Link::Session);
            conversation.run(parts.dial.lost(&connection)).await
        }
        Err(fate) => fate,
    };
    parts.dial.avoid(address);
    fate
}

#[cfg(test)]
mod tests;
