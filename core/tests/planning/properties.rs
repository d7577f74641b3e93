//! Property tests over random histories of user requests, node changes, worker progress and time.
//!
//! `World` checks every applied entry (no overcommitted node, no duplicate port, one live task per slot,
//! monotonic states, a code for every wait). This file adds three properties: an applied plan leaves nothing
//! to plan, even for a fresh planner; the same history produces the same bytes; and the cluster converges
//! once all faults are healed.

use super::world::{self, World};
use proptest::prelude::*;
use shoal_core::{model::*, plan::planner::PlannerInput, request::Request};
use std::{collections::BTreeSet, time::Duration};

/// One step of a history. Indices wrap around the number of existing objects.
#[derive(Clone, Debug)]
enum Step {
    Node {
        zone: u8,
        cpu: u8,
    },
    Availability(u8, u8),
    Label(u8, u8),
    Silence(u8),
    Reconnect(u8),
    Goodbye(u8),
    RemoveNode(u8),
    Create(Shape),
    Update(u8, Shape),
    Scale(u8, u8),
    Remove(u8),
    /// Rolls back to the previous revision, or to a numbered one that may not exist.
    Rollback(u8, u8),
    Work(u8),
    End {
        task: u8,
        how: u8,
    },
    Pass(u8),
    Budget(u8),
    TakeOver,
    /// Creates a network with a fixed subnet or one from the pools.
    Network(u8),
    RemoveNetwork(u8),
    /// Deploys a stack of up to two services, optionally with its own network.
    Stack {
        name: u8,
        shape: Shape,
        network: bool,
        prune: bool,
    },
    RemoveStack(u8),
    /// Delays the delivery of events to the worker sessions by this many log entries.
    DelayDelivery(u8),
    /// Drops a plan before it is committed.
    LosePlan,
}

/// A service's options. 0 means unset.
#[derive(Clone, Debug)]
struct Shape {
    replicas: u8,
    global: bool,
    job: bool,
    cpu: u8,
    port: u8,
    zone: u8,
    spread: bool,
    max_per_node: u8,
    restart: u8,
    /// A bit mask of the networks to attach to.
    networks: u8,
    /// Selects a fixed or a dynamic ingress port.
    publish: u8,
    dnsrr: bool,
    /// Bits for order, failure action, parallelism and delay.
    update: u8,
    /// The condition with which a stack's second service depends on the first.
    depends: u8,
}

fn shapes() -> impl Strategy<Value = Shape> {
    (
        0..6_u8,
        prop::bool::weighted(0.2),
        0..4_u8,
        0..3_u8,
        0..3_u8,
        any::<bool>(),
        0..3_u8,
        0..6_u8,
        (
            0..16_u8,
            0..4_u8,
            any::<bool>(),
            any::<u8>(),
            0..4_u8,
            prop::bool::weighted(0.3),
        ),
    )
        .prop_map(
            |(
                replicas,
                global,
                cpu,
                port,
                zone,
                spread,
                max_per_node,
                restart,
                (networks, publish, dnsrr, update, depends, job),
            )| Shape {
                replicas,
                global,
                job,
                cpu,
                port,
                zone,
                spread,
                max_per_node,
                restart,
                networks,
                publish,
                dnsrr,
                update,
                depends,
            },
        )
}

fn steps() -> impl Strategy<Value = Step> {
    let any = || any::<u8>();
    prop_oneof![
        3 => (0..3_u8, 1..5_u8).prop_map(|(zone, cpu)| Step::Node { zone, cpu }),
        2 => (any(), 0..3_u8).prop_map(|(node, a)| Step::Availability(node, a)),
        1 => (any(), 0..3_u8).prop_map(|(node, zone)| Step::Label(node, zone)),
        1 => any().prop_map(Step::Silence),
        2 => any().prop_map(Step::Reconnect),
        1 => any().prop_map(Step::Goodbye),
        1 => any().prop_map(Step::RemoveNode),
        3 => shapes().prop_map(Step::Create),
        2 => (any(), shapes()).prop_map(|(service, shape)| Step::Update(service, shape)),
        3 => (any(), 0..8_u8).prop_map(|(service, replicas)| Step::Scale(service, replicas)),
        1 => any().prop_map(Step::Remove),
        1 => (any(), 0..6_u8).prop_map(|(service, to)| Step::Rollback(service, to)),
        8 => (1..8_u8).prop_map(Step::Work),
        4 => (any(), 0..3_u8).prop_map(|(task, how)| Step::End { task, how }),
        4 => any().prop_map(Step::Pass),
        1 => (1..30_u8).prop_map(Step::Budget),
        1 => Just(Step::TakeOver),
        3 => (0..4_u8).prop_map(Step::Network),
        2 => (0..4_u8).prop_map(Step::RemoveNetwork),
        2 => (0..2_u8, shapes(), prop::bool::ANY, prop::bool::ANY)
            .prop_map(|(name, shape, network, prune)| Step::Stack { name, shape, network, prune }),
        1 => (0..2_u8).prop_map(Step::RemoveStack),
        2 => (1..6_u8).prop_map(Step::DelayDelivery),
        1 => Just(Step::LosePlan),
    ]
}

fn mode(shape: &Shape) -> Mode {
    match (shape.global, shape.job) {
        (true, false) => Mode::Global,
        (true, true) => Mode::GlobalJob,
        (false, false) => Mode::Replicated {
            replicas: shape.replicas.into(),
        },
        (false, true) => Mode::ReplicatedJob {
            completions: shape.replicas.into(),
            concurrent: 1 + u32::from(shape.cpu),
        },
    }
}

fn shaped(name: &str, shape: &Shape) -> ServiceSpec {
    let mut spec = world::service(name, mode(shape));
    spec.task.reservations.cpu = CpuNanos(u64::from(shape.cpu) * 500_000_000);
    if shape.port > 0 {
        let port = 8000 + u16::from(shape.port);
        spec.ports.push(PublishedPort {
            published_last: 0,
            target: port,
            published: port,
            protocol: Protocol::Tcp,
            mode: PortMode::Host,
            host_ip: None,
        });
    }
    if shape.publish > 0 {
        let published = [8000, 8001, 0][usize::from(shape.publish) - 1];
        spec.ports.push(PublishedPort {
            published_last: 0,
            target: 80 + u16::from(shape.replicas % 2),
            published,
            protocol: Protocol::Udp,
            mode: PortMode::Ingress,
            host_ip: None,
        });
    }
    if shape.dnsrr {
        spec.endpoint_mode = EndpointMode::DnsRoundRobin;
    }
    let placement = &mut spec.task.placement;
    if shape.zone > 0 {
        placement
            .constraints
            .push(format!("node.labels.zone!=z{}", shape.zone));
    }
    if shape.zone == 2 {
        let name = if shape.dnsrr {
            "data-{{.Task.Slot}}"
        } else {
            "data"
        };
        spec.task.container.mounts.push(Mount {
            source: MountSource::volume(Some(name.to_owned()), false),
            target: "/data".to_owned(),
            read_only: false,
        });
    }
    if shape.spread {
        placement
            .preferences
            .push(Preference::Spread("node.labels.zone".to_owned()));
    }
    if !shape.global {
        placement.max_replicas_per_node = shape.max_per_node.into();
    }
    if shape.dnsrr {
        spec.lifecycle.is_removed_at_end = true;
    }
    spec.update = update_config(shape.update);
    spec.rollback = update_config(shape.update.rotate_left(3));
    if spec.rollback.failure_action == FailureAction::Rollback {
        spec.rollback.failure_action = FailureAction::Pause;
    }
    set_restart(&mut spec.task.restart, shape.restart);
    if shape.job {
        if spec.task.restart.condition == RestartCondition::Any {
            spec.task.restart.condition = RestartCondition::OnFailure;
        }
        (spec.update, spec.rollback) = (UpdateConfig::default(), UpdateConfig::default());
    }
    spec
}

fn set_restart(restart: &mut RestartPolicy, shape: u8) {
    match shape {
        1 => restart.condition = RestartCondition::OnFailure,
        2 => restart.max_attempts = Some(2),
        3 => {
            restart.max_attempts = Some(1);
            restart.window = Some(Duration::from_secs(20));
        }
        4 => restart.delay = Some(Duration::ZERO),
        5 => restart.condition = RestartCondition::None,
        _ => {}
    }
}

fn update_config(bits: u8) -> UpdateConfig {
    let actions = [
        FailureAction::Pause,
        FailureAction::Continue,
        FailureAction::Rollback,
        FailureAction::Rollback,
    ];
    UpdateConfig {
        order: if bits & 1 == 0 {
            UpdateOrder::StopFirst
        } else {
            UpdateOrder::StartFirst
        },
        failure_action: actions[usize::from(bits >> 1 & 3)],
        parallelism: u32::from(bits >> 3 & 3),
        delay: Duration::from_secs(u64::from(bits >> 5 & 1)),
        max_failure_ratio_permille: if bits & 64 == 0 { 0 } else { 400 },
        ..UpdateConfig::default()
    }
}

fn pick<T: Clone>(all: &[T], index: u8) -> Option<T> {
    (!all.is_empty()).then(|| all[usize::from(index) % all.len()].clone())
}

/// Returns easily exhausted pools: few networks fit, each with 6 addresses (`ingress` has 14).
fn pools() -> AddressPools {
    AddressPools {
        v4: vec!["10.128.0.0/25".parse().unwrap()],
        v4_subnet_length: 29,
        v6: Some("fd12:3456:789a::/48".parse().unwrap()),
    }
}

struct History {
    world: World,
    descriptions: Vec<(NodeId, NodeDescription)>,
    created: u32,
}

impl History {
    fn new() -> Self {
        Self {
            world: World::with_pools(3, &pools()),
            descriptions: Vec::new(),
            created: 0,
        }
    }

    fn node(&self, index: u8) -> Option<(NodeId, NodeDescription)> {
        let existing: Vec<_> = self
            .descriptions
            .iter()
            .filter(|(id, _)| self.world.view().node(id).is_some())
            .cloned()
            .collect();
        pick(&existing, index)
    }

    fn service(&self, index: u8) -> Option<Service> {
        let all: Vec<_> = self.world.view().services().cloned().collect();
        pick(&all, index).map(|service| Service::clone(&service))
    }

    /// Sends a request and ignores a rejection, which changes nothing.
    fn request(&mut self, request: &Request) {
        let _answer = self.world.request(request);
    }

    fn change_node(&mut self, index: u8, change: impl FnOnce(&mut NodeSpec)) {
        let Some((id, _)) = self.node(index) else {
            return;
        };
        let node = self.world.view().node(&id).unwrap();
        let version = node.meta.version;
        let mut spec = node.spec.clone();
        change(&mut spec);
        self.request(&Request::UpdateNode {
            reference: id.to_string(),
            version,
            spec,
        });
    }

    /// Executes a step and drops its first plan, as if the store had rejected that entry as outdated.
    fn lose_plans_of(&mut self, step: &Step) {
        self.world.lose_next = true;
        self.take(step);
        self.world.lose_next = false;
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Node { .. }
            | Step::Availability(..)
            | Step::Label(..)
            | Step::Silence(_)
            | Step::Reconnect(_)
            | Step::Goodbye(_)
            | Step::RemoveNode(_) => self.take_node(step),
            Step::Create(..) | Step::Update(..) | Step::Scale(..) | Step::Remove(_) | Step::Rollback(..) => {
                self.take_service(step);
            }
            Step::Network(_) | Step::RemoveNetwork(_) | Step::Stack { .. } | Step::RemoveStack(_) => {
                self.take_network(step);
            }
            Step::DelayDelivery(entries) => self.world.delayed_entries = *entries,
            Step::Work(times) => {
                for _ in 0..*times {
                    self.world.settle();
                    self.world.step_workers();
                }
            }
            Step::End { task, how } => {
                let on_nodes: Vec<_> = self
                    .world
                    .view()
                    .tasks()
                    .filter(|task| {
                        task.status.state > TaskState::Assigned && !task.status.state.is_terminal()
                    })
                    .map(|task| task.id.clone())
                    .collect();
                let how = [TaskState::Failed, TaskState::Complete, TaskState::Rejected][usize::from(*how)];
                if let Some(task) = pick(&on_nodes, *task) {
                    let node = self
                        .world
                        .view()
                        .task(&task)
                        .and_then(|task| task.node.clone())
                        .unwrap();
                    if self.world.workers.get(&node).is_some_and(|worker| !worker.silent) {
                        self.world.end(&task, how);
                    }
                }
            }
            Step::Pass(seconds) => self.world.pass(Duration::from_millis(u64::from(*seconds) * 300)),
            Step::Budget(budget) => self.world.budget = usize::from(*budget),
            Step::TakeOver => self.world.take_over(),
            Step::LosePlan => {}
        }
        if matches!(step, Step::LosePlan) {
            return;
        }
        self.world.settle();
    }

    fn take_node(&mut self, step: &Step) {
        match step {
            Step::Node { zone, cpu } => {
                let (mut node, mut description) = world::node(&mut self.world.ids, "host");
                node.spec.labels.insert("zone".to_owned(), format!("z{zone}"));
                description.resources.cpu = CpuNanos(u64::from(*cpu) * 1_000_000_000);
                self.descriptions.push((node.id.clone(), description.clone()));
                self.world.add_node(node, description);
            }
            Step::Availability(node, which) => {
                let which =
                    [Availability::Active, Availability::Pause, Availability::Drain][usize::from(*which)];
                self.change_node(*node, |spec| spec.availability = which);
            }
            Step::Label(node, zone) => {
                let zone = format!("z{zone}");
                self.change_node(*node, |spec| {
                    spec.labels.insert("zone".to_owned(), zone);
                });
            }
            Step::Reconnect(node) => {
                if let Some((id, description)) = self.node(*node) {
                    self.world.open_session(&id, description);
                }
            }
            Step::Silence(node) | Step::Goodbye(node) | Step::RemoveNode(node) => {
                let Some((id, _)) = self.node(*node) else {
                    return;
                };
                self.world.workers.get_mut(&id).unwrap().silent = true;
                if !matches!(step, Step::Silence(_)) {
                    let view = self.world.store.snapshot();
                    let input = PlannerInput::Goodbye { node: id.clone() };
                    self.world.planner.handle(&view, input, self.world.now).unwrap();
                }
                if matches!(step, Step::RemoveNode(_)) {
                    self.world.settle();
                    self.request(&Request::RemoveNode {
                        reference: id.to_string(),
                        force: false,
                    });
                }
            }
            _ => unreachable!(),
        }
    }

    /// Attaches the spec to those of its networks that exist.
    fn on_networks(&self, mut spec: ServiceSpec, shape: &Shape) -> ServiceSpec {
        for n in (0..4).filter(|n| shape.networks & (1 << n) != 0) {
            let network = format!("n{n}");
            if self.world.view().network_by_name(&network).is_some() {
                spec.task.networks.push(NetworkUse {
                    network,
                    aliases: vec!["alias".to_owned()],
                    ..NetworkUse::default()
                });
            }
        }
        spec
    }

    fn take_network(&mut self, step: &Step) {
        match step {
            Step::Network(n) => {
                // Two networks compete for one subnet, and one of them also has IPv6.
                let subnets = (*n == 0 || *n == 3).then(|| "10.9.0.0/29".parse().unwrap());
                self.request(&Request::CreateNetwork {
                    spec: NetworkSpec {
                        name: format!("n{n}"),
                        ipv6: *n % 2 == 1,
                        subnets: subnets.into_iter().collect(),
                        ..NetworkSpec::default()
                    },
                });
            }
            Step::RemoveNetwork(n) => self.request(&Request::RemoveNetwork {
                reference: format!("n{n}"),
            }),
            Step::Stack {
                name,
                shape,
                network,
                prune,
            } => {
                let mut spec = StackSpec {
                    name: format!("stack{name}"),
                    ..StackSpec::default()
                };
                if *network {
                    let subnet = format!("10.9.{}.0/29", name + 1);
                    let own = StackNetwork::Own(NetworkSpec {
                        subnets: vec![subnet.parse().unwrap()],
                        ..NetworkSpec::default()
                    });
                    spec.networks.insert("own".to_owned(), own);
                }
                let condition = [
                    StartCondition::Started,
                    StartCondition::Healthy,
                    StartCondition::Completed,
                ];
                for service in ["a", "b"].into_iter().take(1 + usize::from(shape.replicas % 2)) {
                    let mut service_spec = shaped(service, shape);
                    if *network && shape.spread {
                        service_spec.task.networks.push(NetworkUse {
                            network: "own".to_owned(),
                            aliases: Vec::new(),
                            ..NetworkUse::default()
                        });
                    }
                    if service == "b" && shape.depends > 0 {
                        service_spec.depends_on.push(Dependency {
                            service: "a".to_owned(),
                            condition: condition[usize::from(shape.depends) - 1],
                            restart: shape.depends == 2,
                        });
                    }
                    spec.services.insert(service.to_owned(), service_spec);
                }
                self.request(&Request::DeployStack { spec, prune: *prune });
            }
            Step::RemoveStack(name) => self.request(&Request::RemoveStack {
                reference: format!("stack{name}"),
            }),
            _ => unreachable!(),
        }
    }

    fn take_service(&mut self, step: &Step) {
        match step {
            Step::Create(shape) => {
                self.created += 1;
                let spec = self.on_networks(shaped(&format!("s{}", self.created), shape), shape);
                self.request(&Request::CreateService { spec });
            }
            Step::Update(service, shape) => {
                if let Some(service) = self.service(*service) {
                    let mut spec = self.on_networks(shaped(&service.spec.name, shape), shape);
                    spec.mode = service.spec.mode;
                    self.request(&Request::UpdateService {
                        reference: service.id.to_string(),
                        version: service.meta.version,
                        spec,
                        force: shape.restart == 0,
                    });
                }
            }
            Step::Scale(service, replicas) => {
                if let Some(service) = self.service(*service) {
                    self.request(&Request::ScaleServices {
                        scales: vec![(service.id.to_string(), (*replicas).into())],
                    });
                }
            }
            Step::Rollback(service, to) => {
                if let Some(service) = self.service(*service) {
                    self.request(&Request::RollbackService {
                        reference: service.id.to_string(),
                        version: service.meta.version,
                        to: (*to > 0).then_some(u64::from(*to)),
                    });
                }
            }
            Step::Remove(service) => {
                if let Some(service) = self.service(*service) {
                    self.request(&Request::RemoveService {
                        reference: service.id.to_string(),
                    });
                }
            }
            _ => unreachable!(),
        }
    }

    /// Checks that a fresh planner finds nothing to do.
    fn check_fixpoint(&mut self) {
        let view = self.world.store.snapshot();
        let mut fresh = shoal_core::plan::planner::Planner::new();
        fresh.lead(&view, self.world.now);
        let mut ids = IdGen::from_number(99);
        let plan = fresh.turn(
            &view,
            shoal_core::plan::planner::TurnContext {
                ids: &mut ids,
                now: self.world.now,
                wall: self.world.wall(),
                budget: 1_000_000,
            },
        );
        let stored: Vec<_> = plan
            .changes
            .iter()
            .map(|change| view.get(&change.key()))
            .collect();
        assert!(
            plan.changes.is_empty(),
            "left to plan: {:#?}\nstored: {stored:#?}",
            plan.changes
        );
        assert!(!plan.more);
    }

    /// Heals all nodes, lets workers run and time pass, and checks that everything that can run does.
    fn heal(&mut self) {
        self.world.budget = 2000;
        self.world.delayed_entries = 0;
        self.world.deliver();
        for (id, description) in self.descriptions.clone() {
            if self.world.view().node(&id).is_some() {
                self.world.open_session(&id, description);
            }
        }
        self.world.settle();
        for _ in 0..400 {
            self.world.run_workers();
            self.world.pass(Duration::from_secs(1));
        }
        self.world.run_workers();
        for task in self.world.view().tasks() {
            let live = task.desired <= DesiredState::Running;
            let lacks_address = task
                .wait
                .as_ref()
                .is_some_and(|wait| wait.code == WaitCode::NoAddress);
            // A task may also wait for a dependency that is unschedulable or never completes.
            let code = task.wait.as_ref().map(|wait| wait.code);
            let awaits = code == Some(WaitCode::Dependency);
            let waits = task.status.state == TaskState::Pending || lacks_address || awaits;
            let stuck = live && task.status.state != TaskState::Running && !waits;
            assert!(!stuck, "it neither runs nor waits for a node: {task:#?}");
            assert!(
                live || task.status.state.is_terminal(),
                "it never stopped: {task:#?}"
            );
        }
        for service in self.world.view().services() {
            self.check_count(service);
        }
        for network in self.world.view().networks() {
            // A service with a stuck update may still have tasks in the network.
            let held = self.world.view().holders(&network.id).next().is_some();
            assert!(
                !network.status.removed || held,
                "the network was never deleted: {network:#?}"
            );
        }
    }

    /// Checks that a job runs as many tasks as its concurrency and its remaining completions allow.
    fn check_job(&self, service: &Service, (completions, concurrent): (u32, u32)) {
        let run = self.world.view().tasks_of_service(&service.id);
        let run = run.filter(|task| task.revision == service.revision);
        let mut live = BTreeSet::new();
        let mut started = BTreeSet::new();
        for task in run {
            started.insert(&task.slot);
            if task.desired <= DesiredState::Running {
                live.insert(&task.slot);
            }
        }
        let count = |number: u32| usize::try_from(number).unwrap();
        let open = count(completions) - (started.len() - live.len());
        assert_eq!(live.len(), open.min(count(concurrent)), "{}", service.spec.name);
    }

    fn check_count(&self, service: &Service) {
        if let Mode::ReplicatedJob {
            completions,
            concurrent,
        } = service.spec.mode
        {
            self.check_job(service, (completions, concurrent));
        }
        let Mode::Replicated { replicas } = service.spec.mode else {
            return;
        };
        let mut slots: Vec<_> = self
            .world
            .view()
            .tasks_of_service(&service.id)
            .map(|task| task.slot.clone())
            .collect();
        slots.dedup();
        assert_eq!(
            slots.len(),
            usize::try_from(replicas).unwrap(),
            "{}",
            service.spec.name
        );
    }
}

#[test]
fn auto_remove_waits_for_surplus_task() {
    let shape = Shape {
        replicas: 2,
        global: false,
        job: false,
        cpu: 0,
        port: 0,
        zone: 0,
        spread: false,
        max_per_node: 1,
        // `restart: 5` means never restart, and `dnsrr` also sets `--rm`.
        restart: 5,
        dnsrr: true,
        networks: 0,
        publish: 0,
        update: 0,
        depends: 0,
    };
    // Silence each node in turn, so that in one run the scaled-down task ends only during `heal`.
    for silent in 0..2 {
        let mut history = History::new();
        for step in [
            Step::Node { zone: 0, cpu: 1 },
            Step::Node { zone: 0, cpu: 1 },
            Step::Create(shape.clone()),
            Step::Work(7),
            Step::Silence(silent),
            Step::Scale(0, 1),
            Step::End { task: 0, how: 0 },
            Step::End { task: 1, how: 0 },
        ] {
            history.take(&step);
        }
        history.heal();
        history.check_fixpoint();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, max_shrink_iters: 4000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_plan_applied_leaves_nothing_to_plan(steps in prop::collection::vec(steps(), 1..60)) {
        let mut history = History::new();
        for (n, step) in steps.iter().enumerate() {
            // Before `LosePlan`, drop the step's first plan. The planner must redo its work.
            if matches!(steps.get(n + 1), Some(Step::LosePlan)) {
                history.lose_plans_of(step);
            } else {
                history.take(step);
            }
            history.check_fixpoint();
        }
        history.heal();
        history.check_fixpoint();
    }

    #[test]
    fn the_same_history_gives_the_same_bytes(steps in prop::collection::vec(steps(), 1..40)) {
        let run = || {
            let mut history = History::new();
            for step in &steps {
                history.take(step);
            }
            (history.world.store.digest(), history.world.changes)
        };
        prop_assert_eq!(run(), run());
    }
}
