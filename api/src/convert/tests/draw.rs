//! Generates values of every model type from a seed, with small sizes, every variant and extreme numbers.
//!
//! The same seed yields the same values, so a failure is reproducible. The values need not pass validation.

mod automation;
mod backup;
mod container;
mod memory;
mod network;
mod payload;
mod routing;
mod trust;
mod user;

use rand::{Rng, SeedableRng, rngs::StdRng};
use shoal_core::{
    model::{
        AddressPools, Availability, Bytes, Cluster, ClusterId, ClusterSpec, ClusterStatus, Completion,
        CpuNanos, DataId, Dependency, DesiredState, EndpointMode, FailureAction, GenericAmount, HostPath,
        IdGen, JoinTokens, ManagerStatus, Meta, Mode, NetworkUse, Node, NodeCondition, NodeDescription,
        NodeEncryption, NodeId, NodeProblem, NodeProblemKind, NodeSpec, NodeState, NodeStatus, Outcome,
        PathFault, Placement, Platform, PortMode, Preference, PreviousSpec, Protocol, PublishedPort, Quota,
        Removal, RequestId, Resources, RestartCondition, RestartHistory, RestartPolicy, Revision,
        RevisionKey, Role, RollbackOrigin, Service, ServiceEndpoint, ServiceId, ServiceLifecycle,
        ServiceSpec, Slot, Stack, StackId, StackNetwork, StackSpec, StandaloneSpec, StartCondition,
        StopOptions, Task, TaskId, TaskReason, TaskSpec, TaskState, TaskStatus, Timestamp, UpdateConfig,
        UpdateOrder, UpdateState, UpdateStatus, UsedData, UserNamespaceSupport, Version, VolumeNode, Wait,
        WaitCause, WaitCode, WallTime,
    },
    plan::dispatcher::{TaskAssignment, TaskReport},
    store::{Change, DigestCheck, ENTRY_VERSION, Entry, Object, RequestOutcome, StoreExport},
};
use std::{collections::BTreeMap, time::Duration};

pub(super) struct ValueGen {
    random: StdRng,
    ids: IdGen,
}

impl ValueGen {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            ids: IdGen::from_number(seed),
        }
    }

    fn number(&mut self) -> u64 {
        match self.random.random_range(0..4) {
            0 => 0,
            1 => u64::MAX,
            _ => self.random.random(),
        }
    }

    fn number_u32(&mut self) -> u32 {
        u32::try_from(self.number() & 0xffff_ffff).unwrap()
    }

    fn number_i64(&mut self) -> i64 {
        self.number().cast_signed()
    }

    fn number_i32(&mut self) -> i32 {
        self.number_u32().cast_signed()
    }

    pub(super) fn flag(&mut self) -> bool {
        self.random.random()
    }

    pub(super) fn text(&mut self) -> String {
        let letters = ["", "a", "web", "ü-\n", "ports[0]", "\u{1F40B}"];
        letters[self.random.random_range(0..letters.len())].repeat(self.random.random_range(0..3))
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.random.random_range(0..all.len())]
    }

    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flag().then(|| make(self))
    }

    fn list<T>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.random.random_range(0..3)).map(|_| make(self)).collect()
    }

    fn map<T>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> BTreeMap<String, T> {
        (0..self.random.random_range(0..3))
            .map(|_| (self.text(), make(self)))
            .collect()
    }

    fn labels(&mut self) -> BTreeMap<String, String> {
        self.map(Self::text)
    }

    fn duration(&mut self) -> Duration {
        Duration::from_nanos(self.number())
    }

    fn timestamp(&mut self) -> Timestamp {
        Timestamp(self.number())
    }

    fn wall(&mut self) -> WallTime {
        WallTime(self.number_i64())
    }

    fn meta(&mut self) -> Meta {
        Meta {
            version: Version(self.number()),
            created_at: self.wall(),
            updated_at: self.wall(),
        }
    }

    pub(super) fn task_id(&mut self) -> TaskId {
        TaskId::mint(&mut self.ids)
    }

    fn node_id(&mut self) -> NodeId {
        NodeId::mint(&mut self.ids)
    }

    fn service_id(&mut self) -> ServiceId {
        ServiceId::mint(&mut self.ids)
    }

    fn stack_id(&mut self) -> StackId {
        StackId::mint(&mut self.ids)
    }

    fn request_id(&mut self) -> RequestId {
        RequestId::mint(&mut self.ids)
    }

    fn cluster(&mut self) -> Cluster {
        Cluster {
            id: ClusterId::mint(&mut self.ids),
            meta: self.meta(),
            spec: ClusterSpec {
                name: self.text(),
                labels: self.labels(),
                task_history_limit: self.number_u32(),
                heartbeat_period: self.duration(),
                certificate_life: self.duration(),
                pools: AddressPools {
                    v4: self.list(Self::range_v4),
                    v4_subnet_length: self.random.random_range(0..=32),
                    v6: self.maybe(Self::range_v6),
                },
                allow_privileged: self.flag(),
                data_path_port: self.random.random(),
                snapshot_interval: self.number(),
                max_snapshots: self.number_u32(),
                autolock: self.flag(),
                legacy_admins: self.flag(),
                backup: self.maybe(Self::backup_policy),
                external_cas: self.list(|d| shoal_core::model::ExternalCa {
                    url: d.text(),
                    certificate: d.text(),
                }),
                routing: self.routing_settings(),
                dashboard_host: self.text(),
                default_pids_limit: self.maybe(Self::number),
                operator_userns: self.flag(),
                trash_period: self.maybe(Self::duration),
                is_implicit: self.flag(),
            },
            status: ClusterStatus {
                root_certificate: self.text(),
                sealed_root_key: self.text().into_bytes(),
                unlock_key: self.text(),
                join_tokens: JoinTokens {
                    worker: self.text(),
                    manager: self.text(),
                },
                epoch: self.number(),
                removed_nodes: self.maybe(|d| (d.node_id(), d.wall())).into_iter().collect(),
                backup: self.backup_status(),
                backup_warnings: self.list(Self::text),
                incarnations: self.list(Self::incarnation),
                hold: self.maybe(|d| shoal_core::model::Hold {
                    backup_time: d.wall(),
                    restored_at: d.wall(),
                }),
                acme_account: self.maybe(Self::acme_account),
                alerts: self.map(Self::alert_receiver),
                addresses: self
                    .list(|d| (d.address(), d.floating_address()))
                    .into_iter()
                    .collect(),
                trust: self.trust(),
                quotas: self.map(|d| Quota {
                    memory: d.maybe(|d| Bytes(d.number())),
                    cpu: d.maybe(|d| CpuNanos(d.number())),
                    replicas: d.maybe(Self::number_u32),
                }),
                stacks: self.map(Self::stack_memory),
            },
        }
    }

    fn conditions(&mut self) -> std::collections::BTreeSet<NodeCondition> {
        self.list(|d| d.pick(&NodeCondition::ALL)).into_iter().collect()
    }

    fn platform(&mut self) -> Platform {
        Platform {
            os: self.text(),
            arch: self.text(),
        }
    }

    fn resources(&mut self) -> Resources {
        Resources {
            cpu: CpuNanos(self.number()),
            memory: Bytes(self.number()),
        }
    }

    fn generic_amount(&mut self) -> GenericAmount {
        if self.flag() {
            GenericAmount::Count(self.number())
        } else {
            GenericAmount::Names(self.list(Self::text))
        }
    }

    fn node(&mut self) -> Node {
        Node {
            id: self.node_id(),
            meta: self.meta(),
            spec: NodeSpec {
                labels: self.labels(),
                role: self.pick(&[Role::Worker, Role::Manager]),
                availability: self.pick(&[Availability::Active, Availability::Pause, Availability::Drain]),
            },
            description: self.maybe(|d| NodeDescription {
                hostname: d.text(),
                platform: d.platform(),
                resources: d.resources(),
                generic: d.map(Self::generic_amount),
                devices: d.list(Self::text),
                engine_version: d.text(),
                model_version: d.number_u32(),
                data: d.map(Self::data_record),
                unlisted_volumes: d.list(Self::number).into_iter().collect(),
                remote_volumes: d.list(Self::text).into_iter().collect(),
                evicted_volumes: d.list(|d| (d.text(), d.text())).into_iter().collect(),
                has_adopted_volumes: d.flag(),
                released_data: d.list(|d| DataId::mint(&mut d.ids)).into_iter().collect(),
                conditions: d.conditions(),
                volume_drivers: d.list(Self::text).into_iter().collect(),
                host_paths: d.map(|d| {
                    d.pick(&[
                        HostPath::Missing,
                        HostPath::Present,
                        HostPath::Held,
                        HostPath::Project,
                    ])
                }),
                engine_labels: d.labels(),
                address: d.text(),
                routes: d.list(Self::range),
                problems: d.list(Self::node_problem),
                volumes: d.list(Self::text).into_iter().collect(),
                encryption: d.maybe(|d| NodeEncryption {
                    key: d.public_key(),
                    next_key: d.maybe(Self::public_key),
                    userspace: d.flag(),
                }),
                paths: d
                    .list(|d| {
                        let fault = d.pick(&[PathFault::Blocked, PathFault::Lossy, PathFault::Slow]);
                        (d.address(), fault)
                    })
                    .into_iter()
                    .collect(),
                filling_service: d.maybe(Self::service_id),
                user_namespaces: d.maybe(|d| UserNamespaceSupport {
                    obstacle: d.maybe(Self::text),
                }),
                upgraded_at: d.maybe(Self::timestamp),
            }),
            status: NodeStatus {
                state: self.pick(&[NodeState::Unknown, NodeState::Ready, NodeState::Down]),
                message: self.text(),
                since: self.wall(),
                at: self.timestamp(),
                avoided: self.flag(),
                awaits_managers: self.flag(),
            },
            manager: self.maybe(|d| ManagerStatus {
                raft_id: d.number(),
                address: d.text(),
                entry_version: d.number_u32(),
            }),
            key_digest: self.maybe(|d| d.random.random()),
            root_step: self.number(),
        }
    }

    fn task_spec(&mut self) -> TaskSpec {
        TaskSpec {
            container: self.container(),
            networks: self.list(|d| NetworkUse {
                network: d.text(),
                aliases: d.list(Self::text),
                addresses: d.addresses(),
                mac_address: d.maybe(Self::mac_address),
                links: d.list(|d| (d.text(), d.text())),
                options: d.labels(),
            }),
            reservations: self.resources(),
            generic_reservations: self.map(Self::number),
            placement: Placement {
                constraints: self.list(Self::text),
                preferences: self.list(|d| Preference::Spread(d.text())),
                max_replicas_per_node: self.number_u32(),
                platforms: self.list(Self::platform),
                selected_platforms: self.list(Self::platform),
            },
            restart: RestartPolicy {
                condition: self.pick(&[
                    RestartCondition::None,
                    RestartCondition::OnFailure,
                    RestartCondition::Any,
                ]),
                delay: self.maybe(Self::duration),
                max_attempts: self.maybe(Self::number_u32),
                window: self.maybe(Self::duration),
            },
            force_update: self.number(),
        }
    }

    fn ports(&mut self) -> Vec<PublishedPort> {
        self.list(|d| PublishedPort {
            published_last: d.random.random(),
            target: d.random.random(),
            published: d.random.random(),
            protocol: d.pick(&[Protocol::Tcp, Protocol::Udp, Protocol::Sctp]),
            mode: d.pick(&[PortMode::Host, PortMode::Ingress]),
            // A wildcard needs format 18 although its field is older, which the test of formats cannot tell.
            host_ip: d.maybe(Self::address).filter(|address| !address.is_unspecified()),
        })
    }

    fn update_config(&mut self) -> UpdateConfig {
        UpdateConfig {
            parallelism: self.number_u32(),
            delay: self.duration(),
            monitor: self.duration(),
            failure_action: self.pick(&[
                FailureAction::Pause,
                FailureAction::Continue,
                FailureAction::Rollback,
            ]),
            max_failure_ratio_permille: self.number_u32(),
            order: self.pick(&[UpdateOrder::StopFirst, UpdateOrder::StartFirst]),
        }
    }

    fn service_spec(&mut self) -> ServiceSpec {
        let replicas = self.number_u32();
        let concurrent = self.number_u32();
        let job = Mode::ReplicatedJob {
            completions: replicas,
            concurrent,
        };
        ServiceSpec {
            name: self.text(),
            labels: self.labels(),
            mode: self.pick(&[Mode::Global, Mode::GlobalJob, Mode::Replicated { replicas }, job]),
            task: self.task_spec(),
            ports: self.ports(),
            endpoint_mode: self.pick(&[EndpointMode::Vip, EndpointMode::DnsRoundRobin]),
            update: self.update_config(),
            rollback: self.update_config(),
            depends_on: self.list(|d| Dependency {
                service: d.text(),
                restart: d.flag(),
                condition: d.pick(&[
                    StartCondition::Started,
                    StartCondition::Healthy,
                    StartCondition::Completed,
                ]),
            }),
            own: self.maybe(|d| StandaloneSpec {
                node: d.node_id(),
                listed: d.flag(),
                unless_stopped: d.flag(),
                earlier_tasks: d.number(),
                awaits_client: d.flag(),
                created_with: d.text(),
                node_scoped: d.flag(),
            }),
            docker_spec: self.text(),
            routing: self.routing(),
            automation: self.automation(),
            lifecycle: self.lifecycle(),
        }
    }

    fn service(&mut self) -> Service {
        Service {
            id: self.service_id(),
            meta: self.meta(),
            spec: self.service_spec(),
            revision: self.number(),
            stack: self.maybe(Self::stack_id),
            endpoint: ServiceEndpoint {
                networks: self.list(Self::resolved_use),
                vips: self.list(Self::attachment),
                ports: self.ports(),
                reserved: self.list(Self::attachment),
            },
            update: self.maybe(|d| UpdateStatus {
                state: d.pick(&[
                    UpdateState::Updating,
                    UpdateState::Paused,
                    UpdateState::Completed,
                    UpdateState::RollingBack,
                    UpdateState::RollbackPaused,
                    UpdateState::RolledBack,
                ]),
                message: d.text(),
                revision: d.number(),
                since: d.timestamp(),
                started_at: d.wall(),
                finished_at: d.maybe(Self::wall),
                monitor_until: d.maybe(Self::timestamp),
                canary: d.maybe(Self::canary_status),
                moved_routes: d.list(Self::route),
                rollback_origin: d.maybe(|d| d.pick(&[RollbackOrigin::User, RollbackOrigin::Updater])),
                blocked: d.maybe(Self::text),
            }),
            payloads: self.list(Self::payload_key),
            awaits_dependencies: self.flag(),
            previous_revision: self.maybe(Self::number),
            volume_nodes: self
                .list(|d| {
                    let at = VolumeNode {
                        node: d.node_id(),
                        volumes: d.list(Self::text).into_iter().collect(),
                    };
                    (d.number_u32(), at)
                })
                .into_iter()
                .collect(),
            pending: self.maybe(Self::pending_change),
            release: self.release(),
            removal: self.maybe(|d| Removal {
                after: d.list(Self::service_id).into_iter().collect(),
                until: d.timestamp(),
            }),
            automation: self.automation_status(),
            previous_spec: self.maybe(Self::previous_spec),
        }
    }

    fn previous_spec(&mut self) -> PreviousSpec {
        let spec = self.service_spec();
        PreviousSpec {
            revision: self.number(),
            labels: spec.labels,
            mode: spec.mode,
            ports: spec.ports,
            endpoint_mode: spec.endpoint_mode,
            update: spec.update,
            rollback: spec.rollback,
            docker_spec: spec.docker_spec,
            publish_from: spec.routing.publish_from,
            lifecycle: spec.lifecycle,
        }
    }

    pub(super) fn service_object(&mut self) -> Object {
        self.service().into()
    }

    fn revision(&mut self) -> Revision {
        Revision {
            key: RevisionKey {
                service: self.service_id(),
                number: self.number(),
            },
            meta: self.meta(),
            task: self.task_spec(),
            ports: self.ports(),
            networks: self.list(Self::resolved_use),
            payloads: self.list(Self::payload_key),
            docker_spec: self.text(),
            publish_from: self.routing().publish_from,
            outcome: self.pick(&[Outcome::Unproven, Outcome::Failed, Outcome::Good]),
            completion: self.maybe(|d| Completion {
                data: d.list(|d| UsedData {
                    name: d.text(),
                    id: d.maybe(|d| DataId::mint(&mut d.ids)),
                }),
            }),
        }
    }

    fn state(&mut self) -> TaskState {
        use TaskState as S;
        self.pick(&[
            S::New,
            S::Pending,
            S::Assigned,
            S::Accepted,
            S::Preparing,
            S::Ready,
            S::Starting,
            S::Running,
            S::Complete,
            S::Shutdown,
            S::Failed,
            S::Rejected,
            S::Remove,
            S::Orphaned,
        ])
    }

    fn lifecycle(&mut self) -> ServiceLifecycle {
        ServiceLifecycle {
            stopped_replicas: self.maybe(Self::number_u32),
            finishes: self.flag(),
            run_of: self.maybe(Self::text),
            hook_of: self.maybe(Self::text),
            is_removed_at_end: self.flag(),
        }
    }

    fn node_problem(&mut self) -> NodeProblem {
        NodeProblem {
            what: self.text(),
            remedy: self.text(),
            kind: self.maybe(|d| d.pick(&[NodeProblemKind::UnpublishedPort, NodeProblemKind::DistantPeer])),
            condition: self.maybe(|d| d.pick(&NodeCondition::ALL)),
            port: self.ports().pop(),
            peer: self.maybe(|d| std::net::Ipv4Addr::from(d.number_u32()).into()),
            peer_may_be_dead: self.flag(),
        }
    }

    fn wait(&mut self) -> Wait {
        Wait {
            code: self.pick(&WaitCode::ALL),
            since: self.timestamp(),
            detail: self.text(),
            cause: self
                .maybe(|d| d.pick(&[WaitCause::NodeLost, WaitCause::ScaledToZero, WaitCause::Replaced])),
            blocker: self.maybe(Self::task_id),
        }
    }

    fn status(&mut self) -> TaskStatus {
        TaskStatus {
            has_anonymous_volumes: self.flag(),
            listening: self
                .list(|d| (u16::try_from(d.number() % 65_536).unwrap(), d.flag()))
                .into_iter()
                .collect(),
            state: self.state(),
            attempt: self.number_u32(),
            message: self.text(),
            error: self.maybe(Self::text),
            exit_code: self.maybe(Self::number_i32),
            container: self.maybe(Self::text),
            pid: self.maybe(Self::number_u32),
            at: self.timestamp(),
            wall: self.wall(),
            started: self.maybe(Self::timestamp),
            reason: self.maybe(|d| {
                d.pick(&[
                    TaskReason::ContainerLost,
                    TaskReason::NodeShutdown,
                    TaskReason::KilledByUser,
                    TaskReason::OutOfMemory,
                    TaskReason::Unhealthy,
                    TaskReason::CheckPassing,
                    TaskReason::CheckFailing,
                    TaskReason::CheckPending,
                    TaskReason::Paused,
                ])
            }),
            oom_kills: self.number_u32(),
        }
    }

    fn task(&mut self) -> Task {
        use DesiredState as D;
        let replica = Slot::Replica(self.number_u32());
        Task {
            id: self.task_id(),
            meta: self.meta(),
            service: self.service_id(),
            revision: self.number(),
            slot: if self.flag() {
                replica
            } else {
                Slot::Node(self.node_id())
            },
            node: self.maybe(Self::node_id),
            attachments: self.list(Self::attachment),
            generic: self.map(Self::generic_amount),
            network_container: self.maybe(Self::text),
            desired: self.pick(&[D::Ready, D::Running, D::Shutdown, D::Remove]),
            status: self.status(),
            not_before: self.maybe(Self::timestamp),
            run: self.number(),
            dismissed: self.flag(),
            is_provisional: self.flag(),
            sequence: self.number(),
            restarts: RestartHistory {
                count: self.number_u32(),
                streak: self.number_u32(),
                recent: self.list(Self::timestamp),
            },
            wait: self.maybe(Self::wait),
            stop: StopOptions {
                grace: self.maybe(Self::duration),
                signal: self.maybe(Self::text),
            },
        }
    }

    fn stack(&mut self) -> Stack {
        Stack {
            id: self.stack_id(),
            meta: self.meta(),
            history: self.list(Self::stack_revision),
            deployed: self.list(|d| (d.service_id(), d.number())).into_iter().collect(),
            spec: StackSpec {
                name: self.text(),
                services: self.map(Self::service_spec),
                networks: self.map(|d| {
                    if d.flag() {
                        StackNetwork::Own(d.network_spec())
                    } else {
                        StackNetwork::External(d.text())
                    }
                }),
                secrets: self.map(Self::stack_payload),
                configs: self.map(Self::stack_payload),
                backups: self.stack_backups(),
                external_volumes: self.list(Self::text).into_iter().collect(),
            },
            revision: self.number(),
            maintenance: self.maybe(Self::maintenance),
            origin: self.maybe(Self::origin),
            deployed_at: self.maybe(Self::wall),
        }
    }

    pub(super) fn objects(&mut self) -> Vec<Object> {
        vec![
            self.cluster().into(),
            self.node().into(),
            self.service().into(),
            self.revision().into(),
            self.task().into(),
            self.stack().into(),
            self.network().into(),
            self.payload().into(),
            self.payload_version().into(),
            self.user().into(),
            self.backup_store().into(),
            self.cluster_volume().into(),
            self.volume_operation().into(),
            self.certificate().into(),
        ]
    }

    pub(super) fn assignment(&mut self) -> TaskAssignment {
        TaskAssignment {
            depends_on: self.list(Self::text).into_iter().collect(),
            task: self.task(),
            service_name: self.text(),
            stack_name: self.text(),
            spec: self.task_spec(),
            ports: self.ports(),
            networks: self.list(Self::resolved_use),
            payloads: self.list(Self::payload_key),
            service_labels: self.labels(),
            hold: self.duration(),
            standalone: self.flag(),
            data: self.map(|d| DataId::mint(&mut d.ids)),
            awaits_report: self.flag(),
            keeps_anonymous_volumes: self.flag(),
            writer_limits: shoal_core::data::volumes::writers::WriterLimits {
                undeclared: self.list(Self::text).into_iter().collect(),
                is_single: self.flag(),
                stops_first: self.flag(),
            },
            service_lifecycle: self.lifecycle(),
        }
    }

    pub(super) fn report(&mut self) -> TaskReport {
        TaskReport {
            task: self.task_id(),
            status: self.status(),
            wait: self.maybe(Self::wait),
        }
    }

    pub(super) fn entry(&mut self) -> Entry {
        let mut changes: Vec<Change> = self.objects().into_iter().map(Change::Put).collect();
        changes.extend(self.objects().iter().map(|object| Change::Delete(object.key())));
        Entry {
            epoch: self.number(),
            min_version: self.random.random_range(0..=1),
            term: self.number(),
            planned_after: self.number(),
            at: self.timestamp(),
            wall: self.wall(),
            request: self.maybe(Self::request_id),
            check: self.maybe(|d| DigestCheck {
                index: d.number(),
                version: d.number_u32(),
                digest: d.random.random(),
            }),
            changes,
        }
    }

    pub(super) fn export(&mut self) -> StoreExport {
        let objects = self.objects();
        StoreExport {
            epoch: self.number(),
            index: self.number(),
            last_effective: self.number(),
            now: self.timestamp(),
            version: self.random.random_range(0..=ENTRY_VERSION),
            digest_version: self.number_u32(),
            digest: self.random.random(),
            requests: self.list(|d| {
                let created = d.objects().first().map(Object::key);
                (
                    d.request_id(),
                    RequestOutcome {
                        index: d.number(),
                        at: d.maybe(Self::timestamp),
                        created: d.flag().then_some(created).flatten(),
                    },
                )
            }),
            objects,
        }
    }
}
