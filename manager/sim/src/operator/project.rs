//! Generates a stack whose services combine volumes, folders, placement rules, schedules, autoscaling, canaries and sidecars.
//!
//! The literals of the scheduling specs have no `..`, so a new field does not compile until it is generated or excluded.

use crate::{client::random_u32, rng::Rng};
use shoal_core::{
    model::{
        Affinity, AutomationSpec, AutoscaleSpec, Bytes, CanarySpec, ContainerSpec, CronSchedule, Dependency,
        EndpointMode, FailureAction, JobSchedule, Labels, Mode, Mount, MountSource, NetworkMode, Overlap,
        PayloadKind, PayloadSpec, PayloadUse, Placement, Preference, Resources, RestartCondition,
        RestartPolicy, RoutingSpec, ServiceSpec, StackPayload, StackSpec, StartCondition, TaskSpec,
        UpdateConfig, UpdateOrder, syntax::route::parse_route,
    },
    request::{DeployOptions, Request},
};
use std::{collections::BTreeMap, time::Duration};

pub(crate) const STACK_PREFIX: &str = "shop";

/// Ends the second name of a service that deploys rename.
pub(crate) const RENAMED_SUFFIX: &str = "-renamed";

/// The image of a release whose tasks fail at their start, for as long as faults are injected.
pub(crate) const BAD_IMAGE: &str = "busybox:bad";

/// The image of a release that does not listen on the port of its routes, for as long as faults are injected.
pub(crate) const DEAF_IMAGE: &str = "busybox:deaf";

/// The image of a release that takes seconds to download, which often fails.
pub(crate) const SLOW_IMAGE: &str = "busybox:slow";

pub(crate) const ROUTE_PORT: u16 = 80;

/// The variable with the milliseconds after which a task completes.
pub(crate) const DURATION_VARIABLE: &str = "DURATION";

/// Returns whether this names a volume or a folder of the operator's stacks.
pub(crate) fn is_stack_data(name: &str) -> bool {
    name.trim_start_matches('/').starts_with(STACK_PREFIX)
}

#[derive(Debug)]
pub(super) struct Project {
    pub(super) name: String,
    services: Vec<ServiceSpec>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Cache,
    Site,
    Database,
    ScheduledJob,
    Migration,
    Sidecar,
    Agent,
}

impl Project {
    pub(super) fn generate(number: u64, rng: &mut Rng) -> Self {
        use Role::{Agent, Cache, Database, Migration, ScheduledJob, Sidecar, Site};
        let name = format!("{STACK_PREFIX}{number}");
        let first = [Cache, Site, Site, Database, Database];
        let later = [
            Cache,
            Site,
            Database,
            Database,
            ScheduledJob,
            ScheduledJob,
            Migration,
            Sidecar,
            Sidecar,
            Agent,
        ];
        let mut roles = Vec::new();
        let mut services = Vec::new();
        for part in 0..rng.between(2, 5) {
            let role = *rng
                .pick(if part == 0 { &first[..] } else { &later[..] })
                .unwrap_or(&Cache);
            let mut spec = service(format!("{name}_part{part}"), role, rng);
            let source = match rng.between(0, 3) {
                2 => MountSource::bind(format!("/{name}_folder"), true),
                number => MountSource::volume(Some(format!("{name}_volume{number}")), false),
            };
            if role == Database || (matches!(role, ScheduledJob | Migration | Sidecar) && rng.chance(600)) {
                spec.task.container.mounts.push(Mount {
                    source,
                    target: "/data".to_owned(),
                    read_only: false,
                });
            }
            if role == Cache && rng.chance(500) {
                spec.task.container.mounts.push(Mount {
                    source: MountSource::volume(None, false),
                    target: "/dump".to_owned(),
                    read_only: false,
                });
            }
            if let Some(other) = rng.pick(&roles).copied() {
                relate(&mut spec, role, other, rng);
            }
            roles.push((part, role));
            services.push(spec);
        }
        Self { name, services }
    }

    /// Returns a deploy in which each service has one of a few releases, so that earlier ones come back. Some
    /// deploys rename a service that has a volume, or take the volume from it.
    pub(super) fn deploy(&self, rng: &mut Rng) -> Request {
        let image = *rng
            .pick(&[
                "busybox:1",
                "busybox:2",
                "busybox:3",
                BAD_IMAGE,
                BAD_IMAGE,
                DEAF_IMAGE,
                SLOW_IMAGE,
            ])
            .unwrap_or(&BAD_IMAGE);
        let services = self.services.iter().enumerate().map(|(part, spec)| {
            let mut spec = spec.clone();
            if rng.chance(600) {
                image.clone_into(&mut spec.task.container.image);
            }
            spec.task.container.limits.memory = match spec.task.container.image.as_str() {
                "busybox:2" => Some(Bytes(128 << 20)),
                "busybox:3" => None,
                _ => Some(Bytes(64 << 20)),
            };
            // This setting is no part of a container.
            spec.task.container.stop_grace = rng.chance(200).then_some(Duration::from_secs(20));
            // No other service refers to the last one.
            let mounts = &mut spec.task.container.mounts;
            let may_change = part + 1 == self.services.len() && !mounts.is_empty();
            let suffix = if may_change && rng.chance(400) {
                RENAMED_SUFFIX
            } else {
                ""
            };
            if may_change && rng.chance(200) {
                mounts.clear();
            }
            spec.name.push_str(suffix);
            (format!("part{part}{suffix}"), spec)
        });
        let config = StackPayload::Own {
            spec: PayloadSpec {
                kind: PayloadKind::Config,
                name: String::new(),
                labels: Labels::new(),
                template: false,
            },
            content: Some(b"0".to_vec().into()),
        };
        let spec = StackSpec {
            name: self.name.clone(),
            services: services.collect(),
            configs: [("settings".to_owned(), config)].into(),
            ..StackSpec::default()
        };
        let prune = rng.chance(800);
        if rng.chance(750) {
            return Request::DeployStack { spec, prune };
        }
        let mut options = DeployOptions::pruning(prune);
        for name in spec.services.keys().skip(1) {
            if rng.chance(300) {
                options.skipped.insert(name.clone());
            }
        }
        options.ignores_dependencies = rng.chance(300);
        options.starts_ended = rng.chance(500);
        Request::DeployProject { spec, options }
    }
}

/// Ties a service to an earlier one.
fn relate(spec: &mut ServiceSpec, role: Role, (part, other): (u64, Role), rng: &mut Rng) {
    let name = format!("part{part}");
    let keeps_running = matches!(other, Role::Cache | Role::Site | Role::Database);
    if role == Role::Sidecar && keeps_running {
        spec.task.container.network = NetworkMode::Service;
        spec.task.container.network_service = Some(name);
        spec.task.placement = Placement::default();
        return;
    }
    let condition = match other {
        Role::Migration => Some(StartCondition::Completed),
        _ if keeps_running => rng
            .pick(&[StartCondition::Started, StartCondition::Healthy])
            .copied(),
        _ => None,
    };
    if let Some(condition) = condition
        && rng.chance(400)
        && role != Role::ScheduledJob
    {
        spec.depends_on.push(Dependency {
            service: name.clone(),
            condition,
            restart: rng.chance(200),
        });
    }
    if matches!(other, Role::Cache | Role::Database) && role != Role::Agent {
        let Affinity {
            near,
            apart,
            prefer_near,
            prefer_apart,
            by,
        } = &mut spec.automation.affinity;
        match rng.between(0, 8) {
            0..5 => near.push(name),
            5 => apart.push(name),
            6 => prefer_near.push(name),
            _ => prefer_apart.push(name),
        }
        *by = rng.chance(150).then(|| "engine.labels.zone".to_owned());
    }
}

fn service(name: String, role: Role, rng: &mut Rng) -> ServiceSpec {
    let mode = match role {
        Role::Site => Mode::Replicated {
            replicas: random_u32(rng, 1, 4),
        },
        Role::Cache | Role::Database | Role::Migration | Role::Sidecar => Mode::Replicated { replicas: 1 },
        Role::ScheduledJob => Mode::ReplicatedJob {
            completions: 1,
            concurrent: 1,
        },
        Role::Agent => Mode::Global,
    };
    let update = if mode.is_job() {
        UpdateConfig::default()
    } else {
        update_config(role, rng)
    };
    ServiceSpec {
        routing: routing(&name, role, rng),
        automation: automation(role, rng),
        name,
        labels: Labels::new(),
        mode,
        task: task(role, rng),
        update,
        rollback: UpdateConfig {
            failure_action: FailureAction::Pause,
            ..update
        },
        depends_on: Vec::new(),
        // The other users generate ports and endpoint modes.
        ports: Vec::new(),
        endpoint_mode: EndpointMode::Vip,
        own: None,
        docker_spec: String::new(),
        lifecycle: Default::default(),
    }
}

fn task(role: Role, rng: &mut Rng) -> TaskSpec {
    let ends = matches!(role, Role::ScheduledJob | Role::Migration);
    let duration = ends.then(|| (DURATION_VARIABLE.to_owned(), rng.between(200, 9000).to_string()));
    let config = rng.chance(200).then(|| PayloadUse {
        kind: PayloadKind::Config,
        source: "settings".to_owned(),
        target: "/settings".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o444,
    });
    TaskSpec {
        container: ContainerSpec {
            image: "busybox:1".to_owned(),
            env: duration.into_iter().collect(),
            payloads: config.into_iter().collect(),
            ..ContainerSpec::default()
        },
        placement: Placement {
            constraints: Vec::from_iter(rng.chance(150).then(|| "engine.labels.zone==a".to_owned())),
            preferences: Vec::from_iter(
                rng.chance(200)
                    .then(|| Preference::Spread("engine.labels.zone".to_owned())),
            ),
            // The other users generate limits per node.
            max_replicas_per_node: 0,
            // All fake workers have the same platform.
            platforms: Vec::new(),
            selected_platforms: Vec::new(),
        },
        restart: RestartPolicy {
            condition: if !ends {
                RestartCondition::Any
            } else if rng.chance(700) {
                RestartCondition::None
            } else {
                RestartCondition::OnFailure
            },
            delay: Some(Duration::from_millis(rng.between(0, 1000))),
            max_attempts: (ends && rng.chance(500)).then_some(2),
            window: (ends && rng.chance(200)).then_some(Duration::from_secs(10)),
        },
        // The other users generate networks and reservations. The search for a valid placement does not model them.
        networks: Vec::new(),
        reservations: Resources::default(),
        generic_reservations: BTreeMap::new(),
        force_update: 0,
    }
}

fn update_config(role: Role, rng: &mut Rng) -> UpdateConfig {
    let actions = [
        FailureAction::Pause,
        FailureAction::Continue,
        FailureAction::Rollback,
    ];
    UpdateConfig {
        parallelism: random_u32(rng, 0, 3),
        delay: Duration::from_millis(rng.between(0, 2) * 500),
        monitor: Duration::from_secs(1),
        failure_action: *rng.pick(&actions).unwrap_or(&FailureAction::Pause),
        max_failure_ratio_permille: if rng.chance(200) { 500 } else { 0 },
        order: if matches!(role, Role::Site | Role::Cache) && rng.chance(500) {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
    }
}

fn routing(name: &str, role: Role, rng: &mut Rng) -> RoutingSpec {
    let route = parse_route(&format!(
        "host={}.test,port={ROUTE_PORT},tls=off",
        name.replace('_', "-")
    ))
    .ok();
    RoutingSpec {
        publish_from: Vec::new(),
        routes: if role == Role::Site {
            route.into_iter().collect()
        } else {
            Vec::new()
        },
        canary: (role == Role::Site && rng.chance(600)).then(|| CanarySpec {
            replicas: random_u32(rng, 1, 3),
            weight: rng.chance(700).then_some(1),
            promote_after: rng.chance(300).then_some(Duration::from_secs(3)),
            max_errors: rng.chance(500).then_some(5),
        }),
    }
}

fn automation(role: Role, rng: &mut Rng) -> AutomationSpec {
    AutomationSpec {
        schedule: (role == Role::ScheduledJob).then(|| JobSchedule {
            cron: CronSchedule {
                expression: "*/3 * * * * *".to_owned(),
                timezone: rng.chance(200).then(|| "UTC".to_owned()),
            },
            overlap: if rng.chance(750) {
                Overlap::Skip
            } else {
                Overlap::Replace
            },
            timeout: rng.chance(200).then_some(Duration::from_secs(5)),
            catch_up: Duration::from_secs(rng.between(0, 2) * 3600),
        }),
        autoscale: (role == Role::Site && rng.chance(600)).then(|| AutoscaleSpec {
            min: u32::from(rng.chance(300)),
            max: 3,
            requests: Some(10),
            // The operator plays the autoscaler, whose inputs these are.
            cpu: None,
            down_after: Duration::ZERO,
        }),
        rebalance: role == Role::Site && rng.chance(200),
        affinity: Affinity::default(),
    }
}
