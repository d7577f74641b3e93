//! Containers that users make one by one: created, started, stopped, restarted, renamed, changed and removed.
//!
//! A task that shall stop is told so here, with the options of that stop; the planner makes the task of a start. What
//! already is as it was asked for stays untouched, and the answer says so.

use super::{
    Response, endpoint, service,
    transaction::{Planned, Transaction},
};
use crate::{
    allocator::reserved,
    constraint,
    model::{
        Attachment, Availability, DesiredState, INGRESS, Limits, Mode, NetworkMode, NetworkUse, Node, NodeId,
        NodeState, OwnContainer, PublishedPort, RestartCondition, RestartPolicy, Service, ServiceId,
        ServiceSpec, StopOptions, Task, WaitCode,
    },
    orchestrator::{
        own::{self, SLOT, is_up, last_task},
        tasks::{is_live, is_unassigned},
    },
    refusal::{Refusal, RefusalCode},
    resolve::{self, ContainersOf},
    store::{ObjectKey, StoreView},
    validate, waiting,
};

/// What is to become of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContainerChange {
    Start {
        /// Its program is run once a client is attached.
        awaits_client: bool,
    },
    Stop(StopOptions),
    Restart(StopOptions),
    Rename(String),
    Remove {
        /// Kills it if it runs.
        force: bool,
    },
    Update(Box<ContainerUpdate>),
    Connect(Box<NetworkUse>),
    /// A network, by name or id.
    Disconnect(String),
}

/// New options of a container; what is absent stays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerUpdate {
    /// With whether it is `unless-stopped`.
    pub restart: Option<(RestartPolicy, bool)>,
    pub limits: Limits,
    pub memory_swap: Option<i64>,
    pub cpu_shares: Option<u64>,
    pub cpuset: Option<String>,
}

pub(super) fn create(tx: &mut Transaction<'_>, spec: &ServiceSpec, elsewhere: bool) -> Planned<Response> {
    Refusal::of_faults(crate::limits::service(spec)).map_or(Ok(()), Err)?;
    let spec = &if elsewhere {
        placed(&tx.view, spec)?
    } else {
        spec.clone()
    };
    Refusal::of_faults(validate::service(spec)).map_or(Ok(()), Err)?;
    let Some(own) = &spec.own else {
        let message = "a container belongs to a node, and none is named";
        return Err(Refusal::new(RefusalCode::Invalid, message).with_field("own"));
    };
    if !own::has_node(&tx.view, own) {
        let message = format!("there is no node {}", own.node);
        return Err(Refusal::new(RefusalCode::NotFound, message).with_field("own.node"));
    }
    check_name_free(&tx.view, &own.node, &spec.name)?;
    service::check_shared(&tx.view, spec)?;
    let id = service::created(tx, spec.clone(), None)?;
    if spec.mode != (Mode::Replicated { replicas: 0 })
        && let Some(made) = tx.view.service(&id)
    {
        check_ports(&tx.view, made, own)?;
    }
    Ok(Response::Container { id, changed: true })
}

/// The spec with the node that it shall have: the one that it names, else the one with the fewest tasks among those that meet
/// its constraints.
fn placed(view: &StoreView, spec: &ServiceSpec) -> Planned<ServiceSpec> {
    let mut spec = spec.clone();
    let Some(own) = &mut spec.own else {
        return Ok(spec);
    };
    let constraints = constraint::parse_all(&spec.task.placement.constraints);
    let fits = |node: &&std::sync::Arc<Node>| {
        node.status.state == NodeState::Ready
            && node.spec.availability == Availability::Active
            && constraints.iter().all(|constraint| constraint.matches(node))
    };
    let tasks = |node: &Node| view.tasks_on_node(&node.id).filter(|task| is_live(task)).count();
    let order = |node: &&std::sync::Arc<Node>| (node.id != own.node, tasks(node), node.id.clone());
    // Where none fits it waits on the node that was asked, until that one does.
    if let Some(node) = view.nodes().filter(fits).min_by_key(order) {
        own.node.clone_from(&node.id);
        spec.task.placement.constraints.clear();
    }
    spec.task.placement.preferences.clear();
    Ok(spec)
}

pub(super) fn change(
    tx: &mut Transaction<'_>,
    (of, reference): (&ContainersOf, &str),
    change: &ContainerChange,
) -> Planned<Response> {
    let service = resolve::container(tx.base(), of, reference)?;
    let Some(own) = &service.spec.own else {
        let message = format!("{reference:?} is a service, not a container");
        return Err(Refusal::new(RefusalCode::Invalid, message).with_hint("use `shoal service …`"));
    };
    let changed = match change {
        ContainerChange::Start { awaits_client } => start(tx, service, own, *awaits_client)?,
        ContainerChange::Stop(options) => stop(tx, service, options)?,
        ContainerChange::Restart(options) => restart(tx, service, own, options)?,
        ContainerChange::Rename(name) => rename(tx, service, own, name)?,
        ContainerChange::Remove { force } => remove(tx, service, *force)?,
        ContainerChange::Update(update) => self::update(tx, service, update)?,
        ContainerChange::Connect(used) => connect(tx, service, used)?,
        ContainerChange::Disconnect(network) => disconnect(tx, service, network)?,
    };
    Ok(Response::Container {
        id: service.id.clone(),
        changed,
    })
}

fn start(
    tx: &mut Transaction<'_>,
    service: &Service,
    own: &OwnContainer,
    awaits_client: bool,
) -> Planned<bool> {
    if is_up(tx.base(), service) {
        return Ok(false);
    }
    check_ports(tx.base(), service, own)?;
    begin(tx, service, awaits_client);
    Ok(true)
}

fn restart(
    tx: &mut Transaction<'_>,
    service: &Service,
    own: &OwnContainer,
    options: &StopOptions,
) -> Planned<bool> {
    check_stop(options)?;
    if !is_up(tx.base(), service) {
        check_ports(tx.base(), service, own)?;
    }
    end_tasks(
        tx,
        service,
        (DesiredState::Shutdown, options),
        "its container is restarted",
    );
    begin(tx, service, false);
    Ok(true)
}

/// Tasks so far become history; the planner makes the next one.
fn begin(tx: &mut Transaction<'_>, service: &Service, awaits_client: bool) {
    let last = last_task(tx.base(), service).map_or(0, |task| task.sequence);
    let mut next = service.clone();
    next.spec.mode = Mode::Replicated { replicas: 1 };
    if let Some(own) = &mut next.spec.own {
        own.earlier_tasks = own.earlier_tasks.max(last);
        own.awaits_client = awaits_client;
    }
    tx.put(next);
}

fn stop(tx: &mut Transaction<'_>, service: &Service, options: &StopOptions) -> Planned<bool> {
    check_stop(options)?;
    if !is_up(tx.base(), service) {
        return Ok(false);
    }
    end_tasks(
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

fn check_stop(options: &StopOptions) -> Planned<()> {
    let signal = options.signal.as_deref();
    Refusal::of_faults(signal.map_or_else(Vec::new, validate::signal)).map_or(Ok(()), Err)
}

/// Tells the container's tasks to end. Those that no node was told of are forgotten.
fn end_tasks(
    tx: &mut Transaction<'_>,
    service: &Service,
    (desired, options): (DesiredState, &StopOptions),
    why: &str,
) {
    let tasks = tx.base().tasks_of_slot(&service.id, &SLOT);
    for task in tasks.filter(|task| task.desired < desired) {
        if is_unassigned(task) {
            tx.delete(ObjectKey::Task(task.id.clone()));
            continue;
        }
        let mut next = Task::clone(task);
        next.desired = desired;
        if !task.status.state.is_terminal() {
            next.stop = options.clone();
            next.wait = Some(waiting::wait(task, WaitCode::Stopping, why, tx.now));
        }
        tx.put(next);
    }
}

fn rename(tx: &mut Transaction<'_>, service: &Service, own: &OwnContainer, name: &str) -> Planned<bool> {
    if service.spec.name == name {
        return Ok(false);
    }
    let mut next = service.clone();
    name.clone_into(&mut next.spec.name);
    Refusal::of_faults(validate::service(&next.spec)).map_or(Ok(()), Err)?;
    check_name_free(&tx.view, &own.node, name)?;
    tx.put(next);
    Ok(true)
}

fn remove(tx: &mut Transaction<'_>, service: &Service, force: bool) -> Planned<bool> {
    let name = &service.spec.name;
    let mut tasks = tx.base().tasks_of_service(&service.id);
    let runs = tasks.any(|task| !is_unassigned(task) && !task.status.state.is_terminal());
    if runs && !force {
        let message = format!("container {name:?} is running");
        return Err(Refusal::new(RefusalCode::InUse, message).with_hint(format!(
            "`shoal stop {name}` stops it; `shoal rm --force {name}` kills it"
        )));
    }
    let killed = StopOptions {
        grace: None,
        signal: Some("KILL".to_owned()),
    };
    end_tasks(
        tx,
        service,
        (DesiredState::Remove, &killed),
        "its container was removed",
    );
    service::deleted(tx, service);
    Ok(true)
}

fn update(tx: &mut Transaction<'_>, service: &Service, update: &ContainerUpdate) -> Planned<bool> {
    let mut spec = service.spec.clone();
    if let Some((policy, unless_stopped)) = update.restart {
        let removed_at_end = spec.labels.contains_key(crate::model::REMOVE_AT_END);
        if removed_at_end && policy.condition != RestartCondition::None {
            let message = "a container that is removed at its end (--rm) cannot be restarted";
            return Err(Refusal::new(RefusalCode::Invalid, message).with_field("restart"));
        }
        spec.task.restart = policy;
        if let Some(own) = &mut spec.own {
            own.unless_stopped = unless_stopped;
        }
    }
    let container = &mut spec.task.container;
    let Limits { cpu, memory, pids } = update.limits;
    container.limits.cpu = cpu.or(container.limits.cpu);
    container.limits.memory = memory.or(container.limits.memory);
    container.limits.pids = pids.or(container.limits.pids);
    container.memory_swap = update.memory_swap.or(container.memory_swap);
    container.cpu_shares = update.cpu_shares.or(container.cpu_shares);
    container.cpuset = update.cpuset.clone().or(container.cpuset.take());
    rewrite(tx, service, spec)
}

fn connect(tx: &mut Transaction<'_>, service: &Service, used: &NetworkUse) -> Planned<bool> {
    let name = &service.spec.name;
    let mut spec = service.spec.clone();
    let container = &mut spec.task.container;
    match container.network {
        NetworkMode::Networks => spec.task.networks = named_networks(service),
        NetworkMode::None => container.network = NetworkMode::Networks,
        NetworkMode::Host | NetworkMode::Service => {
            let message = format!("container {name:?} has the network of the host or of another container");
            return Err(Refusal::new(RefusalCode::Invalid, message));
        }
    }
    spec.task.networks.push(used.clone());
    let changed = rewrite(tx, service, spec)?;
    relink(tx, &service.id)?;
    Ok(changed)
}

/// Those that it is in, the default one by its name: with another one beside it a container stays there.
fn named_networks(service: &Service) -> Vec<NetworkUse> {
    if !service.spec.task.networks.is_empty() || service.endpoint.networks.is_empty() {
        return service.spec.task.networks.clone();
    }
    vec![NetworkUse {
        network: INGRESS.to_owned(),
        ..NetworkUse::default()
    }]
}

/// Gives the task that runs its places in the networks that the container is in now. Those that stay keep their order, since
/// links are numbered.
fn relink(tx: &mut Transaction<'_>, id: &ServiceId) -> Planned<()> {
    let Some(service) = tx.view.service(id).cloned() else {
        return Ok(());
    };
    let mut tasks = tx.base().tasks_of_slot(id, &SLOT);
    let Some(task) = tasks.find(|task| is_live(task) && !task.status.state.is_terminal()) else {
        return Ok(());
    };
    let wanted = &service.endpoint.networks;
    let is_wanted = |place: &Attachment| wanted.iter().any(|used| used.network == place.network);
    let (mut places, gone): (Vec<_>, Vec<_>) = task.attachments.iter().cloned().partition(is_wanted);
    tx.numbers.rest(&tx.view, &gone, tx.now);
    let new = wanted
        .iter()
        .filter(|used| !places.iter().any(|place| place.network == used.network));
    let new: Vec<_> = new.map(|used| used.network.clone()).collect();
    for network in new {
        if let Some(place) = reserved::place(&service.endpoint.reserved, &network) {
            places.push(place);
            continue;
        }
        let given = tx.numbers.give(&tx.view, std::iter::once(&network), tx.now);
        places.extend(given.map_err(|lack| endpoint::no_address(&tx.view, &lack, tx.now))?);
    }
    let mut next = Task::clone(task);
    next.attachments = places;
    next.revision = service.revision;
    tx.put(next);
    Ok(())
}

fn disconnect(tx: &mut Transaction<'_>, service: &Service, network: &str) -> Planned<bool> {
    let name = &service.spec.name;
    let found = resolve::network(tx.base(), network)?;
    let is_other = |used: &NetworkUse| {
        let other = resolve::network(tx.base(), &used.network);
        other.map_or(true, |other| other.id != found.id)
    };
    let mut spec = service.spec.clone();
    let before = named_networks(service);
    spec.task.networks = before.iter().filter(|used| is_other(used)).cloned().collect();
    if spec.task.networks.len() == before.len() {
        let message = format!("container {name:?} is not in network {:?}", found.spec.name);
        return Err(Refusal::new(RefusalCode::NotFound, message).with_field("network"));
    }
    if spec.task.networks.is_empty() {
        spec.task.container.network = NetworkMode::None;
    }
    let changed = rewrite(tx, service, spec)?;
    relink(tx, &service.id)?;
    Ok(changed)
}

/// Another spec, of which its next task is made.
fn rewrite(tx: &mut Transaction<'_>, service: &Service, spec: ServiceSpec) -> Planned<bool> {
    if spec == service.spec {
        return Ok(false);
    }
    Refusal::of_faults(validate::service(&spec)).map_or(Ok(()), Err)?;
    let wanted = service::Wanted {
        spec: &spec,
        force: false,
    };
    service::updated(tx, service, &wanted, None)?;
    // There is nothing to roll: a task that runs goes on.
    if let Some(next) = tx.view.service(&service.id).cloned() {
        tx.put(Service {
            update: None,
            previous_revision: None,
            ..Service::clone(&next)
        });
    }
    Ok(true)
}

fn check_name_free(view: &StoreView, node: &NodeId, name: &str) -> Planned<()> {
    let Some(other) = view.container_by_name(node, name) else {
        return Ok(());
    };
    let id = crate::model::container_id(&other.id);
    let message = format!("the name {name:?} is in use by container {id}");
    Err(Refusal::new(RefusalCode::Conflict, message)
        .with_field("name")
        .with_hint("remove or rename that container to use the name again"))
}

/// A port that another container of the node publishes is told at once, as Docker does, rather than waited for.
fn check_ports(view: &StoreView, service: &Service, own: &OwnContainer) -> Planned<()> {
    let holds = |other: &Service, port: &PublishedPort| {
        let is_same = |theirs: &PublishedPort| {
            (theirs.protocol, theirs.published) == (port.protocol, port.published)
                && crate::allocator::addresses_meet(theirs.host_ip, port.host_ip)
        };
        let is_here = other
            .spec
            .own
            .as_ref()
            .is_some_and(|other| other.node == own.node);
        other.id != service.id && is_here && is_up(view, other) && other.endpoint.ports.iter().any(is_same)
    };
    for port in &service.endpoint.ports {
        let mut others = view.services_on_port(port.protocol, port.published);
        if let Some(other) = others.find(|other| holds(other, port)) {
            let (number, protocol) = (port.published, port.protocol.name());
            let message = format!(
                "port {number}/{protocol} is already published by container {:?}",
                other.spec.name
            );
            return Err(Refusal::new(RefusalCode::Conflict, message).with_field("ports"));
        }
    }
    Ok(())
}

/// Removes the containers of a node that is removed: nobody else has their files.
pub(super) fn remove_all_of(tx: &mut Transaction<'_>, node: &NodeId) {
    let containers: Vec<_> = tx.base().containers_of_node(node).cloned().collect();
    for container in containers {
        service::deleted(tx, &container);
    }
}
