//! `service run`: runs one task with a service's image, environment, secrets, networks and data.
//!
//! The task belongs to a job of its own in the same stack, so its output and exit code outlast the client.

use super::{
    Response, network, payload, service, stack,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        Addresses, ContainerLifecycle, HealthCheck, HealthTest, Labels, Mode, MountSource, PortSource,
        RestartCondition, RoutingSpec, Service, ServiceLifecycle, ServiceSpec, Slot, StackSpec, templates,
    },
    request::rejection::{Rejection, RejectionCode},
    store::{StoreView, resolve},
};
use std::collections::BTreeMap;

/// Limits a service's runs, including those that a lost client has not removed.
const MAX_RUNS: u32 = 99;
/// Leaves room for `-run-99` in a service's name, and for a number in the names of its private objects.
const MAX_STEM: usize = 52;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunSource {
    /// A reference to a service.
    Deployed(String),
    /// A deployed stack's file, reduced to one service. That service need not be deployed.
    Inactive(Box<StackSpec>),
}

/// The ways in which a run differs from its service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunOptions {
    pub entrypoint: Option<String>,
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub user: Option<String>,
    pub workdir: Option<String>,
    pub tty: bool,
    pub awaits_client: bool,
    /// The replica whose data the run gets: a number or, for a global service, a node.
    pub replica: Option<String>,
    /// Whether the run gets the service's published ports.
    pub publishes_ports: bool,
    /// Whether the run gets the service's network aliases.
    pub uses_aliases: bool,
    pub labels: Labels,
}

pub(super) fn start(
    tx: &mut Transaction<'_>,
    source: &RunSource,
    options: &RunOptions,
) -> PlanResult<Response> {
    let view = tx.base();
    let id = match source {
        RunSource::Deployed(reference) => {
            let origin = resolve::service(view, reference)?;
            service::reject_container(origin, "exec")?;
            if options.args.is_empty() && options.entrypoint.is_none() {
                service::check_not_withdrawn(view, origin)?;
            }
            let mut spec = job_spec(view, &origin.spec, options)?;
            let slot = slot(view, origin, options)?;
            use_data_of(view, &mut spec, origin, &slot);
            let stack = origin.stack.as_ref().and_then(|id| view.stack(id));
            let stack_name = stack.map(|it| &it.spec.name);
            super::user_namespaces::decide(view, stack_name.map(String::as_str), &mut spec.task.container);
            service::check(&spec, stack_name)?;
            let id = service::insert_with(tx, spec, stack.map(|it| (&it.id, &it.spec)), &origin.payloads)?;
            if let (Slot::Replica(number), Some(job)) = (slot, tx.view.service(&id)) {
                let volume_nodes = origin
                    .volume_nodes
                    .get(&number)
                    .map(|it| (1, it.clone()))
                    .into_iter()
                    .collect();
                tx.put(Service {
                    volume_nodes,
                    ..Service::clone(job)
                });
            }
            id
        }
        RunSource::Inactive(file) => {
            let (stack, file) = stack::add_private_objects(tx, file, |origin| job_name(view, origin))?;
            let origin = if options.replica.is_none() {
                file.services.values().next()
            } else {
                None
            };
            let origin =
                origin.ok_or_else(|| invalid("a service that is not deployed has no replicas".to_owned()))?;
            let mut spec = job_spec(view, origin, options)?;
            super::user_namespaces::decide(view, Some(&file.name), &mut spec.task.container);
            service::check(&spec, Some(&file.name))?;
            service::check_shared(view, &spec)?;
            service::insert(tx, spec, Some((&stack, &file)))?
        }
    };
    Ok(Response::Service { id })
}

/// Returns whether this is a run that has not ended. A deploy leaves it alone.
pub(crate) fn is_active(view: &StoreView, job: &Service) -> bool {
    job.spec.lifecycle.run_of.is_some()
        && !view
            .tasks_of_service(&job.id)
            .any(|it| it.status.state.is_terminal())
}

/// Returns the name of a network, secret or config that exists only for a run's job.
pub(super) fn private_name(job: &str, number: usize) -> String {
    format!("{job}.{number}")
}

fn is_private(job: &str, name: &str) -> bool {
    name.rsplit_once('.')
        .is_some_and(|(stem, number)| stem == job && number.parse::<usize>().is_ok())
}

/// Deletes the objects that were created for a run's job, after the job itself.
pub(super) fn delete_private_objects(tx: &mut Transaction<'_>, job: &Service) {
    let name = &job.spec.name;
    let view = tx.view.clone();
    for payload in job.payloads.iter().filter_map(|key| view.payload(&key.payload)) {
        if is_private(name, &payload.spec.name) && payload::users(&view, payload).is_empty() {
            payload::delete(tx, payload);
        }
    }
    for network in view
        .networks()
        .filter(|network| is_private(name, &network.spec.name))
    {
        if network.stack == job.stack && network::users(&view, network).is_empty() {
            network::delete(tx, network);
        }
    }
}

fn invalid(message: String) -> Rejection {
    Rejection::new(RejectionCode::Invalid, message)
}

fn slot(view: &StoreView, origin: &Service, options: &RunOptions) -> PlanResult<Slot> {
    let first = view
        .tasks_of_service(&origin.id)
        .map(|it| (it.desired, &it.slot))
        .min();
    let slot = match &options.replica {
        None if origin.volume_nodes.contains_key(&1) => return Ok(Slot::Replica(1)),
        None => return Ok(first.map_or(Slot::Replica(1), |it| it.1.clone())),
        Some(node) if origin.spec.mode.is_global() => Slot::Node(resolve::node(view, node)?.id.clone()),
        Some(text) => Slot::Replica(text.parse().unwrap_or_default()),
    };
    let has_data = matches!(&slot, Slot::Replica(number) if origin.volume_nodes.contains_key(number));
    if has_data || view.tasks_of_slot(&origin.id, &slot).next().is_some() {
        return Ok(slot);
    }
    Err(
        invalid(format!("service {} has no such replica", origin.spec.name))
            .with_hint("see `shoal service ps`"),
    )
}

/// Expands the templates in the names of the data, which would otherwise yield new, empty volumes.
fn use_data_of(view: &StoreView, spec: &mut ServiceSpec, origin: &Service, slot: &Slot) {
    let node = match slot {
        Slot::Node(node) => {
            spec.task.placement.constraints.push(format!("node.id=={node}"));
            Some(node)
        }
        Slot::Replica(number) => origin.volume_nodes.get(number).map(|it| &it.node),
    };
    for mount in &mut spec.task.container.mounts {
        if let MountSource::Volume { name: Some(name), .. } | MountSource::Bind { path: name, .. } =
            &mut mount.source
            && let Some(expanded) = templates::volume_name(view, (&origin.id, slot), node, name)
        {
            *name = expanded;
        }
    }
}

fn job_name(view: &StoreView, origin: &str) -> PlanResult<String> {
    let stem: String = origin.chars().take(MAX_STEM).collect();
    let mut names = (1..=MAX_RUNS).map(|number| format!("{stem}-run-{number}"));
    // The network of an earlier run stays until its task has left it.
    let is_free = |name: &String| {
        view.service_by_name(name).is_none()
            && view
                .networks()
                .all(|network| !is_private(name, &network.spec.name))
    };
    names.find(is_free).ok_or_else(|| {
        invalid(format!("service {origin} has {MAX_RUNS} runs"))
            .with_hint("remove some with `shoal service rm`")
    })
}

/// Leaves out everything through which the run could receive the service's traffic, unless the options ask for it.
fn job_spec(view: &StoreView, origin: &ServiceSpec, options: &RunOptions) -> PlanResult<ServiceSpec> {
    let name = job_name(view, &origin.name)?;
    let mut task = origin.task.clone();
    (task.restart.condition, task.reservations) = (RestartCondition::None, Default::default());
    for network in &mut task.networks {
        network.addresses = Addresses::default();
        if !options.uses_aliases {
            network.aliases.clear();
        }
    }
    let container = &mut task.container;
    let options = options.clone();
    (
        container.hostname,
        container.mac_address,
        container.probe,
        container.post_start,
        container.pre_stop,
    ) = Default::default();
    container.health = Some(HealthCheck {
        test: Some(HealthTest::None),
        ..HealthCheck::default()
    });
    // Proxies find their backends by labels.
    container.labels = options.labels;
    container.lifecycle = ContainerLifecycle {
        kept_files: None,
        ephemeral: Default::default(),
        awaits_client: options.awaits_client,
    };
    container
        .payloads
        .retain(|used| used.variable().is_none_or(|name| !options.env.contains_key(name)));
    if let Some(program) = options.entrypoint {
        (container.command, container.args) = (
            Some(Vec::from_iter(Some(program).filter(|it| !it.is_empty()))),
            None,
        );
    }
    container.args = Some(options.args)
        .filter(|it| !it.is_empty())
        .or(container.args.take());
    container.env.extend(options.env);
    container.user = options.user.or(container.user.take());
    container.workdir = options.workdir.or(container.workdir.take());
    (container.tty, container.stdin_open) = (options.tty, options.awaits_client);
    let is_published = |source: &&PortSource| {
        options.publishes_ports && origin.ports.iter().any(|port| source.applies_to(port.target))
    };
    let sources = origin.routing.publish_from.iter().filter(is_published);
    Ok(ServiceSpec {
        name,
        lifecycle: ServiceLifecycle {
            run_of: Some(origin.name.clone()),
            ..ServiceLifecycle::default()
        },
        mode: Mode::ReplicatedJob {
            completions: 1,
            concurrent: 1,
        },
        task,
        ports: if options.publishes_ports {
            origin.ports.clone()
        } else {
            Vec::new()
        },
        routing: RoutingSpec {
            publish_from: Vec::from_iter(sources.cloned()),
            ..RoutingSpec::default()
        },
        ..ServiceSpec::default()
    })
}
