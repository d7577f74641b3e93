//! A simulated administrator who runs two stacks with all scheduling features, and the leader's background work for them.
//!
//! Each stack keeps its structure for a whole run, and deploys differ in their release and in the writers of a volume.
//! Rollbacks, canaries and volume operations therefore meet each other within the few dozen requests of a run.

mod project;
mod runner;
mod volumes;

pub(super) use project::{
    BAD_IMAGE, DEAF_IMAGE, DURATION_VARIABLE, RENAMED_SUFFIX, ROUTE_PORT, SLOW_IMAGE, STACK_PREFIX,
    is_stack_data,
};
pub(super) use runner::{DiskAction, VolumeRunner};

use crate::{
    administrator::{OPERATOR_NAME, create_operator},
    client::random_u32,
    rng::Rng,
};
use project::Project;
use shoal_core::{
    model::{Bytes, IdGen, Labels, PayloadKind, PayloadSpec, Quota, Service},
    plan::autoscaler,
    request::{
        AutomationChange, DownOptions, JobAction, Request, RoutingChange, ServiceChange, UpdateTarget,
    },
    store::StoreView,
};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Operator {
    projects: [Project; 2],
}

/// Returns whether the service belongs to the operator.
pub(super) fn is_managed(service: &Service) -> bool {
    service.spec.name.starts_with(STACK_PREFIX)
}

impl Operator {
    pub(super) fn new(rng: &mut Rng) -> Self {
        Self {
            projects: [0, 1].map(|number| Project::generate(number, rng)),
        }
    }

    /// Returns the next request. If the cluster has a user for the stacks, some requests have only that user's rights.
    pub(super) fn next(&self, view: &StoreView, ids: &mut IdGen, rng: &mut Rng) -> Option<Request> {
        // Quotas bind only that user.
        let has_quotas = view
            .cluster()
            .is_some_and(|cluster| !cluster.status.quotas.is_empty());
        if has_quotas && view.user(OPERATOR_NAME).is_none() {
            return Some(create_operator());
        }
        let request = self.choose(view, ids, rng)?;
        Some(
            if view.user(OPERATOR_NAME).is_some() && rng.chance(if has_quotas { 500 } else { 300 }) {
                Request::AsUser {
                    name: OPERATOR_NAME.to_owned(),
                    request: Box::new(request),
                }
            } else {
                request
            },
        )
    }

    fn choose(&self, view: &StoreView, ids: &mut IdGen, rng: &mut Rng) -> Option<Request> {
        let project = rng.pick(&self.projects)?;
        let Some(stack) = view.stack_by_name(&project.name) else {
            return Some(project.deploy(rng));
        };
        if let Some(request) = volumes::urgent_request(view, ids, rng) {
            return Some(request);
        }
        let services: Vec<_> = view.services_of_stack(&stack.id).collect();
        let reference = project.name.clone();
        match rng.between(0, 100) {
            0..18 => Some(project.deploy(rng)),
            18..25 => Some(Request::RollbackStack {
                reference,
                to: None,
                prune: rng.chance(500),
            }),
            25 if rng.chance(500) => Some(Request::RemoveStack { reference }),
            25 => Some(Request::TakeDown {
                stack: reference,
                options: DownOptions::default(),
            }),
            26..28 => Some(Request::ChangeRouting(RoutingChange::Maintain {
                reference,
                maintenance: stack
                    .maintenance
                    .is_none()
                    .then(|| shoal_core::model::Maintenance {
                        retry_after: std::time::Duration::from_secs(3600),
                        ..Default::default()
                    }),
            })),
            28..50 => volumes::request(view, ids, rng),
            50..53 => Some(quota_request(reference, rng)),
            53..55 => Some(Request::ScaleServices {
                scales: vec![(scalable(&services, rng)?, random_u32(rng, 1, 5))],
            }),
            55..80 => {
                let automated = services
                    .iter()
                    .filter(|it| it.is_scheduled() || !it.spec.routing.routes.is_empty());
                let automated: Vec<_> = automated.copied().collect();
                automation_request(rng.pick(&automated).or(rng.pick(&services))?, rng)
            }
            80 | 81 => Some(ordered_request(&services, rng)),
            82..85 => Some(lifecycle_request(rng.pick(&services)?, rng)),
            85..91 => update_request(rng.pick(&services)?, rng),
            91..93 => Some(Request::RunService {
                source: shoal_core::request::RunSource::Deployed(rng.pick(&services)?.spec.name.clone()),
                options: Default::default(),
            }),
            93..98 => Some(payload_request(view, rng)),
            _ => cluster_request(view, rng),
        }
    }

    /// Returns the requests that let the cluster come to rest: no job may start further runs.
    pub(super) fn settle(view: &StoreView) -> Vec<Request> {
        let jobs = view
            .services()
            .filter(|it| it.is_scheduled() && !it.automation.job.suspended);
        jobs.map(|job| job_request(job, JobAction::Suspend)).collect()
    }
}

fn job_request(job: &Service, action: JobAction) -> Request {
    Request::ChangeAutomation(AutomationChange::Job {
        reference: job.spec.name.clone(),
        action,
    })
}

/// Returns a request of a user, the autoscaler or a proxy that suits the service's features.
fn automation_request(service: &Arc<Service>, rng: &mut Rng) -> Option<Request> {
    let reference = service.spec.name.clone();
    if service.is_scheduled() {
        let actions = [
            JobAction::Run,
            JobAction::Stop,
            JobAction::Suspend,
            JobAction::Resume,
            JobAction::Resume,
        ];
        return Some(job_request(service, *rng.pick(&actions)?));
    }
    if service.unpromoted_canary().is_some() && rng.chance(600) {
        let failure = RoutingChange::FailCanary {
            service: service.id.clone(),
            since: service.update.as_ref()?.since,
            reason: "simulated errors".to_owned(),
        };
        return Some(Request::ChangeRouting(if rng.chance(600) {
            RoutingChange::Promote { reference }
        } else {
            failure
        }));
    }
    let change = match (autoscaler::wake(service), service.spec.automation.autoscale) {
        (Some(wake), _) => rng.chance(300).then_some(wake)?,
        (None, Some(spec)) => AutomationChange::Scale {
            service: service.id.clone(),
            from: service.spec.mode.replicas()?,
            to: *rng.pick(&[spec.min, spec.min, spec.max])?,
            reason: "simulated load".to_owned(),
        },
        (None, None) => AutomationChange::Rebalance { reference },
    };
    Some(Request::ChangeAutomation(change))
}

/// Stops a service or restarts it, and usually starts one that is stopped.
fn lifecycle_request(service: &Service, rng: &mut Rng) -> Request {
    let change = match rng.between(0, 4) {
        0 => ServiceChange::Restart(Default::default()),
        1 => ServiceChange::Start,
        _ if service.is_stopped() => ServiceChange::Start,
        _ => ServiceChange::Stop(Default::default()),
    };
    let references = vec![service.spec.name.clone()];
    Request::ChangeServices { references, change }
}

/// Stops or restarts a whole stack in its order, or starts it again.
fn ordered_request(services: &[&Arc<Service>], rng: &mut Rng) -> Request {
    let change = if services.iter().any(|service| service.is_stopped()) {
        ServiceChange::Start
    } else if rng.chance(300) {
        ServiceChange::StopInOrder(Default::default())
    } else {
        ServiceChange::RestartInOrder {
            options: Default::default(),
            is_rolling: rng.chance(500),
        }
    };
    let references = services.iter().map(|service| service.spec.name.clone()).collect();
    Request::ChangeServices { references, change }
}

fn update_request(service: &Arc<Service>, rng: &mut Rng) -> Option<Request> {
    let reference = service.spec.name.clone();
    let version = service.meta.version;
    Some(match rng.between(0, 4) {
        0 => Request::RollbackService {
            reference,
            version,
            to: None,
        },
        1 => Request::RestorePreviousSpec { reference, version },
        _ => Request::PauseUpdate {
            target: UpdateTarget::Service(service.update.as_ref().map(|_| reference)?),
            resume: rng.chance(600),
        },
    })
}

/// Sets a quota near the size of a stack, or removes it.
fn quota_request(stack: String, rng: &mut Rng) -> Request {
    let quota = Quota {
        memory: rng.chance(500).then(|| Bytes(rng.between(2, 10) << 26)),
        replicas: Some(random_u32(rng, 3, 9)),
        // CPUs are counted as memory is.
        cpu: None,
    };
    let change = rng.chance(850).then_some(quota);
    Request::ChangeQuota { stack, change }
}

/// Returns the name of a routed service. The others have data or placement rules that need a single replica.
fn scalable(services: &[&Arc<Service>], rng: &mut Rng) -> Option<String> {
    let routed = Vec::from_iter(
        services
            .iter()
            .filter(|service| !service.spec.routing.routes.is_empty()),
    );
    Some(rng.pick(&routed)?.spec.name.clone())
}

/// Changes the config of a stack, which updates its users, or creates or removes an unused one.
fn payload_request(view: &StoreView, rng: &mut Rng) -> Request {
    let kind = PayloadKind::Config;
    let name = "unused".to_owned();
    let content = rng.between(0, 3).to_string().into_bytes().into();
    let payloads: Vec<_> = view.payloads().filter(|it| it.stack.is_some()).collect();
    match rng.pick(&payloads) {
        Some(payload) if rng.chance(500) => Request::UpdatePayload {
            kind,
            reference: payload.spec.name.clone(),
            version: payload.meta.version,
            labels: payload.spec.labels.clone(),
            content: Some(content),
        },
        _ if view.payload_by_name(kind, &name).is_some() => Request::RemovePayload {
            kind,
            reference: name,
        },
        _ => Request::CreatePayload {
            spec: PayloadSpec {
                kind,
                name,
                labels: Labels::new(),
                template: false,
            },
            content,
        },
    }
}

fn cluster_request(view: &StoreView, rng: &mut Rng) -> Option<Request> {
    let cluster = view.cluster()?;
    let mut spec = cluster.spec.clone();
    spec.task_history_limit = *rng.pick(&[0, 1, 5])?;
    spec.default_pids_limit = *rng.pick(&[None, None, Some(100)])?;
    // A task whose data is on a node without user namespaces would wait for good.
    let mut workers = view.nodes().filter(|node| node.description.is_some());
    spec.operator_userns = rng.chance(500) && workers.all(|node| node.user_namespace_obstacle().is_none());
    Some(Request::UpdateCluster {
        version: cluster.meta.version,
        spec,
    })
}
