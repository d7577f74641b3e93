//! The driver's input queues, and the round in which it serves them.
//!
//! Each round takes a bounded share from every queue, so no kind of input can starve another. Session messages
//! come first: no node is declared down while its heartbeat is waiting here.

use super::{Driver, DriverExit, disk::DiskEvent, handle::Command};
use shoal_machine::{Input, PeerMessage, TICK};
use std::time::{Duration, Instant};
use tokio::{sync::mpsc, time::sleep_until};

/// Capacity of the queues of requests and of session messages. When one is full, its callers wait.
pub(super) const COMMAND_QUEUE_LEN: usize = 1024;

/// Capacity of the queue of Raft messages. Raft has no more than this in flight from each member.
pub(super) const RAFT_QUEUE_LEN: usize = 256;

/// Maximum number of requests per round. A session message only updates memory, so a round takes all of those.
const MAX_REQUESTS_PER_ROUND: usize = 64;

/// Time per round for Raft messages. A follower that is catching up receives more than it can apply.
const RAFT_TIME_PER_ROUND: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(super) struct Inbox {
    pub(super) raft: mpsc::Receiver<Input>,
    /// Messages of worker sessions, including those that other managers forward.
    pub(super) sessions: mpsc::Receiver<Command>,
    pub(super) requests: mpsc::Receiver<Command>,
}

/// The inputs that a round has taken from the queues but not handled yet.
#[derive(Debug, Default)]
struct Round {
    disk: Option<DiskEvent>,
    raft: Option<Input>,
    sessions: Vec<Command>,
    requests: Vec<Command>,
    /// Whether no input was waiting.
    is_idle: bool,
}

impl Driver {
    pub(super) async fn run_loop(&mut self, mut inbox: Inbox) -> DriverExit {
        loop {
            let deadline = self.machine.next_deadline().map(|at| self.instant(at));
            let wake = deadline.map_or(self.next_tick, |at| at.min(self.next_tick));
            let mut round = Round::default();
            tokio::select! {
                biased;
                event = self.disk.next() => round.disk = Some(event),
                Some(input) = inbox.raft.recv() => round.raft = Some(input),
                Some(command) = inbox.sessions.recv() => round.sessions.push(command),
                Some(command) = inbox.requests.recv() => round.requests.push(command),
                () = self.congestion.cleared() => {}
                () = sleep_until(wake.into()) => round.is_idle = deadline == Some(wake),
            }
            if let Some(exit) = self.run_round(round, &mut inbox) {
                return exit;
            }
        }
    }

    fn run_round(&mut self, mut round: Round, inbox: &mut Inbox) -> Option<DriverExit> {
        // Take the requests first, so that none overtakes a session message that was sent before it.
        round
            .requests
            .extend(queued(&mut inbox.requests).take(MAX_REQUESTS_PER_ROUND));
        round
            .sessions
            .extend(queued(&mut inbox.sessions).take(COMMAND_QUEUE_LEN));
        self.handle_commands(round.sessions)
            .or_else(|| self.tick_if_due())
            .or_else(|| self.handle_commands(round.requests))
            .or_else(|| self.handle_disk_events(round.disk))
            .or_else(|| self.handle_raft(round.raft.into_iter().chain(queued(&mut inbox.raft))))
            .or_else(|| round.is_idle.then(|| self.step(Input::Wake)).flatten())
            .or_else(|| self.report_congestion())
    }

    /// Ticks by the clock rather than by a timer, which fires only when this thread is idle. Ticks missed during a
    /// stall are not replayed: they would trigger timeouts only because the process was not running.
    fn tick_if_due(&mut self) -> Option<DriverExit> {
        let now = Instant::now();
        if now < self.next_tick {
            return None;
        }
        let on_time = self.next_tick + TICK;
        self.next_tick = if on_time > now { on_time } else { now + TICK };
        self.tick(now)
    }

    fn handle_disk_events(&mut self, first: Option<DiskEvent>) -> Option<DriverExit> {
        let rest = std::iter::from_fn(|| self.disk.try_next());
        let events: Vec<_> = first.into_iter().chain(rest).collect();
        events.into_iter().find_map(|event| self.handle_disk_event(event))
    }

    fn handle_raft(&mut self, inputs: impl Iterator<Item = Input>) -> Option<DriverExit> {
        let end = Instant::now() + RAFT_TIME_PER_ROUND;
        for input in inputs {
            let exit = self.step(input);
            if exit.is_some() || Instant::now() >= end {
                return exit;
            }
        }
        None
    }

    /// Passes the commands to the state machine together, so that they share one planner run and one sync.
    fn handle_commands(&mut self, commands: Vec<Command>) -> Option<DriverExit> {
        let mut inputs = Vec::new();
        for command in commands {
            if must_wait_for(&command, &inputs)
                && let Some(exit) = self.step_all(std::mem::take(&mut inputs))
            {
                return Some(exit);
            }
            inputs.extend(self.accept(command));
        }
        self.step_all(inputs)
    }

    fn step_all(&mut self, inputs: Vec<Input>) -> Option<DriverExit> {
        if inputs.is_empty() {
            return None;
        }
        if inputs.iter().any(|input| matches!(input, Input::Propose { .. }))
            && let Some(exit) = self.check_space()
        {
            return Some(exit);
        }
        let outputs = self.machine.step_all(inputs, self.now());
        self.perform_all(outputs)
    }

    /// Registers the command's reply channel or session, and returns its input for the state machine.
    fn accept(&mut self, command: Command) -> Option<Input> {
        match command {
            Command::Propose { request, id, reply } => {
                if let Err(error) = self.admit(&request) {
                    drop(reply.send(Err(error)));
                    return None;
                }
                let token = self.await_reply(reply);
                crate::crash::reached("manager.write.1-asked");
                Some(Input::Propose { token, request, id })
            }
            Command::ChangeMembers { change, force, reply } => {
                let token = self.await_reply(reply);
                Some(Input::ChangeMembers { token, change, force })
            }
            Command::TransferLeadership { to, reply } => {
                let token = self.await_reply(reply);
                Some(Input::TransferLeadership { token, to })
            }
            Command::Members { reply } => {
                // An error means that the caller is gone.
                drop(reply.send(self.machine.progress(self.now())));
                None
            }
            Command::Read { reply } => {
                let token = self.next_token();
                self.readers.insert(token, reply);
                Some(Input::Read { token })
            }
            Command::OpenSession {
                node,
                description,
                number,
                messages,
            } => {
                self.sessions.open(node.clone(), number, messages);
                Some(Input::SessionOpened { node, description })
            }
            Command::CloseSession {
                node,
                number,
                goodbye,
            } => {
                let was_current = self.sessions.close(&node, number);
                was_current.then_some(Input::SessionClosed { node, goodbye })
            }
            // Drop reports from a session that a newer one has replaced. Their acknowledgement would go to the new
            // session and confirm unrelated reports, because sequence numbers restart in each session.
            Command::Reports {
                node,
                number,
                sequence,
                reports,
            } => {
                let is_current = self.sessions.is_current(&node, number);
                is_current.then_some(Input::Reports {
                    node,
                    sequence,
                    reports,
                })
            }
            Command::Input(input) => Some(*input),
        }
    }
}

fn queued<T>(queue: &mut mpsc::Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| queue.try_recv().ok())
}

/// Returns whether the `earlier` inputs must take effect before `command` is accepted.
fn must_wait_for(command: &Command, earlier: &[Input]) -> bool {
    match command {
        // An acknowledgement for the node's previous session must not reach the new one.
        Command::OpenSession { node: opened, .. } => earlier.iter().any(|input| {
            matches!(input, Input::Peer { message, .. }
                if matches!(&**message, PeerMessage::ReportsTaken { node, .. } if node == opened))
        }),
        Command::ChangeMembers { .. } | Command::TransferLeadership { .. } | Command::Members { .. } => true,
        Command::Input(input) => matches!(**input, Input::Stop),
        Command::Propose { .. }
        | Command::Read { .. }
        | Command::CloseSession { .. }
        | Command::Reports { .. } => false,
    }
}
