//! Benchmarks task placement by three state machines on thousands of nodes, on one thread without network or
//! disk.
//!
//! It uses the production state machine and planner. Messages are delivered instantly and writes count as
//! synced immediately. The caller measures the time.

mod fleet;

pub use fleet::Fleet;

use super::{
    client::{add_node_request, node},
    codec::PostcardCodec,
    network::MS,
};
use shoal_core::{
    model::{
        Bytes, Cluster, ClusterId, ClusterSpec, ClusterStatus, ContainerSpec, CpuNanos, IdGen, Labels, Meta,
        Mode, NodeDescription, NodeEncryption, NodeId, PublicKey, PublishedPort, Resources, Role,
        ServiceSpec, TaskSpec, TaskState, WallTime,
    },
    request::Request,
};
use shoal_machine::{
    CorePlanning, Input, MachineConfig, Now, Output, ProposeError, RestoreError, RestoredState, StateMachine,
    Token,
};
use std::collections::VecDeque;

/// Three state machines connected without latency.
#[derive(Debug)]
pub struct PlacementBench {
    machines: Vec<StateMachine>,
    inputs: VecDeque<(usize, Input)>,
    now: u64,
    last_token: u64,
    ids: IdGen,
    /// The leader's outputs for sessions and watchers, if the caller collects them.
    collected: Option<Vec<Output>>,
    /// The error of the last failed write.
    pub last_error: Option<ProposeError>,
}

impl PlacementBench {
    /// Creates a three-member cluster with an established leader and `nodes` ready nodes.
    pub fn prepare(nodes: usize) -> Result<Self, RestoreError> {
        let machines = (1..=3)
            .map(|id| {
                let mut restored = RestoredState::default();
                restored.conf_state.voters = vec![1, 2, 3];
                let config = MachineConfig::new(id, id, IdGen::from_number(id));
                StateMachine::new(
                    config,
                    Box::new(PostcardCodec),
                    Box::new(CorePlanning::new()),
                    restored,
                )
            })
            .collect::<Result<Vec<_>, _>>()?;
        let mut cluster = Self {
            machines,
            inputs: VecDeque::new(),
            now: 0,
            last_token: 0,
            ids: IdGen::from_number(99),
            last_error: None,
            collected: None,
        };
        while cluster.leader().is_none() {
            cluster.tick();
        }
        cluster.bootstrap(nodes);
        Ok(cluster)
    }

    /// Creates a service and returns the number of its tasks that are assigned on every member.
    pub fn place(&mut self, name: &str, replicas: u32) -> usize {
        self.place_with_ports(name, replicas, Vec::new())
    }

    fn place_with_ports(&mut self, name: &str, replicas: u32, ports: Vec<PublishedPort>) -> usize {
        let container = ContainerSpec {
            image: "busybox:1".to_owned(),
            ..ContainerSpec::default()
        };
        let reservations = Resources {
            cpu: CpuNanos(1_000_000),
            memory: Bytes(4 << 20),
        };
        let spec = ServiceSpec {
            name: name.to_owned(),
            labels: Labels::new(),
            mode: Mode::Replicated { replicas },
            task: TaskSpec {
                container,
                reservations,
                ..TaskSpec::default()
            },
            ports,
            ..ServiceSpec::default()
        };
        self.propose(Request::CreateService { spec });
        self.settle();
        let placed = |machine: &StateMachine| {
            let view = machine.view();
            let Some(service) = view.service_by_name(name) else {
                return 0;
            };
            view.tasks_of_service(&service.id)
                .filter(|task| task.status.state == TaskState::Assigned)
                .count()
        };
        self.machines.iter().map(placed).min().unwrap_or(0)
    }

    fn bootstrap(&mut self, nodes: usize) {
        let cluster = Cluster {
            id: ClusterId::mint(&mut self.ids),
            meta: Meta::default(),
            spec: ClusterSpec::default(),
            status: ClusterStatus::default(),
        };
        let first = node(NodeId::mint(&mut self.ids), Role::Manager);
        self.propose(Request::Bootstrap {
            cluster: Box::new(cluster),
            node: Box::new(first),
        });
        let workers: Vec<NodeId> = (0..nodes).map(|_| NodeId::mint(&mut self.ids)).collect();
        for id in &workers {
            self.propose(add_node_request(Box::new(node(id.clone(), Role::Worker))));
            self.settle();
        }
        let description = NodeDescription {
            resources: Resources {
                cpu: CpuNanos(64_000_000_000),
                memory: Bytes(1 << 40),
            },
            encryption: Some(NodeEncryption {
                key: PublicKey([7; 32]),
                next_key: None,
                userspace: false,
            }),
            model_version: shoal_core::store::ENTRY_VERSION,
            ..NodeDescription::default()
        };
        for node in workers {
            let description = Box::new(description.clone());
            self.inputs.push_back((
                self.leader().unwrap_or(0),
                Input::SessionOpened { node, description },
            ));
        }
        self.settle();
    }

    fn leader(&self) -> Option<usize> {
        self.machines.iter().position(StateMachine::is_established)
    }

    fn propose(&mut self, request: Request) {
        self.last_token += 1;
        let input = Input::Propose {
            token: Token(self.last_token),
            request: Box::new(request),
            id: None,
        };
        self.inputs.push_back((self.leader().unwrap_or(0), input));
    }

    fn tick(&mut self) {
        self.now += 50 * MS;
        self.inputs
            .extend((0..self.machines.len()).map(|index| (index, Input::Tick)));
        self.drain();
    }

    /// Runs until no work is left and a heartbeat has spread the commit index.
    fn settle(&mut self) {
        self.drain();
        while let Some(index) = self
            .leader()
            .filter(|index| self.machines[*index].next_deadline() == Some(0))
        {
            self.inputs.push_back((index, Input::Wake));
            self.drain();
        }
        self.tick();
        self.tick();
    }

    fn drain(&mut self) {
        while let Some((index, input)) = self.inputs.pop_front() {
            let now = Now {
                mono_ns: self.now,
                wall: WallTime(0),
            };
            for output in self.machines[index].step(input, now) {
                self.perform(index, output);
            }
        }
    }

    fn perform(&mut self, index: usize, output: Output) {
        match output {
            Output::Persist(batch) => {
                self.inputs
                    .push_back((index, Input::Persisted { number: batch.number }));
            }
            Output::SaveSnapshot(job) => {
                self.inputs.push_back((
                    index,
                    Input::SnapshotSaved {
                        index: job.index,
                        bytes: 0,
                    },
                ));
            }
            Output::Send(messages) => self.inputs.extend(messages.into_iter().map(|message| {
                let to = usize::try_from(message.to).unwrap_or(1) - 1;
                (to, Input::Raft(Box::new(message)))
            })),
            Output::Reply {
                result: Err(error), ..
            } => self.last_error = Some(error),
            other => {
                if let Some(collected) = &mut self.collected
                    && self.machines[index].is_established()
                {
                    collected.push(other);
                }
            }
        }
    }
}
