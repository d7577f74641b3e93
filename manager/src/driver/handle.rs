//! What services hold of the driver: ways to write, to read, to follow and to speak for a session.
//!
//! Cheap to clone. Every wait here is bounded by its caller's own deadline.

use super::{
    events::{EventLog, NeedsResync, Subscription},
    history::{Lost, Page},
    measures::Measures,
};
use shoal_core::{
    dispatcher::{Assignments, Opening, Position, TaskReport},
    model::{NodeDescription, NodeId, RequestId, Timestamp, WallTime},
    request::{Request, Response},
    store::StoreView,
};
use shoal_machine::{Input, MemberChange, MemberProgress, ProposeError, ReadError};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};
use tokio::sync::{mpsc, oneshot, watch};

/// Messages on their way to one session: diffs are small and their reader does nothing but apply them.
const MESSAGES: usize = 256;

/// Why a write was not done, or not known to be.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WriteError {
    #[error(transparent)]
    Propose(ProposeError),
    /// It may still take effect once there is room, if it was already on its way.
    #[error("{0}")]
    DiskFull(String),
    #[error("the manager has stopped")]
    Stopped,
}

/// Who leads, as far as this manager knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderState {
    pub leader: Option<u64>,
    pub term: u64,
    /// This manager leads and plans.
    pub established: bool,
    /// And no other one has a vote.
    pub alone: bool,
}

/// From the manager to a worker's session.
#[derive(Debug)]
pub enum SessionMessage {
    Opening(Box<Opening>),
    Assignments(Box<Assignments>),
    /// Reports up to this one are durable or known.
    ReportsTaken {
        sequence: u64,
    },
}

#[derive(Debug)]
pub(super) enum Command {
    Propose {
        request: Box<Request>,
        id: Option<RequestId>,
        answer: oneshot::Sender<Result<Response, WriteError>>,
    },
    OpenSession {
        node: NodeId,
        description: Box<NodeDescription>,
        number: u64,
        messages: mpsc::Sender<SessionMessage>,
    },
    CloseSession {
        node: NodeId,
        number: u64,
        goodbye: bool,
    },
    Reports {
        node: NodeId,
        /// The session's.
        number: u64,
        sequence: u64,
        reports: Vec<TaskReport>,
    },
    ChangeMembers {
        change: MemberChange,
        force: bool,
        answer: oneshot::Sender<Result<Response, WriteError>>,
    },
    TransferLeadership {
        to: Option<u64>,
        answer: oneshot::Sender<Result<Response, WriteError>>,
    },
    Members {
        answer: oneshot::Sender<Option<Vec<MemberProgress>>>,
    },
    Read {
        answer: oneshot::Sender<Result<StoreView, ReadError>>,
    },
    Input(Box<Input>),
}

#[derive(Clone, Debug)]
pub struct Handle {
    commands: mpsc::Sender<Command>,
    /// Other members' messages come before all commands.
    members: mpsc::Sender<Input>,
    events: Arc<EventLog>,
    leader: watch::Receiver<LeaderState>,
    sessions: Arc<AtomicU64>,
    measures: Measures,
}

/// An open session: what the manager says to it, and how it speaks.
#[derive(Debug)]
pub struct SessionFeed {
    handle: Handle,
    node: NodeId,
    number: u64,
    messages: mpsc::Receiver<SessionMessage>,
}

impl Handle {
    pub(super) fn new(
        commands: mpsc::Sender<Command>,
        members: mpsc::Sender<Input>,
        events: Arc<EventLog>,
        leader: watch::Receiver<LeaderState>,
        measures: Measures,
    ) -> Self {
        Self {
            commands,
            members,
            events,
            leader,
            sessions: Arc::new(AtomicU64::new(0)),
            measures,
        }
    }

    /// A user's write; returns when it has taken effect, durably, or with the reason why not.
    pub async fn propose(&self, request: Request, id: Option<RequestId>) -> Result<Response, WriteError> {
        let (answer, answered) = oneshot::channel();
        self.command(Command::Propose {
            request: Box::new(request),
            id,
            answer,
        })
        .await?;
        answered.await.unwrap_or(Err(WriteError::Stopped))
    }

    /// A state that holds everything that any manager had acknowledged when this was called. Works on every manager; a
    /// sole one answers at once, others ask the leader.
    pub async fn read_index(&self) -> Result<StoreView, ReadError> {
        // Everything acknowledged by the only voter was published before; a second one cannot acknowledge anything before
        // this manager has said that it is no longer alone.
        if self.leader.borrow().alone {
            return Ok(self.view());
        }
        let (answer, answered) = oneshot::channel();
        let asked = self.command(Command::Read { answer }).await;
        asked.or(Err(ReadError::Stopping))?;
        answered.await.unwrap_or(Err(ReadError::Stopping))
    }

    /// Changes one member; returns when the change is in force and on this manager's disk. `force`: even if the voters that
    /// answer would not be a majority any more.
    pub async fn change_members(&self, change: MemberChange, force: bool) -> Result<(), WriteError> {
        let (answer, answered) = oneshot::channel();
        self.command(Command::ChangeMembers {
            change,
            force,
            answer,
        })
        .await?;
        answered.await.unwrap_or(Err(WriteError::Stopped)).map(|_| ())
    }

    /// Hands leadership to this member, or to the one that is furthest along; returns when another one leads.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<(), WriteError> {
        let (answer, answered) = oneshot::channel();
        self.command(Command::TransferLeadership { to, answer }).await?;
        answered.await.unwrap_or(Err(WriteError::Stopped)).map(|_| ())
    }

    /// What this manager knows of every member; `None` if it does not lead.
    pub async fn members(&self) -> Result<Option<Vec<MemberProgress>>, WriteError> {
        let (answer, answered) = oneshot::channel();
        self.command(Command::Members { answer }).await?;
        answered.await.or(Err(WriteError::Stopped))
    }

    /// The applied state.
    pub fn view(&self) -> StoreView {
        self.events.view()
    }

    /// The applied state with the hash of all of it.
    pub fn digest(&self) -> (StoreView, [u8; 32]) {
        self.events.digest()
    }

    /// Cluster time now, to show ages by. Decisions are made with the leader's own.
    pub fn now(&self) -> Timestamp {
        self.events.now()
    }

    /// Events after this index, or from now on; with the state after those that were missed.
    pub fn subscribe(&self, after: Option<u64>) -> Result<Subscription, NeedsResync> {
        self.events.subscribe(after)
    }

    /// Returns a value that identifies the history up to this index, if its events are still known.
    pub fn history_at(&self, index: u64) -> Option<u64> {
        self.events.history_at(index)
    }

    /// Where a reader of events for people begins: after the present state, or since a time.
    pub fn position_of(&self, since: Option<WallTime>) -> (Position, Option<Lost>) {
        self.events.position_of(since)
    }

    /// About `most` events for people after this index, whole entries only.
    pub fn told_after(&self, index: u64, most: usize) -> Result<Page, Lost> {
        self.events.told_after(index, most)
    }

    /// The index of the published state, whenever it grows.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.events.applied()
    }

    /// For monitoring.
    pub fn measures(&self) -> &Measures {
        &self.measures
    }

    pub fn leader(&self) -> watch::Receiver<LeaderState> {
        self.leader.clone()
    }

    /// Takes the place of the node's earlier session, if there is one. Its first message is an `Opening`.
    pub async fn open_session(
        &self,
        node: NodeId,
        description: NodeDescription,
    ) -> Result<SessionFeed, WriteError> {
        let number = self.sessions.fetch_add(1, Ordering::Relaxed);
        let (messages, received) = mpsc::channel(MESSAGES);
        let description = Box::new(description);
        self.command(Command::OpenSession {
            node: node.clone(),
            description,
            number,
            messages,
        })
        .await?;
        Ok(SessionFeed {
            handle: self.clone(),
            node,
            number,
            messages: received,
        })
    }

    /// Hands leadership over if there is someone to take it, then ends the driver.
    pub async fn stop(&self) {
        drop(self.input(Input::Stop).await);
    }

    /// What another member sent, or what became of something sent to it.
    pub(crate) async fn member_input(&self, input: Input) -> Result<(), WriteError> {
        self.members.send(input).await.or(Err(WriteError::Stopped))
    }

    pub(super) async fn input(&self, input: Input) -> Result<(), WriteError> {
        self.command(Command::Input(Box::new(input))).await
    }

    async fn command(&self, command: Command) -> Result<(), WriteError> {
        self.commands.send(command).await.or(Err(WriteError::Stopped))
    }
}

impl SessionFeed {
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// `None` once the session was replaced or did not keep up: its stream must end.
    pub async fn next(&mut self) -> Option<SessionMessage> {
        self.messages.recv().await
    }

    pub async fn heartbeat(&self, in_force: Option<Position>) -> Result<(), WriteError> {
        let node = self.node.clone();
        self.handle.input(Input::Heartbeat { node, in_force }).await
    }

    pub async fn described(&self, description: NodeDescription) -> Result<(), WriteError> {
        let (node, description) = (self.node.clone(), Box::new(description));
        self.handle.input(Input::Described { node, description }).await
    }

    /// The worker could not apply a diff.
    pub async fn resync(&self) -> Result<(), WriteError> {
        self.handle
            .input(Input::Resync {
                node: self.node.clone(),
            })
            .await
    }

    /// Answered by `ReportsTaken` with this sequence number, or a later one.
    pub async fn reports(&self, sequence: u64, reports: Vec<TaskReport>) -> Result<(), WriteError> {
        self.handle
            .command(Command::Reports {
                node: self.node.clone(),
                number: self.number,
                sequence,
                reports,
            })
            .await
    }

    /// `goodbye`: the node shuts down on purpose.
    pub async fn close(self, goodbye: bool) {
        let (node, number) = (self.node.clone(), self.number);
        drop(
            self.handle
                .command(Command::CloseSession {
                    node,
                    number,
                    goodbye,
                })
                .await,
        );
    }
}

#[cfg(test)]
impl Handle {
    /// What is left of a driver that has ended with these last words, and a way to publish other states in it.
    pub(crate) fn left_over(view: StoreView, leader: LeaderState) -> (Self, impl Fn(StoreView) + Send) {
        let events = Arc::new(EventLog::new(view, [0; 32]));
        let (commands, members) = (mpsc::channel(1).0, mpsc::channel(1).0);
        let leader = watch::channel(leader).1;
        let handle = Self::new(
            commands,
            members,
            Arc::clone(&events),
            leader,
            Measures::default(),
        );
        (handle, move |view| events.advance(view, [0; 32]))
    }
}
