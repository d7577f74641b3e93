//! Creates, updates, scales and removes a service.
//!
//! Only a change to what tasks are created from makes a new revision; replicas and labels change in place.
//! Removal deletes the service at once, and the planner then stops its tasks.

use super::{
    Response, automation, check_version, endpoint, payload, previous_spec, routing, stack,
    transaction::{PlanResult, Transaction},
    user_namespaces,
};
use crate::{
    model::{
        CanaryStatus, Meta, Mode, Outcome, PayloadKey, ReleaseStatus, Revision, RevisionKey, RollbackOrigin,
        STACK_LABEL, Service, ServiceId, ServiceSpec, StackId, StackSpec, UpdateState, UpdateStatus, Version,
    },
    plan::{equivalence, one_offs, releases, rollback},
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
    review::{FindingCode, specs},
    store::{ObjectKey, StoreView, resolve},
};
use std::collections::BTreeSet;

/// The requested changes to a service.
#[derive(Clone, Copy, Debug)]
pub(super) struct ServiceUpdate<'a> {
    pub(super) spec: &'a ServiceSpec,
    /// Replaces all tasks even if nothing changed.
    pub(super) force: bool,
}

pub(super) fn create(tx: &mut Transaction<'_>, spec: &ServiceSpec) -> PlanResult<Response> {
    check(spec, spec.labels.get(STACK_LABEL))?;
    if spec.own.is_some() {
        let message = "a standalone container cannot be created as a service";
        return Err(Rejection::new(RejectionCode::Invalid, message).with_field("own"));
    }
    delete_pending_removals(tx, &spec.name, |name| name == spec.name);
    check_name_free(&tx.view, &spec.name)?;
    check_shared(&tx.view, spec)?;
    let stack = stack::from_label(tx, &spec.name, &spec.labels);
    let id = insert(
        tx,
        user_namespaces::decided(
            &tx.view,
            stack.as_ref().map(|stack| stack.spec.name.as_str()),
            spec,
        ),
        stack.as_ref().map(|stack| (&stack.id, &stack.spec)),
    )?;
    tx.findings.extend(specs::findings(spec));
    Ok(Response::Service { id })
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    reference: &str,
    version: Version,
    desired: &ServiceUpdate<'_>,
) -> PlanResult<Response> {
    let service = resolve::service(tx.base(), reference)?;
    reject_container(service, "update")?;
    check_version(tx, service.clone(), "service", &service.spec.name, version)?;
    let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id));
    check(desired.spec, stack.map(|stack| &stack.spec.name))?;
    super::volumes::check_options(tx.base(), service, &desired.spec.task.container)?;
    let shared = |spec: &ServiceSpec| spec.task.container.shares_with().map(str::to_owned);
    if shared(desired.spec) != shared(&service.spec) {
        check_shared(tx.base(), desired.spec)?;
    }
    // Keep the service's current secret and config versions. After a rollback they are not the newest, and an
    // unrelated update must not undo the rollback.
    let stack = stack.map(|stack| &stack.spec);
    let payloads = if desired.spec.task.container.payloads == service.spec.task.container.payloads {
        service.payloads.clone()
    } else {
        payload::resolve_versions(&tx.view, desired.spec, stack, &service.payloads)?
    };
    let spec = &user_namespaces::decided(&tx.view, stack.map(|stack| stack.name.as_str()), desired.spec);
    apply_update_with(
        tx,
        service,
        &ServiceUpdate { spec, ..*desired },
        (stack, Some(payloads)),
    )?;
    tx.findings.extend(specs::findings(desired.spec));
    // Docker's `stack deploy` sends a count with every update, so another count is no error.
    if let Some(error) = automation::manual_scaling_error(desired.spec)
        && desired.spec.mode != service.spec.mode
    {
        let message = format!("the requested replica count is ignored: {}", error.message);
        tx.findings
            .push(FindingCode::IneffectiveSetting.about(&service.spec.name, message));
    }
    Ok(Response::Service {
        id: service.id.clone(),
    })
}

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str) -> PlanResult<Response> {
    let service = resolve::service(tx.base(), reference)?;
    if service
        .spec
        .own
        .as_ref()
        .is_some_and(|standalone| !standalone.listed)
    {
        reject_container(service, "rm")?;
    }
    delete(tx, service);
    Ok(Response::Service {
        id: service.id.clone(),
    })
}

pub(super) fn scale(tx: &mut Transaction<'_>, scales: &[(String, u32)]) -> PlanResult<Response> {
    let mut ids = Vec::new();
    let mut seen = BTreeSet::new();
    for (n, (reference, replicas)) in scales.iter().enumerate() {
        let field = format!("scales[{n}]");
        let service =
            resolve::service(tx.base(), reference).map_err(|rejection| rejection.with_field(&field))?;
        reject_container(service, "start")?;
        automation::manual_scaling_error(&service.spec).map_or(Ok(()), Err)?;
        let mut spec = service.spec.clone();
        match &mut spec.mode {
            Mode::Replicated { replicas: current }
            | Mode::ReplicatedJob {
                completions: current, ..
            } => *current = *replicas,
            Mode::Global | Mode::GlobalJob => {
                return Err(Rejection::new(
                    RejectionCode::Invalid,
                    format!(
                        "service {:?} is global: it has one task on every node",
                        service.spec.name
                    ),
                )
                .with_field(field));
            }
        }
        Rejection::from_field_errors(validate::scaled(&spec)).map_or(Ok(()), Err)?;
        if !seen.insert(&service.id) {
            let name = &service.spec.name;
            return Err(
                Rejection::new(RejectionCode::Invalid, format!("service {name:?} is named twice"))
                    .with_field(field),
            );
        }
        ids.push(service.id.clone());
        if spec.mode.is_job() {
            // As in Swarm, scaling a job runs all of it again.
            let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id));
            let desired = ServiceUpdate {
                spec: &spec,
                force: false,
            };
            let payloads = Some(service.payloads.clone());
            apply_update_with(tx, service, &desired, (stack.map(|stack| &stack.spec), payloads))?;
        } else if spec != service.spec {
            let mut next = Service::clone(service);
            next.spec = spec;
            previous_spec::record(service, &mut next);
            tx.put(next);
        }
    }
    Ok(Response::Scaled { ids })
}

/// Rejects a service command on a standalone container, and suggests the container command.
pub(super) fn reject_container(service: &Service, command: &str) -> PlanResult<()> {
    if service.spec.own.is_none() {
        return Ok(());
    }
    let name = &service.spec.name;
    let message = format!("{name:?} is a container, not a service");
    Err(Rejection::new(RejectionCode::Invalid, message).with_hint(format!("use `shoal {command} {name}`")))
}

/// Creates a service with its first revision. The spec must be valid.
pub(super) fn insert(
    tx: &mut Transaction<'_>,
    spec: ServiceSpec,
    stack: Option<(&StackId, &StackSpec)>,
) -> PlanResult<ServiceId> {
    insert_with(tx, spec, stack, &[])
}

/// Like `insert`, but prefers these versions of secrets and configs to the newest.
pub(super) fn insert_with(
    tx: &mut Transaction<'_>,
    mut spec: ServiceSpec,
    stack: Option<(&StackId, &StackSpec)>,
    kept: &[PayloadKey],
) -> PlanResult<ServiceId> {
    previous_spec::drop_unstorable(&mut spec);
    let automation = automation::adopt_spec(&mut spec, None, tx.wall);
    let endpoint = endpoint::build(tx, &spec, stack.map(|(_, spec)| spec), None)?;
    let payloads = payload::resolve_versions(&tx.view, &spec, stack.map(|(_, spec)| spec), kept)?;
    let awaits_dependencies = !spec.depends_on.is_empty();
    let id = match spec.own {
        Some(_) => crate::model::container_id::mint_standalone(tx.ids),
        None => ServiceId::mint(tx.ids),
    };
    let service = Service {
        id,
        meta: Meta::default(),
        spec,
        revision: 1,
        stack: stack.map(|(id, _)| id.clone()),
        endpoint,
        update: None,
        payloads,
        awaits_dependencies,
        previous_revision: None,
        volume_nodes: Default::default(),
        removal: None,
        previous_spec: None,
        automation,
        pending: None,
        release: ReleaseStatus::default(),
    };
    let id = service.id.clone();
    tx.put(revision(&service));
    tx.put(service);
    Ok(id)
}

/// Updates a service to a new spec and to the newest versions of its secrets and configs. Returns whether
/// anything changed. The spec must be valid.
pub(super) fn apply_update(
    tx: &mut Transaction<'_>,
    service: &Service,
    desired: &ServiceUpdate<'_>,
    stack: Option<&StackSpec>,
) -> PlanResult<bool> {
    apply_update_with(tx, service, desired, (stack, None))
}

/// Like `apply_update`, but uses the given payload versions if there are any.
pub(super) fn apply_update_with(
    tx: &mut Transaction<'_>,
    service: &Service,
    desired: &ServiceUpdate<'_>,
    (stack, payloads): (Option<&StackSpec>, Option<Vec<PayloadKey>>),
) -> PlanResult<bool> {
    let mut spec = desired.spec.clone();
    check_immutable(service, &spec)?;
    // A Docker client sets the counter to any value. A compose file has no counter, and must not reset it.
    if spec.docker_spec.is_empty() {
        spec.task.force_update = spec.task.force_update.max(service.spec.task.force_update);
    }
    spec.task.force_update = spec.task.force_update.wrapping_add(desired.force.into());
    previous_spec::drop_unstorable(&mut spec);
    let mut next = service.clone();
    next.automation = automation::adopt_spec(&mut spec, Some(service), tx.wall);
    next.automation.job.on_demand &= !desired.force;
    next.endpoint = endpoint::build(tx, &spec, stack, Some(service))?;
    next.payloads = match payloads {
        Some(kept) => kept,
        None => rollback::running_payloads(
            &tx.view,
            service,
            payload::resolve_versions(&tx.view, &spec, stack, &[])?,
        ),
    };
    // Each revision of a job without a schedule is one run, and any change to its spec starts a new run.
    let is_job = spec.mode.is_job();
    let same = spec.task == service.spec.task
        && (!is_job
            || spec.automation.schedule.is_some()
            || crate::model::task_labels::is_same_but_for_name(&spec, &service.spec))
        && next.endpoint.networks == service.endpoint.networks
        && next.endpoint.ports == service.endpoint.ports
        && next.payloads == service.payloads;
    next.spec = spec;
    if !same {
        next = with_revision(tx, service, next)?;
    } else if let Some(update) = resumed_status(service, tx) {
        // As in Swarm, repeating an update resumes it if it is paused.
        next.update = Some(update);
        automation::wake_for_canaries(&mut next, tx.wall);
    }
    if let Some(update) = &mut next.update
        && next.spec.routing.canary.is_none()
    {
        update.canary = None;
    }
    routing::record_port_sources(tx, &next);
    previous_spec::record(service, &mut next);
    let differs = next != *service;
    if differs {
        tx.put(next);
    }
    Ok(differs)
}

/// Gives `next` a revision for its spec, and begins the update from the revision of `old`.
fn with_revision(tx: &mut Transaction<'_>, old: &Service, mut next: Service) -> PlanResult<Service> {
    let is_job = next.spec.mode.is_job();
    let wanted = revision(&next);
    next.release = releases::after_update(&tx.view, old, &next, &wanted);
    check_not_withdrawn(&tx.view, &next)?;
    next.awaits_dependencies = !next.spec.depends_on.is_empty();
    let good = rollback::last_good(tx.base(), old);
    if !is_job && let Some(number) = rollback::running_twin(&tx.view, &wanted) {
        // The tasks that an abandoned update has not reached stay.
        next.revision = number;
        next.update = Some(updating_status(number, tx));
        next.previous_revision = (good != number).then_some(good);
        return Ok(next);
    }
    next.revision = next_number(&tx.view, old);
    next.update = (!is_job).then(|| updating_status(next.revision, tx));
    next.previous_revision = (!is_job).then_some(good);
    automation::wake_for_update(&mut next, tx.wall);
    let proven = tx.view.revision(&RevisionKey {
        service: old.id.clone(),
        number: good,
    });
    // A canary tests a new container, which a restart does not have.
    let is_new = proven.is_none_or(|proven| !equivalence::has_same_container(proven, &wanted));
    let next = routing::begin_update(old, next, is_new && !tx.skips_canaries)?;
    tx.put(revision(&next));
    Ok(next)
}

/// Returns the number of the service's next revision. It follows the highest stored one, so that no number is reused.
pub(super) fn next_number(view: &StoreView, service: &Service) -> u64 {
    let stored = view.revisions_of_service(&service.id);
    stored
        .map(|revision| revision.key.number)
        .fold(service.revision, u64::max)
        + 1
}

/// Refuses to run a one-off service whose release was rolled back.
pub(super) fn check_not_withdrawn(view: &StoreView, service: &Service) -> PlanResult<()> {
    if !service.release.is_withdrawn || !one_offs::is_one_off(view, service) {
        return Ok(());
    }
    let name = &service.spec.name;
    let message =
        format!("service {name:?} belongs to a release that was rolled back, so it must not run again");
    Err(Rejection::new(RejectionCode::Conflict, message)
        .with_hint("deploy the compose file of the release that should run"))
}

/// Deletes a service and quarantines its addresses.
pub(super) fn delete(tx: &mut Transaction<'_>, service: &Service) {
    // A login that was stored after the removal began belongs to the service's replacement.
    if service.removal.is_none() {
        delete_logins(tx, service);
    }
    tx.allocator.quarantine(&tx.view, &service.endpoint.vips, tx.now);
    tx.allocator
        .quarantine(&tx.view, &service.endpoint.reserved, tx.now);
    tx.delete(ObjectKey::Service(service.id.clone()));
    if service.spec.lifecycle.run_of.is_some() {
        super::service_run::delete_private_objects(tx, service);
    }
}

/// Deletes a service's own registry logins, which a later service with its name must not inherit.
pub(super) fn delete_logins(tx: &mut Transaction<'_>, service: &Service) {
    for login in crate::store::registry::logins_of(&tx.view, &service.spec) {
        payload::delete(tx, &login);
    }
}

/// Immediately deletes the services that are pending removal and whose names match `is_replaced`, because
/// their replacements need their names and ports. The scan starts at the name `first` and stops at the first
/// name that does not match.
pub(super) fn delete_pending_removals(
    tx: &mut Transaction<'_>,
    first: &str,
    is_replaced: impl Fn(&str) -> bool,
) {
    let named = tx.base().services_from_name(first);
    let replaced = named.take_while(|service| is_replaced(&service.spec.name));
    for service in replaced.filter(|service| service.removal.is_some()) {
        delete(tx, service);
    }
}

pub(super) fn check_name_free(view: &StoreView, name: &str) -> Result<(), Rejection> {
    if view.service_by_name(name).is_none() {
        return Ok(());
    }
    Err(Rejection::new(
        RejectionCode::Conflict,
        format!("there is already a service {name:?}"),
    )
    .with_field("name")
    .with_hint("choose another name, or update the existing service"))
}

pub(super) fn check(spec: &ServiceSpec, stack: Option<&String>) -> Result<(), Rejection> {
    Rejection::from_field_errors(validate::service_of_stack(spec, stack.map(String::as_str)))
        .map_or(Ok(()), Err)
}

/// Checks that the service whose namespaces are shared exists and is not this one.
pub(super) fn check_shared(view: &StoreView, spec: &ServiceSpec) -> Result<(), Rejection> {
    let Some(other) = spec.task.container.shares_with() else {
        return Ok(());
    };
    if other == spec.name {
        let message = format!("service {other:?} cannot share the namespaces of its own containers");
        return Err(Rejection::new(RejectionCode::Invalid, message));
    }
    if crate::plan::orchestrator::sharing::target(view, spec.own.as_ref(), other).is_none() {
        let message = format!("there is no service {other:?} to share namespaces with");
        return Err(Rejection::new(RejectionCode::NotFound, message)
            .with_hint("use the full service name, as shown by `shoal service ls`"));
    }
    Ok(())
}

/// Rejects changes to the name or the kind of mode, as Swarm does.
fn check_immutable(service: &Service, spec: &ServiceSpec) -> Result<(), Rejection> {
    let fixed = |field: &str, message: String| {
        Rejection::new(RejectionCode::Unsupported, message)
            .with_field(field)
            .with_hint("remove the service and create it again")
    };
    if spec.name != service.spec.name {
        return Err(fixed(
            "name",
            format!(
                "service {:?} cannot be renamed to {:?}",
                service.spec.name, spec.name
            ),
        ));
    }
    let kind = |spec: &ServiceSpec| std::mem::discriminant(&spec.mode);
    if kind(&service.spec) != kind(spec) {
        return Err(fixed(
            "mode",
            format!("the mode of service {:?} cannot be changed", service.spec.name),
        ));
    }
    Ok(())
}

/// Returns the revision for the service's current spec.
pub(super) fn revision(service: &Service) -> Revision {
    Revision {
        key: RevisionKey {
            service: service.id.clone(),
            number: service.revision,
        },
        meta: Meta::default(),
        task: service.spec.task.clone(),
        ports: service.endpoint.ports.clone(),
        networks: service.endpoint.networks.clone(),
        payloads: service.payloads.clone(),
        docker_spec: service.spec.docker_spec.clone(),
        publish_from: service.spec.routing.publish_from.clone(),
        outcome: Outcome::Unproven,
        completion: None,
    }
}

/// Returns the status with which a paused update or rollback resumes. Earlier failures no longer count.
pub(super) fn resumed_status(service: &Service, tx: &Transaction<'_>) -> Option<UpdateStatus> {
    let update = service.update.as_ref()?;
    match update.state {
        UpdateState::Paused => Some(UpdateStatus {
            canary: update.canary.as_ref().map(|old| CanaryStatus {
                promoted: old.promoted,
                ..CanaryStatus::default()
            }),
            moved_routes: update.moved_routes.clone(),
            ..updating_status(service.revision, tx)
        }),
        UpdateState::RollbackPaused => Some(UpdateStatus {
            moved_routes: update.moved_routes.clone(),
            rollback_origin: service.rollback_origin(),
            ..rolling_back_status(service.revision, tx)
        }),
        UpdateState::Updating
        | UpdateState::Completed
        | UpdateState::RollingBack
        | UpdateState::RolledBack => None,
    }
}

fn updating_status(revision: u64, tx: &Transaction<'_>) -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::Updating,
        message: "update in progress".to_owned(),
        revision,
        since: tx.now,
        started_at: tx.wall,
        finished_at: None,
        monitor_until: None,
        canary: None,
        moved_routes: Vec::new(),
        rollback_origin: None,
        blocked: None,
    }
}

pub(super) fn rolling_back_status(revision: u64, tx: &Transaction<'_>) -> UpdateStatus {
    let message = "requested by a user".to_owned();
    rollback::status(revision, RollbackOrigin::User, message, tx.now, tx.wall)
}
