//! The simulated world: members, workers and users driven by one event queue in simulated time.
//!
//! The seed determines event times and faults. Invariants are checked after every step of a member, and the
//! first failure ends the run.

mod convergence;
mod faults;
mod members;
mod membership;
mod outages;
mod outputs;
mod reads;
mod trials;
mod upgrade;
mod users;
mod workers;

use super::{
    Options, Outcome,
    bugs::PlantedBug,
    client::{Client, Operation},
    counters::Counters,
    history::History,
    network::{MS, Network},
    operator::{Operator, VolumeRunner},
    promises::Executions,
    rng::Rng,
    trace::Trace,
    worker::{ManagerMessage, Worker, WorkerMessage},
};
use faults::Undo;
use members::SimMember;
use membership::Membership;
use outputs::SnapshotTransfer;
use raft::eraftpb::Message;
use shoal_core::{
    model::{IdGen, NodeId},
    request::Response,
    store::check::Registers,
};
use shoal_machine::{Input, PeerMessage, ProposeError, SnapshotJob};
use std::collections::BTreeMap;
pub use trials::Trial;
use trials::TrialState;

/// The time allowed for the cluster to converge after faults stop. The scheduler avoids a node for five minutes after failures.
const CONVERGENCE_TIMEOUT: u64 = 400_000 * MS;

/// In a run with an operator, the users that play the operator and the leader's work on volumes.
const OPERATOR: usize = 1;
const VOLUME_RUNNER: usize = 2;

/// In a run with an upgrade, the user that plays the administrator and the daemons.
const ADMINISTRATOR: usize = 3;

#[derive(Debug)]
enum Event {
    Tick(usize, u64),
    Wake(usize, u64),
    Raft {
        to: usize,
        message: Box<Message>,
    },
    SnapshotChunk(Box<SnapshotTransfer>),
    Peer {
        to: usize,
        from: u64,
        message: Box<PeerMessage>,
    },
    Synced {
        member: usize,
        incarnation: u64,
        number: u64,
    },
    SnapshotWritten {
        member: usize,
        incarnation: u64,
        job: Box<SnapshotJob>,
    },
    Up {
        member: usize,
        worker: usize,
        session: u64,
        up: WorkerMessage,
    },
    Down {
        worker: usize,
        session: u64,
        down: ManagerMessage,
    },
    SessionGone {
        member: usize,
        worker: usize,
        session: u64,
    },
    SessionBroken {
        worker: usize,
        session: u64,
    },
    WorkerTurn(usize),
    UserTurn(usize),
    WriteRequest {
        user: usize,
        member: usize,
        operation: Box<Operation>,
    },
    WriteReply {
        user: usize,
        operation: Box<Operation>,
        result: Box<Result<Response, ProposeError>>,
    },
    Read {
        member: usize,
        issued_at: u64,
    },
    ReadReply {
        issued_at: u64,
        index: u64,
    },
    Fault,
    Feed {
        member: usize,
        incarnation: u64,
        input: Box<Input>,
    },
    PowerLoss(usize, u64),
    Membership,
    Retire(usize),
    HostLost(usize),
    Trial,
    Undo(Undo),
    /// Checks whether the cluster has converged.
    CheckConvergence,
}

pub(super) struct World {
    options: Options,
    rng: Rng,
    now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    queued: u64,
    members: Vec<SimMember>,
    workers: Vec<Worker>,
    worker_of: BTreeMap<NodeId, usize>,
    opened_at: Vec<u64>,
    users: Vec<Client>,
    network: Network,
    history: History,
    executions: Executions,
    volume_runner: VolumeRunner,
    /// The history of user reads and writes.
    registers: Registers<&'static str, u64>,
    counters: Counters,
    trace: Trace,
    failure: Option<String>,
    faults_stopped: bool,
    done: bool,
    steps: u64,
    membership: Membership,
    trial: Option<TrialState>,
}

impl World {
    pub(super) fn new(options: Options) -> Self {
        let mut rng = Rng::new(options.seed);
        let mut ids = IdGen::from_number(options.seed);
        let workers: Vec<Worker> = (0..options.workers)
            .map(|number| {
                let mut worker = Worker::new(NodeId::mint(&mut ids), &mut rng, number);
                worker.accepts_stale = options.bug == Some(PlantedBug::StaleAssignmentAccepted);
                worker.accepts_stale_tables = options.bug == Some(PlantedBug::StaleTablesAccepted);
                worker.ignores_writers = options.bug == Some(PlantedBug::WriterNotAwaited);
                worker
            })
            .collect();
        let nodes: Vec<NodeId> = workers.iter().map(|worker| worker.node.clone()).collect();
        let users = users(&options, &nodes, &mut rng);
        let members = vec![SimMember::new(0, &options, &mut rng)];
        let sizes = options.sizes.clone();
        let mut world = Self {
            worker_of: nodes
                .into_iter()
                .enumerate()
                .map(|(index, node)| (node, index))
                .collect(),
            opened_at: vec![0; workers.len()],
            options,
            rng,
            now: 0,
            queue: BTreeMap::new(),
            queued: 0,
            members,
            workers,
            users,
            network: Network::default(),
            history: History::default(),
            executions: Executions::default(),
            volume_runner: VolumeRunner::default(),
            registers: Registers::default(),
            counters: Counters::default(),
            trace: Trace::default(),
            failure: None,
            faults_stopped: false,
            done: false,
            steps: 0,
            membership: Membership::new(sizes),
            trial: None,
        };
        world.schedule_initial_events();
        world
    }

    fn schedule_initial_events(&mut self) {
        let format = self.installed_format();
        for member in 0..self.members.len() {
            self.start_member(member);
        }
        for worker in 0..self.workers.len() {
            self.workers[worker].install(format);
            let at = self.rng.between(0, 300 * MS);
            self.schedule_at(at, Event::WorkerTurn(worker));
        }
        for user in 0..self.users.len() {
            let at = self.rng.between(0, 100 * MS);
            self.schedule_at(at, Event::UserTurn(user));
        }
        if self.options.faults {
            self.schedule_at(1500 * MS, Event::Fault);
        }
        self.schedule_at(200 * MS, Event::Membership);
        if self.options.trial.is_some() {
            let at = self.rng.between(5000 * MS, 25_000 * MS);
            self.schedule_at(at, Event::Trial);
        }
        self.schedule_at(self.options.duration, Event::CheckConvergence);
    }

    /// Runs until the cluster has converged or a check fails.
    pub(super) fn run(mut self) -> Outcome {
        while self.failure.is_none() && !self.done {
            let Some(((at, _), event)) = self.queue.pop_first() else {
                break;
            };
            self.now = self.now.max(at);
            self.handle(event);
        }
        Outcome {
            seed: self.options.seed,
            trace: self.trace.finish(),
            steps: self.steps,
            failure: self.failure,
            counters: self.counters,
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Tick(member, incarnation) => self.tick(member, incarnation),
            Event::Wake(member, incarnation) => self.wake(member, incarnation),
            Event::Raft { to, message } => self.deliver_raft(to, message),
            Event::SnapshotChunk(transfer) => self.send_chunk(transfer),
            Event::Peer { to, from, message } => self.deliver_peer(to, from, message),
            Event::Synced {
                member,
                incarnation,
                number,
            } => self.synced(member, incarnation, number),
            Event::SnapshotWritten {
                member,
                incarnation,
                job,
            } => {
                self.snapshot_written(member, incarnation, &job);
            }
            Event::Up {
                member,
                worker,
                session,
                up,
            } => self.deliver_to_manager(member, worker, session, up),
            Event::Down {
                worker,
                session,
                down,
            } => self.deliver_to_worker(worker, session, down),
            Event::SessionGone {
                member,
                worker,
                session,
            } => self.session_gone(member, worker, session),
            Event::SessionBroken { worker, session } => self.session_broken(worker, session),
            Event::WorkerTurn(worker) => self.worker_turn(worker),
            Event::UserTurn(user) => self.user_turn(user),
            Event::WriteRequest {
                user,
                member,
                operation,
            } => self.deliver_write(user, member, *operation),
            Event::WriteReply {
                user,
                operation,
                result,
            } => self.handle_reply(user, &operation, &result),
            Event::Read { member, issued_at } => self.read(member, issued_at),
            Event::ReadReply { issued_at, index } => self.record_read(issued_at, index),
            Event::Fault => self.inject_fault(),
            Event::PowerLoss(member, incarnation) => self.lose_power(member, incarnation),
            Event::Feed {
                member,
                incarnation,
                input,
            } => self.feed_input(member, incarnation, *input),
            Event::Membership => self.change_members(),
            Event::Retire(member) => self.retire(member),
            Event::HostLost(member) => self.lose_voter(member),
            Event::Trial => self.poll_trial(),
            Event::Undo(undo) => self.undo(undo),
            Event::CheckConvergence => self.poll_convergence(),
        }
    }

    fn schedule_at(&mut self, time: u64, event: Event) {
        self.queued += 1;
        self.queue.insert((time.max(self.now), self.queued), event);
    }

    fn schedule_after(&mut self, delay: u64, event: Event) {
        self.schedule_at(self.now + delay, event);
    }

    /// Records the first failed check.
    fn check(&mut self, result: Result<(), String>) {
        if let Err(reason) = result
            && self.failure.is_none()
        {
            self.failure = Some(format!("at {:.3} s: {reason}", self.now as f64 / 1e9));
        }
    }
}

fn users(options: &Options, nodes: &[NodeId], rng: &mut Rng) -> Vec<Client> {
    let ids =
        |number: u64| IdGen::from_number(options.seed.wrapping_mul(31).wrapping_add(number + 1_000_000));
    let mut users = vec![
        Client::bootstrapping(ids(0), nodes),
        Client::new(ids(1), 1),
        Client::new(ids(2), 2),
    ];
    users[OPERATOR].operator = options.operator.then(|| Operator::new(rng));
    users.extend(options.upgrade.then(|| Client::new(ids(3), 3)));
    users
}
