//! Runs the machine: one task that owns it, a thread that owns the disk, and handles for everyone else.
//!
//! The loop is the design's: the next input, one step, its outputs carried out in order. It decides
//! nothing. The RPC services hold a `Handle`; `shoald` starts the driver and waits for its end.

mod disk;
mod events;
mod handle;
mod history;
mod measures;
mod sessions;
#[cfg(test)]
mod tests;

pub use events::{Live, NeedsResync, Subscription};
pub use handle::{Handle, LeaderState, SessionFeed, SessionMessage, WriteError};
pub use history::{Lost, Page};
pub use measures::Measures;

use crate::{
    crash,
    storage::{LogStore, Room, Storage, StorageError},
    transport::Outbox,
};
use disk::{Disk, Done};
use events::EventLog;
use handle::Command;
use sessions::Sessions;
use shoal_core::{model::WallTime, request::Response, store::StoreView};
use shoal_machine::{
    Codec, Input, Machine, MachineConfig, Now, Output, Planning, ProposeError, ReadError, RestoreError,
    SnapshotError, StopReason, TICK, Token, Write, restore,
};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
    time::{MissedTickBehavior, interval, sleep_until},
};

/// Commands of services that wait for the loop; more of them wait with their callers.
const COMMANDS: usize = 1024;

/// Messages of other members that wait for the loop: Raft has no more on their way from each.
const MEMBER_INPUTS: usize = 256;

/// Commands taken at once, of those that have gathered while the loop was busy: ticks and other members' messages wait no
/// longer than for these.
const COMMANDS_TOGETHER: usize = 64;

/// The disk is asked for its room every so many ticks: once a second. Others may fill it while nothing is written here.
const ROOM_TICKS: u32 = 20;

/// What a driver is started with.
#[derive(Debug)]
pub struct DriverConfig {
    pub machine: MachineConfig,
    /// The members of a cluster that begins; those that the disk names win.
    pub first_voters: Vec<u64>,
    /// Makes codecs: the machine has one, the writer of snapshots another.
    pub codec: fn() -> Box<dyn Codec>,
    pub planning: Box<dyn Planning>,
    pub storage: Storage,
    /// Takes what is for other members.
    pub(crate) outbox: Outbox,
}

/// Why a manager cannot start from its disk.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Why a manager ended.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    #[error(transparent)]
    Stopped(#[from] StopReason),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Restores the machine and starts its loop. The task ends after `Handle::stop`, or with a reason to go.
pub fn start(mut config: DriverConfig) -> Result<(Handle, JoinHandle<Ended>), StartError> {
    let codec = (config.codec)();
    let restored = restore(config.storage.restore()?, &config.first_voters, codec.as_ref())?;
    let machine = Machine::new(config.machine, codec, config.planning, restored)?;
    let events = Arc::new(EventLog::new(machine.view(), machine.digest()));
    let (commands, received) = mpsc::channel(COMMANDS);
    let (members, heard) = mpsc::channel(MEMBER_INPUTS);
    let (leader, leader_seen) = watch::channel(LeaderState::default());
    let room = config.storage.room();
    let measures = Measures::default();
    let driver = Driver {
        events: Arc::clone(&events),
        disk: Disk::start(config.storage, config.codec, measures.clone()),
        outbox: config.outbox,
        sessions: Sessions::default(),
        waiting: BTreeMap::new(),
        readers: BTreeMap::new(),
        next_token: 0,
        ticks: 0,
        epoch: Instant::now(),
        leader,
        room,
        full: None,
        published: machine.applied(),
        measures: measures.clone(),
        machine,
    };
    let task = tokio::spawn(driver.run(heard, received));
    Ok((
        Handle::new(commands, members, events, leader_seen, measures),
        task,
    ))
}

#[derive(Debug)]
struct Driver {
    machine: Machine,
    disk: Disk,
    events: Arc<EventLog>,
    outbox: Outbox,
    sessions: Sessions,
    waiting: BTreeMap<Token, oneshot::Sender<Result<Response, WriteError>>>,
    readers: BTreeMap<Token, oneshot::Sender<Result<StoreView, ReadError>>>,
    next_token: u64,
    ticks: u32,
    /// Zero of the monotonic clock that the machine is given.
    epoch: Instant,
    leader: watch::Sender<LeaderState>,
    room: Room,
    /// What the disk said when it was found full; writes are refused with it.
    full: Option<String>,
    /// The index of the state that readers see.
    published: u64,
    measures: Measures,
}

impl Driver {
    async fn run(mut self, members: mpsc::Receiver<Input>, commands: mpsc::Receiver<Command>) -> Ended {
        let ended = self.run_to_end(members, commands).await;
        self.disk.close().await;
        ended
    }

    async fn run_to_end(
        &mut self,
        mut members: mpsc::Receiver<Input>,
        mut commands: mpsc::Receiver<Command>,
    ) -> Ended {
        let mut asked = Vec::new();
        let mut ticks = interval(TICK);
        // After a pause the missed ticks are not made up for: they would expire what was only asleep.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let deadline = self.machine.next_deadline().map(|at| self.instant(at));
            let wake = async {
                match deadline {
                    Some(at) => sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            let ended = tokio::select! {
                biased;
                _ = ticks.tick() => self.tick(),
                done = self.disk.next() => self.disk_said(done),
                Some(input) = members.recv() => self.step(input),
                1.. = commands.recv_many(&mut asked, COMMANDS_TOGETHER) => self.take_all(asked.drain(..)),
                () = wake => self.step(Input::Wake),
            };
            if let Some(ended) = ended {
                return ended;
            }
        }
    }

    fn tick(&mut self) -> Option<Ended> {
        self.ticks = self.ticks.wrapping_add(1);
        let ended = if self.ticks.is_multiple_of(ROOM_TICKS) {
            self.check_room()
        } else {
            None
        };
        ended.or_else(|| self.step(Input::Tick))
    }

    /// Hands writes that came one after the other to the machine together: they share a batch and its sync.
    fn take_all(&mut self, commands: impl Iterator<Item = Command>) -> Option<Ended> {
        let mut writes = Vec::new();
        for command in commands {
            if !matches!(command, Command::Propose { .. })
                && let Some(ended) = self.propose(&mut writes)
            {
                return Some(ended);
            }
            if let Some(ended) = self.take(command, &mut writes) {
                return Some(ended);
            }
        }
        self.propose(&mut writes)
    }

    fn propose(&mut self, writes: &mut Vec<Write>) -> Option<Ended> {
        if writes.is_empty() {
            return None;
        }
        if let Some(ended) = self.check_room() {
            return Some(ended);
        }
        let outputs = self.machine.propose_all(writes.drain(..), self.now());
        self.perform_all(outputs)
    }

    fn take(&mut self, command: Command, writes: &mut Vec<Write>) -> Option<Ended> {
        match command {
            Command::Propose { request, id, answer } => {
                let token = self.await_reply(answer);
                crash::reached("manager.write.1-asked");
                writes.push(Write { token, request, id });
                None
            }
            Command::ChangeMembers {
                change,
                force,
                answer,
            } => {
                let token = self.await_reply(answer);
                self.step(Input::ChangeMembers { token, change, force })
            }
            Command::TransferLeadership { to, answer } => {
                let token = self.await_reply(answer);
                self.step(Input::TransferLeadership { token, to })
            }
            Command::Members { answer } => {
                // An error means that nobody waits any more.
                drop(answer.send(self.machine.progress(self.now())));
                None
            }
            Command::Read { answer } => {
                let token = self.next_token();
                self.readers.insert(token, answer);
                self.step(Input::Read { token })
            }
            Command::OpenSession {
                node,
                description,
                number,
                messages,
            } => {
                self.sessions.open(node.clone(), number, messages);
                self.step(Input::SessionOpened { node, description })
            }
            Command::CloseSession {
                node,
                number,
                goodbye,
            } => {
                if self.sessions.close(&node, number) {
                    self.step(Input::SessionClosed { node, goodbye })
                } else {
                    None
                }
            }
            // What a replaced session still had to say would be confirmed to the next one, which counts anew.
            Command::Reports { node, number, .. } if !self.sessions.is_present(&node, number) => None,
            Command::Reports {
                node,
                number: _,
                sequence,
                reports,
            } => self.step(Input::Reports {
                node,
                sequence,
                reports,
            }),
            Command::Input(input) => self.step(*input),
        }
    }

    fn next_token(&mut self) -> Token {
        self.next_token += 1;
        Token(self.next_token)
    }

    fn await_reply(&mut self, answer: oneshot::Sender<Result<Response, WriteError>>) -> Token {
        let token = self.next_token();
        self.waiting.insert(token, answer);
        token
    }

    fn disk_said(&mut self, done: Done) -> Option<Ended> {
        match done {
            Done::Written { last } => {
                if self.full.take().is_some() {
                    tracing::info!("the disk has room again: writes are taken");
                    if let Some(ended) = self.step(Input::Disk { full: false }) {
                        return Some(ended);
                    }
                }
                self.step(Input::Persisted { number: last })
            }
            Done::Taken { last } => self.step(Input::Persisted { number: last }),
            Done::Full(error) => {
                let message = error.to_string();
                for (_, answer) in std::mem::take(&mut self.waiting) {
                    let message =
                        format!("{message}; this write was under way already and may still take effect");
                    drop(answer.send(Err(WriteError::DiskFull(message))));
                }
                self.found_full(&error)
            }
            Done::Failed(error) => Some(Ended::Storage(error)),
            Done::SnapshotSaved { index, bytes } => self.step(Input::SnapshotSaved { index, bytes }),
            Done::SnapshotNotSaved { index, error } => {
                tracing::warn!(index, %error, "a snapshot could not be saved; it is tried again later");
                self.step(Input::SnapshotNotSaved { index })
            }
        }
    }

    /// Notices a full disk before a write fails, so that another manager can take over in time.
    fn check_room(&mut self) -> Option<Ended> {
        match self.room.check() {
            Err(error) => self.found_full(&error),
            // A batch that waits for room clears the state itself, once it is written.
            Ok(()) if self.full.is_some() && !self.disk.waits_for_room() => {
                self.full = None;
                self.step(Input::Disk { full: false })
            }
            Ok(()) => None,
        }
    }

    fn found_full(&mut self, error: &StorageError) -> Option<Ended> {
        if self.full.replace(error.to_string()).is_some() {
            return None;
        }
        tracing::warn!(%error, "the disk is full: another manager is asked to lead, or writes are refused");
        self.step(Input::Disk { full: true })
    }

    fn step(&mut self, input: Input) -> Option<Ended> {
        let outputs = self.machine.step(input, self.now());
        self.perform_all(outputs)
    }

    fn perform_all(&mut self, outputs: Vec<Output>) -> Option<Ended> {
        let mut ended = None;
        for output in outputs {
            if let Some(reason) = self.perform(output) {
                ended = Some(Ended::Stopped(reason));
            }
        }
        self.catch_up_readers();
        ended
    }

    /// Entries without changes make no events, and readers must still see that they are passed.
    fn catch_up_readers(&mut self) {
        self.measures.set_committed(self.machine.committed());
        if self.machine.applied() != self.published {
            let more = self.machine.applied().saturating_sub(self.published);
            self.measures.applied_entries.inc_by(more);
            self.published = self.machine.applied();
            self.events.advance(self.machine.view(), self.machine.digest());
        }
    }

    fn now(&self) -> Now {
        Now {
            mono_ns: self.mono_ns(),
            wall: wall_now(),
        }
    }

    fn perform(&mut self, output: Output) -> Option<StopReason> {
        match output {
            Output::Persist(batch) => self.disk.write(*batch),
            Output::SaveSnapshot(job) => self.disk.save_snapshot(*job),
            Output::Send(messages) => self.outbox.send(messages),
            Output::Peer { to, message } => self.outbox.tell(to, *message),
            Output::Reply { token, result } => self.answer(token, result),
            Output::Read { token, result } => {
                self.catch_up_readers();
                if let Some(answer) = self.readers.remove(&token) {
                    drop(answer.send(result.map(|()| self.machine.view())));
                }
            }
            Output::Events(events) => self.publish(events),
            Output::Resync => self.events.restart(self.machine.view(), self.machine.digest()),
            Output::Opening { node, opening } => self.sessions.send(&node, SessionMessage::Opening(opening)),
            Output::Assignments { node, assignments } => {
                crash::reached("manager.assign.1-made");
                self.sessions
                    .send(&node, SessionMessage::Assignments(assignments));
            }
            Output::ReportsTaken { node, sequence } => {
                crash::reached("manager.report.1-durable");
                self.sessions
                    .send(&node, SessionMessage::ReportsTaken { sequence });
            }
            Output::Dropped { index, reason } => {
                tracing::warn!(index, ?reason, "a committed entry had no effect");
            }
            Output::Leader {
                leader,
                term,
                established,
                alone,
            } => {
                self.leader.send_replace(LeaderState {
                    leader,
                    term,
                    established,
                    alone,
                });
            }
            Output::Stopped(reason) => return Some(reason),
        }
        None
    }

    fn publish(&self, events: Vec<shoal_core::store::Event>) {
        crash::reached("manager.write.4-applied");
        self.events
            .publish(events, self.machine.view(), self.machine.digest());
        crash::reached("manager.write.5-published");
    }

    fn answer(&mut self, token: Token, result: Result<Response, ProposeError>) {
        // Nobody waits any more if the disk was found full meanwhile or the client has gone.
        if let Some(answer) = self.waiting.remove(&token) {
            let result = result.map_err(|error| match (error, &self.full) {
                (ProposeError::DiskFull, Some(message)) => WriteError::DiskFull(message.clone()),
                (error, _) => WriteError::Propose(error),
            });
            drop(answer.send(result));
            crash::reached("manager.write.6-answered");
        }
    }

    fn mono_ns(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn instant(&self, mono_ns: u64) -> Instant {
        self.epoch + Duration::from_nanos(mono_ns)
    }
}

/// Waits for a wall time; forever without one.
pub(crate) async fn wall_reached(time: Option<WallTime>) {
    let Some(time) = time else {
        return std::future::pending().await;
    };
    let left = time.0.saturating_sub(wall_now().0);
    tokio::time::sleep(Duration::from_nanos(u64::try_from(left).unwrap_or(0))).await;
}

pub(crate) fn wall_now() -> WallTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}
