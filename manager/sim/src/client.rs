//! Simulated users. They issue writes, each with a request id, and retry until they get a
//! definite result.
//!
//! Updates are based on an arbitrary member's state, which may be stale. A stale update must be rejected.

mod networks;

use super::{
    operator::{self, Operator},
    rng::Rng,
};
use shoal_core::{
    model::{
        AddressPools, AutomationSpec, Availability, Bytes, Cluster, ClusterId, ClusterSpec, ClusterStatus,
        ContainerSpec, CpuNanos, Dependency, FailureAction, IdGen, Labels, Meta, Mode, Mount, MountSource,
        Node, NodeId, NodeSpec, NodeState, NodeStatus, Placement, RequestId, Resources, RestartCondition,
        RestartPolicy, Role, RoutingSpec, Service, ServiceSpec, StackSpec, StartCondition, TaskSpec,
        Timestamp, UpdateConfig, UpdateOrder, WallTime,
    },
    request::{Request, Response, rejection::RejectionCode},
    store::StoreView,
};
use shoal_machine::ProposeError;
use std::{collections::VecDeque, time::Duration};

#[derive(Debug)]
pub(super) struct Client {
    ids: IdGen,
    script: VecDeque<Request>,
    pub(super) pending: Option<Operation>,
    number: u64,
    /// The number of objects created so far, used for unique names.
    created: u64,
    /// Generates this user's requests, if the user is the operator.
    pub(super) operator: Option<Operator>,
}

/// A pending write.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) id: RequestId,
    pub(super) request: Request,
    pub(super) issued_at: u64,
    pub(super) tried_at: u64,
}

/// The user's interpretation of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Done,
    Refused,
    TryAgain,
}

impl Client {
    pub(super) fn new(ids: IdGen, number: u64) -> Self {
        Self {
            ids,
            number,
            script: VecDeque::new(),
            pending: None,
            created: 0,
            operator: None,
        }
    }

    /// Creates a user that first bootstraps a cluster with these nodes.
    pub(super) fn bootstrapping(mut ids: IdGen, nodes: &[NodeId]) -> Self {
        let cluster = Cluster {
            id: ClusterId::mint(&mut ids),
            meta: Meta::default(),
            spec: ClusterSpec {
                // Six addresses per subnet, so that networks have to grow.
                pools: AddressPools {
                    v4_subnet_length: 29,
                    ..AddressPools::default()
                },
                ..ClusterSpec::default()
            },
            status: ClusterStatus::default(),
        };
        let first = node(NodeId::mint(&mut ids), Role::Manager);
        let mut client = Self::new(ids, 0);
        client.script.push_back(Request::Bootstrap {
            cluster: Box::new(cluster),
            node: Box::new(first),
        });
        for id in nodes {
            let node = Box::new(node(id.clone(), Role::Worker));
            client.script.push_back(add_node_request(node));
        }
        client
    }

    /// Returns the next write, based on `view`. If `calm` is set, only the queued writes in `script` are
    /// issued, and no random ones.
    pub(super) fn next(
        &mut self,
        view: &StoreView,
        rng: &mut Rng,
        now: u64,
        calm: bool,
    ) -> Option<Operation> {
        let request = match self.script.pop_front() {
            Some(request) => request,
            None if calm => return None,
            None => match &self.operator {
                Some(operator) => operator.next(view, &mut self.ids, rng)?,
                None => self.random_request(view, rng)?,
            },
        };
        let operation = Operation {
            id: RequestId::mint(&mut self.ids),
            request,
            issued_at: now,
            tried_at: now,
        };
        self.pending = Some(operation.clone());
        Some(operation)
    }

    /// Handles a permanent rejection. Writes that the cluster needs (bootstrap, adding a node) are queued
    /// again.
    pub(super) fn handle_rejection(&mut self, operation: &Operation) {
        self.pending = None;
        if matches!(
            operation.request,
            Request::AddNode { .. } | Request::Bootstrap { .. }
        ) {
            self.script.push_front(operation.request.clone());
        }
    }

    /// Makes every node active again so that the cluster can converge.
    pub(super) fn activate_nodes(&mut self, view: &StoreView) {
        for node in view
            .nodes()
            .filter(|node| node.spec.availability != Availability::Active)
        {
            let spec = NodeSpec {
                availability: Availability::Active,
                ..node.spec.clone()
            };
            let reference = node.id.to_string();
            self.script.push_back(Request::UpdateNode {
                reference,
                version: node.meta.version,
                spec,
            });
        }
    }

    /// Queues requests, which are sent even after the faults have stopped.
    pub(super) fn queue(&mut self, requests: impl IntoIterator<Item = Request>) {
        self.script.extend(requests);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_none() && self.script.is_empty()
    }

    /// Classifies a reply. Returns an error if the reply violates an invariant.
    pub(super) fn classify(
        &self,
        operation: &Operation,
        result: &Result<Response, ProposeError>,
    ) -> Result<Verdict, String> {
        match result {
            Ok(_) => Ok(Verdict::Done),
            Err(ProposeError::Refused(refusal)) => {
                let has_unique_name = matches!(
                    operation.request,
                    Request::CreateService { .. }
                        | Request::CreateNetwork { .. }
                        | Request::Bootstrap { .. }
                        | Request::DeployStack { .. }
                        | Request::DeployProject { .. }
                );
                // A conflict on a unique name means that a retry was applied twice. Conflicts on ports and
                // subnets are excluded, since other users may have taken those.
                let shared = refusal
                    .field
                    .as_ref()
                    .is_some_and(|field| field.contains("ports[") || field.contains("subnets["));
                // Such a stack would never exist, so its features would go untested.
                let is_deploy = matches!(
                    operation.request,
                    Request::DeployStack { .. } | Request::DeployProject { .. }
                );
                if is_deploy
                    && refusal.code == RejectionCode::Invalid
                    && refusal.field.is_some()
                    && self.operator.is_some()
                {
                    return Err(format!("the operator's stack is invalid: {refusal}"));
                }
                if refusal.code == RejectionCode::Conflict && has_unique_name && !shared {
                    return Err(format!("request {} took effect twice: {refusal}", operation.id));
                }
                Ok(Verdict::Refused)
            }
            Err(_) => Ok(Verdict::TryAgain),
        }
    }

    fn random_request(&mut self, view: &StoreView, rng: &mut Rng) -> Option<Request> {
        let services: Vec<_> = view.services().filter(|it| !operator::is_managed(it)).collect();
        let service = rng.pick(&services).map(|service| Service::clone(service));
        match rng.between(0, 100) {
            0..30 if services.len() < 8 => Some(Request::CreateService {
                spec: self.service(view, rng),
            }),
            0..50 => service.map(|service| scale(&service, rng)),
            50..70 => service.map(|service| update(service, view, rng)),
            70..78 => service.map(|service| Request::RemoveService {
                reference: service.id.to_string(),
            }),
            78..88 => node_request(view, rng),
            88..95 => self.network_request(view, rng),
            _ => Some(self.stack(rng)),
        }
    }

    fn service(&mut self, view: &StoreView, rng: &mut Rng) -> ServiceSpec {
        self.created += 1;
        let name = format!("service-{}-{}", self.number, self.created);
        let mode = if rng.chance(150) {
            Mode::Global
        } else {
            Mode::Replicated {
                replicas: random_u32(rng, 1, 6),
            }
        };
        let mut spec = service_spec(name, mode, rng);
        networks::join(&mut spec, view, rng);
        spec
    }

    fn network_request(&mut self, view: &StoreView, rng: &mut Rng) -> Option<Request> {
        if rng.chance(300) {
            return networks::remove_request(view, rng);
        }
        self.created += 1;
        networks::create_request(view, (self.number, self.created), rng)
    }

    fn stack(&mut self, rng: &mut Rng) -> Request {
        self.created += 1;
        let name = format!("stack-{}-{}", self.number, self.created);
        let networks = networks::stack_networks(&name, rng);
        let services = (0..rng.between(1, 4))
            .map(|number| {
                let mode = Mode::Replicated {
                    replicas: random_u32(rng, 1, 3),
                };
                let mut spec = service_spec(format!("{name}_part-{number}"), mode, rng);
                spec.task.networks = networks::uses(networks.keys());
                spec.depends_on = dependencies(number);
                (format!("part-{number}"), spec)
            })
            .collect();
        Request::DeployStack {
            spec: StackSpec {
                name,
                services,
                networks,
                ..StackSpec::default()
            },
            prune: false,
        }
    }
}

/// Makes each service of a stack depend on the previous one.
fn dependencies(part: u64) -> Vec<Dependency> {
    let dependency = |before| Dependency {
        service: format!("part-{before}"),
        restart: false,
        condition: if part.is_multiple_of(2) {
            StartCondition::Started
        } else {
            StartCondition::Healthy
        },
    };
    part.checked_sub(1).map(dependency).into_iter().collect()
}

pub(super) fn random_u32(rng: &mut Rng, low: u64, high: u64) -> u32 {
    u32::try_from(rng.between(low, high)).unwrap_or(1)
}

fn service_spec(name: String, mode: Mode, rng: &mut Rng) -> ServiceSpec {
    let mut placement = Placement::default();
    if rng.chance(150) {
        placement.constraints.push("engine.labels.zone==a".to_owned());
    }
    if rng.chance(50) {
        placement
            .constraints
            .push("engine.labels.zone==nowhere".to_owned());
    }
    if rng.chance(150) {
        placement.max_replicas_per_node = 1;
    }
    let delay = rng
        .chance(700)
        .then(|| Duration::from_millis(rng.between(0, 3000)));
    let condition = if rng.chance(800) {
        RestartCondition::Any
    } else {
        RestartCondition::OnFailure
    };
    ServiceSpec {
        name,
        labels: Labels::from([("count".to_owned(), "0".to_owned())]),
        mode,
        task: TaskSpec {
            container: ContainerSpec {
                image: "busybox:1".to_owned(),
                mounts: delay.is_none().then(data_mount).into_iter().collect(),
                ..ContainerSpec::default()
            },
            networks: Vec::new(),
            reservations: Resources {
                cpu: CpuNanos(rng.between(0, 12) * 100_000_000),
                memory: Bytes(rng.between(0, 5) << 28),
            },
            placement,
            restart: RestartPolicy {
                condition,
                delay,
                ..RestartPolicy::default()
            },
            ..TaskSpec::default()
        },
        ports: networks::ports(rng),
        endpoint_mode: networks::endpoint_mode(rng),
        update: update_config(rng),
        depends_on: Vec::new(),
        own: None,
        docker_spec: String::new(),
        rollback: UpdateConfig::default(),
        routing: RoutingSpec::default(),
        automation: AutomationSpec::default(),
        lifecycle: Default::default(),
    }
}

/// Returns a mount of the volume that every simulated node reports.
fn data_mount() -> Mount {
    Mount {
        source: MountSource::volume(Some("data".to_owned()), false),
        target: "/data".to_owned(),
        read_only: false,
    }
}

fn update_config(rng: &mut Rng) -> UpdateConfig {
    let mut config = UpdateConfig {
        monitor: Duration::from_secs(1),
        ..UpdateConfig::default()
    };
    if rng.chance(300) {
        config.order = UpdateOrder::StartFirst;
        config.parallelism = random_u32(rng, 0, 3);
    }
    if rng.chance(300) {
        config.failure_action = FailureAction::Rollback;
    }
    config
}

fn scale(service: &Service, rng: &mut Rng) -> Request {
    Request::ScaleServices {
        scales: vec![(service.spec.name.clone(), random_u32(rng, 0, 7))],
    }
}

/// Increments the service's `count` label, and sometimes also creates a new revision.
fn update(service: Service, view: &StoreView, rng: &mut Rng) -> Request {
    let mut spec = service.spec;
    let count = spec
        .labels
        .get("count")
        .and_then(|text| text.parse::<u64>().ok())
        .unwrap_or(0);
    spec.labels.insert("count".to_owned(), (count + 1).to_string());
    if rng.chance(400) {
        spec.task
            .container
            .env
            .insert("ROUND".to_owned(), (count + 1).to_string());
    }
    if service.stack.is_none() && rng.chance(150) {
        networks::join(&mut spec, view, rng);
        spec.ports = networks::ports(rng);
    }
    Request::UpdateService {
        reference: spec.name.clone(),
        version: service.meta.version,
        spec,
        force: rng.chance(100),
    }
}

fn node_request(view: &StoreView, rng: &mut Rng) -> Option<Request> {
    let nodes: Vec<_> = view
        .nodes()
        .filter(|node| node.spec.role == Role::Worker)
        .collect();
    let node = rng.pick(&nodes)?;
    let availability = match rng.between(0, 4) {
        0 => Availability::Drain,
        1 => Availability::Pause,
        _ => Availability::Active,
    };
    let spec = NodeSpec {
        availability,
        ..node.spec.clone()
    };
    Some(Request::UpdateNode {
        reference: node.id.to_string(),
        version: node.meta.version,
        spec,
    })
}

/// Returns the request that adds a node.
pub(super) fn add_node_request(node: Box<Node>) -> Request {
    Request::AddNode {
        node,
        hostname: String::new(),
        address: String::new(),
    }
}

/// Returns a node that has not connected yet.
pub(super) fn node(id: NodeId, role: Role) -> Node {
    Node {
        id,
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role,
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
        manager: None,
        key_digest: None,
        root_step: 0,
    }
}
