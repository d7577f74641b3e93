//! Requests for standalone containers: create, start, stop, restart, rename, update and remove.
//!
//! A standalone container is stored as a service with 0 or 1 replicas. A stop updates its task here, to
//! record the stop's signal and timeout. A start only changes the service, and the planner creates the task.
//! If the container is already in the requested state, the response has `changed: false`.

pub(super) mod networks;

use super::{
    Response, service,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        Availability, DesiredState, LiveLimits, Mode, NetworkUse, Node, NodeId, NodeState, PublishedPort,
        RestartCondition, RestartPolicy, Service, ServiceSpec, StandaloneSpec, StopOptions, Task, WaitCode,
        constraint,
    },
    plan::{
        orchestrator::{
            standalone::{self, SLOT, is_up, last_task},
            tasks::is_live,
        },
        waiting,
    },
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
    store::{
        ObjectKey, StoreView,
        resolve::{self, ContainerScope},
    },
};

/// An operation on a standalone container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerChange {
    Start {
        /// Delays the process until a client has attached.
        awaits_client: bool,
    },
    Stop(StopOptions),
    Restart(StopOptions),
    Rename(String),
    Remove {
        /// Kills the container if it is running.
        force: bool,
    },
    Update(Box<ContainerUpdate>),
    Connect(Box<NetworkUse>),
    /// Disconnects from a network, given by name or id.
    Disconnect(String),
}

/// Changes to a container's options. Unset fields keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerUpdate {
    /// The restart policy, and whether it is `unless-stopped`.
    pub restart: Option<(RestartPolicy, bool)>,
    pub limits: LiveLimits,
}

pub(super) fn create(tx: &mut Transaction<'_>, spec: &ServiceSpec, any_node: bool) -> PlanResult<Response> {
    let id = insert(tx, spec, any_node)?;
    let own = tx.view.service(&id).and_then(|created| created.spec.own.as_ref());
    if let Some(node) = own.and_then(|own| tx.view.node(&own.node)) {
        crate::data::volumes::creation::check_container(tx.base(), &spec.task.container, node)?;
    }
    Ok(Response::Container { id, changed: true })
}

/// Validates and stores a new container.
pub(super) fn insert(
    tx: &mut Transaction<'_>,
    spec: &ServiceSpec,
    any_node: bool,
) -> PlanResult<crate::model::ServiceId> {
    Rejection::from_field_errors(crate::request::limits::service(spec)).map_or(Ok(()), Err)?;
    let spec = &if any_node {
        choose_node(&tx.view, spec)?
    } else {
        spec.clone()
    };
    let spec = &super::user_namespaces::decided(&tx.view, None, spec);
    Rejection::from_field_errors(validate::service(spec)).map_or(Ok(()), Err)?;
    let Some(standalone) = &spec.own else {
        let message = "a standalone container needs a node, and the spec names none";
        return Err(Rejection::new(RejectionCode::Invalid, message).with_field("own"));
    };
    if !standalone::has_node(&tx.view, standalone) {
        let message = format!("there is no node {}", standalone.node);
        return Err(Rejection::new(RejectionCode::NotFound, message).with_field("own.node"));
    }
    check_name_free(&tx.view, &standalone.node, &spec.name)?;
    service::check_shared(&tx.view, spec)?;
    let id = service::insert(tx, spec.clone(), None)?;
    if spec.mode != (Mode::Replicated { replicas: 0 })
        && let Some(created) = tx.view.service(&id)
    {
        check_ports(&tx.view, created, standalone)?;
    }
    Ok(id)
}

/// Chooses the container's node: the one in the spec if it is eligible, otherwise the eligible node with the
/// fewest tasks.
fn choose_node(view: &StoreView, spec: &ServiceSpec) -> PlanResult<ServiceSpec> {
    let mut spec = spec.clone();
    let Some(standalone) = &mut spec.own else {
        return Ok(spec);
    };
    let constraints = constraint::parse_all(&spec.task.placement.constraints);
    let is_private = spec.task.container.has_private_users();
    let fits = |node: &&std::sync::Arc<Node>| {
        node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && constraints.iter().all(|constraint| constraint.matches(node))
            && (!is_private || node.user_namespace_obstacle().is_none())
    };
    let tasks = |node: &Node| view.tasks_on_node(&node.id).filter(|task| is_live(task)).count();
    let order = |node: &&std::sync::Arc<Node>| (node.id != standalone.node, tasks(node), node.id.clone());
    // If no node is eligible, the container stays on the requested one, even if that is drained.
    if let Some(node) = view.nodes().filter(fits).min_by_key(order) {
        standalone.node.clone_from(&node.id);
        spec.task.placement.constraints.clear();
    }
    spec.task.placement.preferences.clear();
    Ok(spec)
}

pub(super) fn change(
    tx: &mut Transaction<'_>,
    (of, reference): (&ContainerScope, &str),
    change: &ContainerChange,
) -> PlanResult<Response> {
    let service = resolve::container(tx.base(), of, reference)?;
    let Some(standalone) = &service.spec.own else {
        let message = format!("{reference:?} is a service, not a container");
        return Err(Rejection::new(RejectionCode::Invalid, message).with_hint("use `shoal service …`"));
    };
    let changed = match change {
        ContainerChange::Start { awaits_client } => start(tx, service, standalone, *awaits_client)?,
        ContainerChange::Stop(options) => stop(tx, service, options)?,
        ContainerChange::Restart(options) => restart(tx, service, standalone, options)?,
        ContainerChange::Rename(name) => rename(tx, service, standalone, name)?,
        ContainerChange::Remove { force } => remove(tx, service, *force)?,
        ContainerChange::Update(update) => self::update(tx, service, update)?,
        ContainerChange::Connect(used) => networks::connect(tx, service, standalone, used)?,
        ContainerChange::Disconnect(network) => networks::disconnect(tx, service, standalone, network)?,
    };
    Ok(Response::Container {
        id: service.id.clone(),
        changed,
    })
}

fn start(
    tx: &mut Transaction<'_>,
    service: &Service,
    standalone: &StandaloneSpec,
    awaits_client: bool,
) -> PlanResult<bool> {
    if is_up(tx.base(), service) {
        return Ok(false);
    }
    check_ports(tx.base(), service, standalone)?;
    begin_run(tx, service, awaits_client);
    networks::prepare_start(tx, &service.id)?;
    Ok(true)
}

fn restart(
    tx: &mut Transaction<'_>,
    service: &Service,
    standalone: &StandaloneSpec,
    options: &StopOptions,
) -> PlanResult<bool> {
    check_stop(options)?;
    if !is_up(tx.base(), service) {
        check_ports(tx.base(), service, standalone)?;
    }
    stop_tasks(
        tx,
        service,
        (DesiredState::Shutdown, options),
        "its container is restarted",
    );
    begin_run(tx, service, false);
    networks::prepare_start(tx, &service.id)?;
    Ok(true)
}

/// Marks the container as started, so that the planner creates a new task. Its existing tasks count as
/// earlier runs from now on.
fn begin_run(tx: &mut Transaction<'_>, service: &Service, awaits_client: bool) {
    let last = last_task(tx.base(), service).map_or(0, |task| task.sequence);
    let mut next = service.clone();
    next.spec.mode = Mode::Replicated { replicas: 1 };
    if let Some(standalone) = &mut next.spec.own {
        standalone.earlier_tasks = standalone.earlier_tasks.max(last);
        standalone.awaits_client = awaits_client;
    }
    tx.put(next);
}

fn stop(tx: &mut Transaction<'_>, service: &Service, options: &StopOptions) -> PlanResult<bool> {
    check_stop(options)?;
    if !is_up(tx.base(), service) {
        return Ok(false);
    }
    stop_tasks(
        tx,
        service,
        (DesiredState::Shutdown, options),
        "its container was stopped",
    );
    let mut next = service.clone();
    next.spec.mode = Mode::Replicated { replicas: 0 };
    tx.put(next);
    Ok(true)
}

pub(super) fn check_stop(options: &StopOptions) -> PlanResult<()> {
    let signal = options.signal.as_deref();
    Rejection::from_field_errors(signal.map_or_else(Vec::new, validate::signal)).map_or(Ok(()), Err)
}

/// Requests that the container's tasks stop. Unassigned tasks are deleted.
fn stop_tasks(
    tx: &mut Transaction<'_>,
    service: &Service,
    (desired, options): (DesiredState, &StopOptions),
    reason: &str,
) {
    let tasks = tx.base().tasks_of_slot(&service.id, &SLOT);
    for task in tasks.filter(|task| task.desired < desired) {
        if task.is_unassigned() {
            tx.delete(ObjectKey::Task(task.id.clone()));
            continue;
        }
        let mut next = Task::clone(task);
        next.desired = desired;
        if !task.status.state.is_terminal() {
            next.stop = options.clone();
            next.wait = Some(waiting::wait(task, WaitCode::Stopping, reason, tx.now));
        }
        tx.put(next);
    }
}

fn rename(
    tx: &mut Transaction<'_>,
    service: &Service,
    standalone: &StandaloneSpec,
    name: &str,
) -> PlanResult<bool> {
    if service.spec.name == name {
        return Ok(false);
    }
    let mut next = service.clone();
    name.clone_into(&mut next.spec.name);
    Rejection::from_field_errors(validate::service(&next.spec)).map_or(Ok(()), Err)?;
    check_name_free(&tx.view, &standalone.node, name)?;
    tx.put(next);
    Ok(true)
}

fn remove(tx: &mut Transaction<'_>, service: &Service, force: bool) -> PlanResult<bool> {
    let name = &service.spec.name;
    let mut tasks = tx.base().tasks_of_service(&service.id);
    let runs = tasks.any(|task| !task.is_unassigned() && !task.status.state.is_terminal());
    if runs && !force {
        let message = format!("container {name:?} is running");
        return Err(Rejection::new(RejectionCode::InUse, message).with_hint(format!(
            "`shoal stop {name}` stops it; `shoal rm --force {name}` kills it"
        )));
    }
    let killed = StopOptions {
        grace: None,
        signal: Some("KILL".to_owned()),
    };
    stop_tasks(
        tx,
        service,
        (DesiredState::Remove, &killed),
        "its container was removed",
    );
    service::delete(tx, service);
    Ok(true)
}

fn update(tx: &mut Transaction<'_>, service: &Service, update: &ContainerUpdate) -> PlanResult<bool> {
    let mut spec = service.spec.clone();
    if let Some((policy, unless_stopped)) = update.restart {
        let removed_at_end = spec.lifecycle.is_removed_at_end;
        if removed_at_end && policy.condition != RestartCondition::None {
            let message = "a container with --rm cannot have a restart policy";
            return Err(Rejection::new(RejectionCode::Invalid, message).with_field("restart"));
        }
        spec.task.restart = policy;
        if let Some(standalone) = &mut spec.own {
            standalone.unless_stopped = unless_stopped;
        }
    }
    let container = &mut spec.task.container;
    update
        .limits
        .clone()
        .or(LiveLimits::of(container))
        .apply_to(container);
    update_spec(tx, service, spec)
}

/// Stores a new spec, which the container's next task will use.
pub(super) fn update_spec(
    tx: &mut Transaction<'_>,
    service: &Service,
    spec: ServiceSpec,
) -> PlanResult<bool> {
    if spec == service.spec {
        return Ok(false);
    }
    Rejection::from_field_errors(validate::service(&spec)).map_or(Ok(()), Err)?;
    store_spec(tx, service, &spec)?;
    Ok(true)
}

/// Stores a valid spec and rebuilds the container's endpoint.
fn store_spec(tx: &mut Transaction<'_>, service: &Service, spec: &ServiceSpec) -> PlanResult<()> {
    let update = service::ServiceUpdate { spec, force: false };
    service::apply_update(tx, service, &update, None)?;
    // Clear the rolling update that `apply_update` started: the container's running task is not replaced.
    if let Some(next) = tx.view.service(&service.id).cloned() {
        tx.put(Service {
            update: None,
            previous_revision: None,
            ..Service::clone(&next)
        });
    }
    Ok(())
}

fn check_name_free(view: &StoreView, node: &NodeId, name: &str) -> PlanResult<()> {
    let Some(other) = view.container_by_name(node, name) else {
        return Ok(());
    };
    let id = crate::model::container_id(&other.id);
    let message = format!("the name {name:?} is in use by container {id}");
    Err(Rejection::new(RejectionCode::Conflict, message)
        .with_field("name")
        .with_hint("remove or rename that container to use the name again"))
}

/// Rejects a port that another container on the node publishes. Like Docker, this fails at once instead of
/// waiting.
fn check_ports(view: &StoreView, service: &Service, standalone: &StandaloneSpec) -> PlanResult<()> {
    let holds = |other: &Service, port: &PublishedPort| {
        let is_same = |theirs: &PublishedPort| {
            (theirs.protocol, theirs.published) == (port.protocol, port.published)
                && crate::plan::allocator::host_ips_overlap(theirs.host_ip, port.host_ip)
        };
        let is_here = other
            .spec
            .own
            .as_ref()
            .is_some_and(|other| other.node == standalone.node);
        other.id != service.id && is_here && is_up(view, other) && other.endpoint.ports.iter().any(is_same)
    };
    for port in &service.endpoint.ports {
        let mut others = view.services_on_port(port.protocol, port.published);
        if let Some(other) = others.find(|other| holds(other, port)) {
            let number = port.published;
            let protocol = port.protocol.name();
            let message = format!(
                "port {number}/{protocol} is already published by container {:?}",
                other.spec.name
            );
            return Err(Rejection::new(RejectionCode::Conflict, message).with_field("ports"));
        }
    }
    Ok(())
}

/// Removes the standalone containers of a removed node, since their files exist nowhere else.
pub(super) fn remove_all_on_node(tx: &mut Transaction<'_>, node: &NodeId) {
    let containers: Vec<_> = tx.base().containers_of_node(node).cloned().collect();
    for container in containers {
        service::delete(tx, &container);
    }
}
