//! A lockstep test cluster with real state machines and log files, and a network and disks controlled by the
//! test.
//!
//! A tick is 50 ms. Members are identified by Raft id, and the first one bootstraps the cluster.

use crate::storage::{LogStore, Storage, StorageOwner, WrappingKey};
use raft::eraftpb::{Message, MessageType};
use shoal_core::{
    model::{
        Availability, Cluster, ClusterId, ClusterSpec, ClusterStatus, ContainerSpec, IdGen, Labels,
        ManagerStatus, Meta, Mode, Node, NodeId, NodeSpec, NodeState, NodeStatus, Role, ServiceSpec,
        TaskSpec, Timestamp, WallTime,
    },
    request::{Request, Response},
    store::StoreView,
};
use shoal_machine::{
    Codec, CorePlanning, Input, MachineConfig, MemberChange, Now, Output, PersistBatch, ProposeError,
    ProtobufCodec, ReadError, SavedSnapshot, StateMachine, StopReason, TICK, Token, restore,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
};
use tempfile::TempDir;

/// The timeout of `until`, in ticks. Longer than any successful operation takes.
const TIMEOUT_TICKS: u32 = 400;

pub(super) struct Lab {
    dir: TempDir,
    copies: u32,
    members: BTreeMap<u64, LabMember>,
    inputs: VecDeque<(u64, Input)>,
    mono_ns: u64,
    last_token: u64,
    replies: BTreeMap<Token, Result<Response, ProposeError>>,
    reads: BTreeMap<Token, Result<StoreView, ReadError>>,
    ids: IdGen,
    /// The initial voters. Members that join later start without a membership.
    initial_voters: Vec<u64>,
    /// Members that are cut off from the network.
    pub(super) cut: BTreeSet<u64>,
    /// Members whose process is paused. Messages to them are collected in `late`.
    pub(super) paused: BTreeSet<u64>,
    pub(super) late: Vec<Message>,
    /// Members whose disk accepts writes but never completes them.
    pub(super) hung: BTreeSet<u64>,
    pub(super) stopped: BTreeMap<u64, StopReason>,
    /// The transfer time of a snapshot, in ticks.
    pub(super) snapshot_ticks: u32,
    /// Snapshots in transit, with their arrival times.
    snapshots: Vec<(u64, Message)>,
    /// The recipient and index of every snapshot sent.
    pub(super) sent_snapshots: Vec<(u64, u64)>,
}

struct LabMember {
    path: PathBuf,
    running: Option<(StateMachine, Storage)>,
    withheld: Vec<PersistBatch>,
}

fn open(dir: &Path, member: u64) -> Storage {
    let owner = StorageOwner {
        cluster: "c".repeat(25),
        member,
    };
    Storage::open(dir, owner, &WrappingKey::from_node_key(b"key")).unwrap()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

impl Lab {
    /// Creates a bootstrapped cluster with member 1 only.
    pub(super) fn bootstrapped() -> Self {
        let mut lab = Self::new(vec![1]);
        lab.start(1);
        lab.bootstrap(1);
        lab
    }

    /// Creates a cluster with three initial members, none of which has announced its entry version.
    pub(super) fn bootstrapped_with_three() -> Self {
        let mut lab = Self::new(vec![1, 2, 3]);
        for member in 1..=3 {
            lab.start(member);
        }
        lab.until("one leads", |lab| lab.leader().is_some());
        let leader = lab.leader().unwrap();
        lab.bootstrap(leader);
        lab
    }

    fn bootstrap(&mut self, at: u64) {
        let request = bootstrap_request(&mut self.ids);
        self.write(at, request).unwrap();
    }

    fn new(initial_voters: Vec<u64>) -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            copies: 0,
            members: BTreeMap::new(),
            inputs: VecDeque::new(),
            mono_ns: 0,
            last_token: 0,
            replies: BTreeMap::new(),
            reads: BTreeMap::new(),
            ids: IdGen::from_number(7),
            initial_voters,
            cut: BTreeSet::new(),
            paused: BTreeSet::new(),
            late: Vec::new(),
            hung: BTreeSet::new(),
            stopped: BTreeMap::new(),
            snapshot_ticks: 0,
            snapshots: Vec::new(),
            sent_snapshots: Vec::new(),
        }
    }

    /// Creates a cluster with `members` voters, led by member 1.
    pub(super) fn with_voters(members: u64) -> Self {
        let mut lab = Self::bootstrapped();
        for member in 2..=members {
            lab.start(member);
            lab.change(1, MemberChange::AddLearner(member)).unwrap();
            lab.until("the learner has the state", |lab| {
                lab.applied(member) >= lab.applied(1)
            });
            lab.change(1, MemberChange::Promote(member)).unwrap();
        }
        assert_eq!(lab.leader(), Some(1));
        lab
    }

    pub(super) fn start(&mut self, id: u64) {
        let path = self.dir.path().join(id.to_string());
        let member = self.members.entry(id).or_insert(LabMember {
            path,
            running: None,
            withheld: Vec::new(),
        });
        let mut storage = open(&member.path, id);
        let is_initial = self.initial_voters.contains(&id);
        let first_voters: &[u64] = if is_initial { &self.initial_voters } else { &[] };
        let restored = restore(storage.restore().unwrap(), first_voters, &ProtobufCodec).unwrap();
        let seed = id * 31 + self.mono_ns;
        let config = MachineConfig {
            snapshot_every_entries: Some(60),
            snapshot_pause: std::time::Duration::ZERO,
            ..MachineConfig::new(id, seed, IdGen::from_number(seed))
        };
        let planning = Box::new(CorePlanning::new());
        let machine = StateMachine::new(config, Box::new(ProtobufCodec), planning, restored).unwrap();
        member.running = Some((machine, storage));
        self.inputs.push_back((id, Input::Tick));
        self.drain();
    }

    /// Kills a member, losing its unsynced writes.
    pub(super) fn kill(&mut self, id: u64) {
        let path = self.copy_of(id);
        let member = self.members.get_mut(&id).unwrap();
        member.running = None;
        member.withheld.clear();
        member.path = path;
        self.inputs.retain(|(to, _)| *to != id);
    }

    /// Copies the member's current files and returns the copy's path.
    pub(super) fn copy_of(&mut self, id: u64) -> PathBuf {
        self.copies += 1;
        let path = self.dir.path().join(format!("{id}-copy-{}", self.copies));
        copy(&self.members[&id].path, &path);
        path
    }

    pub(super) fn replace_files(&mut self, id: u64, path: PathBuf) {
        self.members.get_mut(&id).unwrap().path = path;
    }

    pub(super) fn machine(&self, id: u64) -> &StateMachine {
        let running = self.members.get(&id).and_then(|member| member.running.as_ref());
        &running.expect("the member runs").0
    }

    /// Returns the number of entries in the member's log file.
    pub(super) fn log_length(&mut self, id: u64) -> usize {
        let (_, storage) = self.members.get_mut(&id).unwrap().running.as_mut().unwrap();
        storage.restore().unwrap().entries.len()
    }

    pub(super) fn now(&self) -> Now {
        Now {
            mono_ns: self.mono_ns,
            wall: WallTime(i64::try_from(self.mono_ns).unwrap()),
        }
    }

    pub(super) fn applied(&self, id: u64) -> u64 {
        self.machine(id).applied()
    }

    /// Returns the established leader with the highest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let running = self.members.iter().filter_map(|(id, member)| {
            let (machine, _) = member.running.as_ref()?;
            machine.is_established().then(|| (machine.term(), *id))
        });
        running.max().map(|(_, id)| id)
    }

    pub(super) fn has_service(&self, id: u64, name: &str) -> bool {
        self.machine(id).view().service_by_name(name).is_some()
    }

    pub(super) fn tick(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.mono_ns += u64::try_from(TICK.as_nanos()).unwrap();
            let now = self.mono_ns;
            let delivered = self.snapshots.extract_if(.., |(at, _)| *at <= now);
            let delivered: Vec<Message> = delivered.map(|(_, message)| message).collect();
            for message in delivered {
                self.deliver(message);
            }
            let members = self.members.keys().copied();
            let members: Vec<u64> = members.filter(|id| !self.paused.contains(id)).collect();
            self.inputs
                .extend(members.into_iter().map(|member| (member, Input::Tick)));
            self.drain();
        }
    }

    /// Advances the clocks of all members at once, and then ticks.
    pub(super) fn skip(&mut self, duration: std::time::Duration) {
        self.mono_ns += u64::try_from(duration.as_nanos()).unwrap();
        self.tick(2);
    }

    /// Ticks until `done` holds and returns the number of ticks.
    pub(super) fn until(&mut self, description: &str, mut done: impl FnMut(&Self) -> bool) -> u32 {
        for ticks in 0..TIMEOUT_TICKS {
            if done(self) {
                return ticks;
            }
            self.tick(1);
        }
        panic!("timed out waiting until {description}");
    }

    pub(super) fn write(&mut self, at: u64, request: Request) -> Result<Response, ProposeError> {
        let request = Box::new(request);
        let id = None;
        self.request(at, |token| Input::Propose { token, request, id })
    }

    /// Records a member's supported entry version.
    pub(super) fn announce(&mut self, at: u64, member: u64, entry_version: u32) {
        let node = Box::new(manager(&mut self.ids, member, entry_version));
        let hostname = String::new();
        let address = String::new();
        let joining = Request::AddNode {
            node,
            hostname,
            address,
        };
        self.write(at, joining).unwrap();
    }

    pub(super) fn create(&mut self, at: u64, name: &str) -> Result<Response, ProposeError> {
        self.write(at, service(name))
    }

    /// Creates `count` services with unique names.
    pub(super) fn fill(&mut self, at: u64, count: u32) {
        for _ in 0..count {
            let name = format!("filler-{}", self.last_token);
            self.create(at, &name).unwrap();
        }
    }

    pub(super) fn change(&mut self, at: u64, change: MemberChange) -> Result<Response, ProposeError> {
        let force = false;
        self.request(at, |token| Input::ChangeMembers { token, change, force })
    }

    /// Submits a request and waits for its reply.
    pub(super) fn request(
        &mut self,
        at: u64,
        input: impl FnOnce(Token) -> Input,
    ) -> Result<Response, ProposeError> {
        let token = self.submit(at, input);
        self.until("there is an answer", |lab| lab.replies.contains_key(&token));
        self.replies.remove(&token).unwrap()
    }

    /// Submits a request without waiting.
    pub(super) fn submit(&mut self, at: u64, input: impl FnOnce(Token) -> Input) -> Token {
        self.last_token += 1;
        let token = Token(self.last_token);
        self.inputs.push_back((at, input(token)));
        self.drain();
        token
    }

    pub(super) fn reply(&self, token: Token) -> Option<&Result<Response, ProposeError>> {
        self.replies.get(&token)
    }

    pub(super) fn read(&self, token: Token) -> Option<&Result<StoreView, ReadError>> {
        self.reads.get(&token)
    }

    pub(super) fn input(&mut self, at: u64, input: Input) {
        self.inputs.push_back((at, input));
        self.drain();
    }

    /// Repairs a hanging disk and completes its pending writes.
    pub(super) fn repair_disk(&mut self, id: u64) {
        self.hung.remove(&id);
        let member = self.members.get_mut(&id).unwrap();
        for batch in std::mem::take(&mut member.withheld) {
            self.persist(id, batch);
        }
        self.drain();
    }

    /// Feeds all inputs to a member before any of their effects are delivered.
    pub(super) fn input_together(&mut self, at: u64, inputs: impl IntoIterator<Item = Input>) {
        self.inputs.extend(inputs.into_iter().map(|input| (at, input)));
        self.drain();
    }

    fn drain(&mut self) {
        while let Some((id, input)) = self.inputs.pop_front() {
            let now = self.now();
            let member = self.members.get_mut(&id);
            let Some((machine, _)) = member.and_then(|member| member.running.as_mut()) else {
                continue;
            };
            for output in machine.step(input, now) {
                self.perform(id, output);
            }
        }
    }

    fn perform(&mut self, id: u64, output: Output) {
        match output {
            Output::Persist(batch) => self.persist(id, *batch),
            Output::SaveSnapshot(job) => {
                let saved = SavedSnapshot {
                    index: job.index,
                    term: job.term,
                    conf_state: job.conf_state.clone(),
                    data: ProtobufCodec.encode_snapshot(&job.store.export()),
                };
                let (_, storage) = self.members.get_mut(&id).unwrap().running.as_mut().unwrap();
                storage.save_snapshot(&saved).unwrap();
                self.inputs.push_back((
                    id,
                    Input::SnapshotSaved {
                        index: job.index,
                        bytes: saved.data.len(),
                    },
                ));
            }
            Output::EncodeSnapshot(job) => {
                let snapshot = Box::new(job.encode(&ProtobufCodec));
                self.inputs.push_back((id, Input::SnapshotEncoded(snapshot)));
            }
            Output::Send(messages) => messages.into_iter().for_each(|message| self.send(message)),
            Output::Reply { token, result } => {
                self.replies.insert(token, result);
            }
            Output::Read { token, result } => {
                let view = result.map(|()| self.machine(id).view());
                self.reads.insert(token, view);
            }
            Output::Peer { to, message } => self.inputs.push_back((to, Input::Peer { from: id, message })),
            Output::Stopped(reason) => {
                self.stopped.insert(id, reason);
            }
            Output::Dropped { index, reason } => panic!("entry {index} had no effect: {reason}"),
            Output::Events(_)
            | Output::Resync
            | Output::Opening { .. }
            | Output::Assignments { .. }
            | Output::ReportsTaken { .. }
            | Output::Leader { .. } => {}
        }
    }

    fn persist(&mut self, id: u64, batch: PersistBatch) {
        let member = self.members.get_mut(&id).unwrap();
        if self.hung.contains(&id) {
            member.withheld.push(batch);
            return;
        }
        let number = batch.number;
        member.running.as_mut().unwrap().1.write(&[batch]).unwrap();
        self.inputs.push_back((id, Input::Persisted { number }));
    }

    fn send(&mut self, message: Message) {
        if message.get_msg_type() != MessageType::MsgSnapshot {
            self.deliver(message);
            return;
        }
        let index = message.get_snapshot().get_metadata().index;
        self.sent_snapshots.push((message.to, index));
        if self.snapshot_ticks == 0 {
            self.deliver(message);
        } else {
            let transfer_ns = u64::try_from(TICK.as_nanos()).unwrap() * u64::from(self.snapshot_ticks);
            self.snapshots.push((self.mono_ns + transfer_ns, message));
        }
    }

    fn deliver(&mut self, message: Message) {
        let from = message.from;
        let to = message.to;
        if self.paused.contains(&to) {
            self.late.push(message);
            return;
        }
        let is_running = self
            .members
            .get(&to)
            .is_some_and(|member| member.running.is_some());
        let delivered = is_running && !self.cut.contains(&from) && !self.cut.contains(&to);
        if message.get_msg_type() == MessageType::MsgSnapshot {
            self.inputs.push_back((
                from,
                Input::SnapshotSent {
                    member: to,
                    delivered,
                },
            ));
        }
        if delivered {
            self.inputs.push_back((to, Input::Raft(Box::new(message))));
        }
    }
}

fn bootstrap_request(ids: &mut IdGen) -> Request {
    let cluster = Cluster {
        id: ClusterId::mint(ids),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        status: ClusterStatus::default(),
    };
    Request::Bootstrap {
        cluster: Box::new(cluster),
        node: Box::new(manager(ids, 1, 0)),
    }
}

/// Returns a member's node with its supported entry version.
fn manager(ids: &mut IdGen, raft_id: u64, entry_version: u32) -> Node {
    Node {
        id: NodeId::mint(ids),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: Role::Manager,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: Some(ManagerStatus {
            raft_id,
            address: format!("10.0.0.{raft_id}:2377"),
            entry_version,
        }),
        key_digest: None,
        root_step: 0,
    }
}

pub(super) fn service(name: &str) -> Request {
    let container = ContainerSpec {
        image: "busybox".to_owned(),
        ..ContainerSpec::default()
    };
    let spec = ServiceSpec {
        name: name.to_owned(),
        labels: Labels::new(),
        mode: Mode::Replicated { replicas: 0 },
        task: TaskSpec {
            container,
            ..TaskSpec::default()
        },
        ports: Vec::new(),
        ..ServiceSpec::default()
    };
    Request::CreateService { spec }
}
