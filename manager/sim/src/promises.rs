//! Checks the promises that the manual makes about data, jobs, canaries and updates.
//!
//! Committed events show what the managers decide. The processes that start and run come from the fake workers, which know
//! the truth even while they are cut off.

pub(super) mod placement;
pub(super) mod plan;
pub(super) mod quotas;
pub(super) mod releases;
pub(super) mod restarts;
pub(super) mod writers;

use crate::{
    messages,
    operator::is_stack_data,
    worker::{Process, Worker},
};
use shoal_core::model::VolumeSlot;
use shoal_core::{
    data::volumes::identity,
    model::{
        DesiredState, IdGen, MountSource, Node, Overlap, RestartCondition, Revision, Service, ServiceId,
        Slot, Task, TaskSpec, TaskState, UpdateState, WaitCause, WallTime, constraint,
    },
    plan::allocator::TableProgress,
    request::{self, Request, RequestContext, VolumeChange},
    store::{Change, Event, Object, StoreView},
};
use std::collections::BTreeSet;

/// The runs without a restart policy that have started a process.
#[derive(Debug, Default)]
pub(super) struct Executions(BTreeSet<(ServiceId, u64, Slot)>);

impl Executions {
    /// Checks a process that a worker has just started. `view` is the newest state.
    pub(super) fn check_start(
        &mut self,
        view: &StoreView,
        process: &Process,
        workers: &[Worker],
    ) -> Result<(), String> {
        if process.run == 0 {
            return Ok(());
        }
        let Some(service) = view.service(&process.service) else {
            return Ok(());
        };
        let name = &service.spec.name;
        let run = process.run;
        let key = (service.id.clone(), run, process.slot.clone());
        if process.restart == RestartCondition::None && !self.0.insert(key) {
            return Err(format!(
                "run {run} of {name} has no restart policy and executed twice"
            ));
        }
        let schedule = service.spec.automation.schedule.as_ref();
        let is_exclusive = schedule.is_some_and(|it| it.overlap == Overlap::Skip && it.timeout.is_none());
        // A user may start a run although an earlier one is unaccounted for.
        let is_scheduled =
            (service.automation.job.runs.iter()).any(|it| it.number == run && it.due.is_some());
        let mut running = workers.iter().flat_map(Worker::processes);
        match running.find(|other| other.service == service.id && other.run < run) {
            Some(other) if is_exclusive && is_scheduled => {
                Err(format!("run {run} of {name} overlaps run {}", other.run))
            }
            _ => Ok(()),
        }
    }
}

/// Checks an event. `view` is the state directly after it.
pub(super) fn check_event(view: &StoreView, event: &Event) -> Result<(), String> {
    match (&event.object, &event.old) {
        (Object::Task(new), Some(Object::Task(old))) => {
            check_stop(view, old, new).and(check_data(view, Some(old), new))
        }
        (Object::Task(new), _) if view.task(&new.id).is_some() => {
            check_stays_stopped(view, new).and(check_data(view, None, new))
        }
        (Object::Service(service), _) => check_runs(service).and(check_canary(service)),
        _ => Ok(()),
    }
}

/// Checks that no move or restore is refused because of a `near` rule between two users of the same volume: the request
/// must also be refused without those rules.
pub(super) fn check_refusal(view: &StoreView, request: &Request) -> Result<(), String> {
    if !matches!(request, Request::ChangeVolumes(VolumeChange::Start { .. })) {
        return Ok(());
    }
    // A node that is cut off before it reports a new volume can return with a second volume of that name.
    let copy = |service: &Service| {
        let node = view.node(&service.volume_nodes.get(&1)?.node)?;
        has_current_copy(view, node, volume_of(&service.spec.task)?).then_some(&node.id)
    };
    let shares_volume = |one: &Service, other: &Service| {
        let volume = volume_of(&one.spec.task);
        let have_own_copies = copy(one).zip(copy(other)).is_some_and(|(a, b)| a != b);
        volume.is_some() && volume == volume_of(&other.spec.task) && !have_own_copies
    };
    let relaxed = view.services().map(|service| {
        let mut next = Service::clone(service);
        let near = &mut next.spec.automation.affinity.near;
        near.retain(|name| {
            view.service_by_name(name)
                .is_none_or(|other| !shares_volume(service, other))
        });
        Change::from(next)
    });
    let plan = |view: &StoreView| {
        let mut ctx = RequestContext {
            ids: &mut IdGen::from_number(u64::MAX),
            now: view.now(),
            table_progress: TableProgress::default(),
            wall: WallTime::default(),
            version: view.version(),
        };
        request::plan(view, request, &mut ctx)
    };
    match plan(view) {
        Err(refusal) if plan(&messages::with_changes(view, relaxed)).is_ok() => Err(format!(
            "a volume's users keep each other from following it: {refusal}"
        )),
        Err(_) | Ok(_) => Ok(()),
    }
}

/// Returns the name of the operator's volume or folder that the task mounts.
pub(super) fn volume_of(spec: &TaskSpec) -> Option<&String> {
    let mut names = spec
        .container
        .mounts
        .iter()
        .filter_map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => name.as_ref(),
            MountSource::Bind { path, .. } => Some(path),
            MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
        });
    names.find(|name| is_stack_data(name))
}

/// Returns the name under which a slot keeps the anonymous volume of one of the operator's services.
pub(super) fn anonymous_volume(service: &str, slot: &Slot, spec: &TaskSpec) -> Option<String> {
    let mut mounts = spec.container.mounts.iter();
    let mount = mounts.find(|mount| matches!(mount.source, MountSource::Volume { name: None, .. }))?;
    is_stack_data(service).then(|| VolumeSlot::new(service, slot).volume(&mount.target))
}

/// Returns the node on which the service's only replica has last run, if that has its anonymous volume.
pub(super) fn anonymous_home<'a>(view: &'a StoreView, service: &Service) -> Option<&'a Node> {
    let name = anonymous_volume(&service.spec.name, &Slot::Replica(1), &service.spec.task)?;
    let node = view.node(&service.volume_nodes.get(&1)?.node)?;
    let owner = identity::record(node, &name)?.owner.as_ref();
    (has_current_copy(view, node, &name) && owner.is_none_or(|owner| owner.service == service.id))
        .then_some(node)
}

/// Returns whether the node reports a copy of the data. Every fake node reports the identities of all its data.
fn reports_copy(node: &Node, name: &str) -> bool {
    node.description
        .as_ref()
        .is_some_and(|description| description.data.contains_key(name))
}

/// Returns whether the node has a copy that no move or restore has superseded. This does not ask the product.
pub(super) fn has_current_copy(view: &StoreView, node: &Node, name: &str) -> bool {
    let mut superseded = view
        .cluster_volume(name)
        .into_iter()
        .flat_map(|volume| &volume.stale);
    reports_copy(node, name) && superseded.all(|copy| copy.node != node.id)
}

/// Checks that a task is assigned only to a node with the current copy of its volume, if there is one.
fn check_data(view: &StoreView, old: Option<&Task>, task: &Task) -> Result<(), String> {
    let is_new = task.status.state == TaskState::Assigned
        && old.is_none_or(|old| old.status.state < TaskState::Assigned);
    let home = view
        .service(&task.service)
        .and_then(|service| anonymous_home(view, service));
    if let Some(home) = home
        && is_new
        && task.slot == Slot::Replica(1)
        && task.node.as_ref() != Some(&home.id)
    {
        return Err(format!(
            "task {} was assigned away from its anonymous volume on {}",
            task.id,
            home.name()
        ));
    }
    let name = view
        .revision(&task.revision_key())
        .and_then(|revision| volume_of(&revision.task));
    let node = task.node.as_ref().and_then(|id| view.node(id));
    let Some((name, node)) = name
        .zip(node)
        .filter(|(name, node)| is_new && !has_current_copy(view, node, name))
    else {
        return Ok(());
    };
    let id = &task.id;
    let here = node.name();
    // A service that is constrained to other nodes gets a volume of its own, unless it has written to this one.
    let is_meant = |other: &Node| {
        let Some(spec) = view.service(&task.service).map(|service| &service.spec) else {
            return false;
        };
        let constraints = constraint::parse_all(&spec.task.placement.constraints);
        constraints.iter().all(|it| it.matches(other))
            || identity::record(other, name).is_some_and(|it| it.writers.contains_key(&spec.name))
    };
    match view
        .nodes()
        .find(|other| has_current_copy(view, other, name) && is_meant(other))
    {
        Some(other) => Err(format!(
            "task {id} was assigned to {here}, but {name} is on {}",
            other.name()
        )),
        None if reports_copy(node, name) => {
            Err(format!("task {id} was assigned to an outdated copy of {name}"))
        }
        None => Ok(()),
    }
}

/// Checks that a stopped service gets no task. A user may still run a job by hand, or try canaries.
fn check_stays_stopped(view: &StoreView, task: &Task) -> Result<(), String> {
    let service = view.service(&task.service).filter(|service| service.is_stopped());
    match service {
        Some(service) if task.run == 0 && !task.slot.is_canary() => Err(format!(
            "{} is stopped, but got the task {}",
            service.spec.name, task.id
        )),
        _ => Ok(()),
    }
}

/// Checks that no update replaces a running task with an identical one.
fn check_stop(view: &StoreView, old: &Task, new: &Task) -> Result<(), String> {
    let is_stopped = (old.desired, new.desired, new.status.state)
        == (DesiredState::Running, DesiredState::Shutdown, TaskState::Running);
    let service = view
        .service(&new.service)
        .filter(|it| is_stopped && it.revision != new.revision && !it.spec.mode.is_job());
    let revisions = service.and_then(|it| {
        view.revision(&it.revision_key())
            .zip(view.revision(&new.revision_key()))
    });
    let is_same = |a: &Revision, b: &Revision| {
        (&a.task, &a.ports, &a.networks, &a.payloads) == (&b.task, &b.ports, &b.networks, &b.payloads)
    };
    let is_update = new
        .wait
        .as_ref()
        .is_some_and(|wait| wait.cause == Some(WaitCause::Replaced));
    match revisions.filter(|(current, own)| is_update && is_same(current, own)) {
        Some((current, _)) => Err(format!(
            "task {} was replaced for {:?}, which changes nothing",
            new.id, current.key
        )),
        None => Ok(()),
    }
}

fn check_runs(service: &Service) -> Result<(), String> {
    let mut times = BTreeSet::new();
    let mut runs = service.automation.job.runs.iter();
    match runs.find(|run| run.due.is_some_and(|due| !times.insert(due))) {
        Some(run) => Err(format!(
            "{} started a second run for the time {:?}",
            service.spec.name, run.due
        )),
        None => Ok(()),
    }
}

/// Checks that canaries are never the only tasks, which would give them every request.
fn check_canary(service: &Service) -> Result<(), String> {
    let is_asleep = service.spec.automation.autoscale.is_some() && service.spec.mode.replicas() == Some(0);
    let is_updating = service
        .update
        .as_ref()
        .is_some_and(|it| it.state == UpdateState::Updating);
    if is_asleep && is_updating && service.unpromoted_canary().is_some() {
        Err(format!(
            "only the canaries of {} serve its requests",
            service.spec.name
        ))
    } else {
        Ok(())
    }
}
