//! Creating, updating, scaling and removing one service.
//!
//! A revision is made only where something that tasks are made from changed; replicas and labels are
//! changed in place. Removal deletes the service at once: the planner then stops what is left of it.

use super::{
    Response, check_version, endpoint, payload, stack,
    transaction::{Planned, Transaction},
};
use crate::{
    model::{
        Addresses, Meta, Mode, NetworkUse, PayloadKey, Preference, Revision, RevisionKey, STACK_LABEL,
        Service, ServiceId, ServiceSpec, StackId, StackSpec, UpdateOrder, UpdateState, UpdateStatus, Version,
    },
    refusal::{Refusal, RefusalCode},
    resolve, rollback,
    store::{ObjectKey, StoreView},
    validate,
};
use std::collections::BTreeSet;

/// The entry format since which services know the revision that ran before.
const PREVIOUS_REVISIONS: u32 = 4;

/// What an update shall lead to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted<'a> {
    pub(super) spec: &'a ServiceSpec,
    /// Replace all tasks although nothing about them changed.
    pub(super) force: bool,
}

pub(super) fn create(tx: &mut Transaction<'_>, spec: &ServiceSpec) -> Planned<Response> {
    check(spec, spec.labels.get(STACK_LABEL))?;
    if spec.own.is_some() {
        let message = "a container of a node's own is no service";
        return Err(Refusal::new(RefusalCode::Invalid, message).with_field("own"));
    }
    end_leaving(tx, &spec.name, |name| name == spec.name);
    check_name_free(&tx.view, &spec.name)?;
    check_shared(&tx.view, spec)?;
    let stack = stack::of_part(tx, &spec.name, &spec.labels);
    let id = created(
        tx,
        spec.clone(),
        stack.as_ref().map(|stack| (&stack.id, &stack.spec)),
    )?;
    let warnings = warnings(spec);
    Ok(Response::Service { id, warnings })
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    reference: &str,
    version: Version,
    wanted: &Wanted<'_>,
) -> Planned<Response> {
    let service = resolve::service(tx.base(), reference)?;
    refuse_container(service, "update")?;
    check_version("service", &service.spec.name, version, service.meta.version)?;
    let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id));
    check(wanted.spec, stack.map(|stack| &stack.spec.name))?;
    super::volumes::check_options(tx.base(), service, &wanted.spec.task.container)?;
    let shared = |spec: &ServiceSpec| spec.task.container.shares_with().map(str::to_owned);
    if shared(wanted.spec) != shared(&service.spec) {
        check_shared(tx.base(), wanted.spec)?;
    }
    // After a rollback these are not the newest versions, which another update of the service does not bring back.
    let stack = stack.map(|stack| &stack.spec);
    let payloads = match wanted.spec.task.container.payloads == service.spec.task.container.payloads {
        true => service.payloads.clone(),
        false => payload::used(&tx.view, wanted.spec, stack, &service.payloads)?,
    };
    rewritten(tx, service, wanted, (stack, Some(payloads)))?;
    Ok(Response::Service {
        id: service.id.clone(),
        warnings: warnings(wanted.spec),
    })
}

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str) -> Planned<Response> {
    let service = resolve::service(tx.base(), reference)?;
    if service.spec.own.as_ref().is_some_and(|own| !own.listed) {
        refuse_container(service, "rm")?;
    }
    deleted(tx, service);
    Ok(Response::Service {
        id: service.id.clone(),
        warnings: Vec::new(),
    })
}

/// Goes back to an earlier revision, slot by slot.
pub(super) fn roll_back(
    tx: &mut Transaction<'_>,
    reference: &str,
    version: Version,
    to: Option<u64>,
) -> Planned<Response> {
    let service = resolve::service(tx.base(), reference)?;
    refuse_container(service, "update")?;
    let name = &service.spec.name;
    check_version("service", name, version, service.meta.version)?;
    if service.spec.mode.is_job() {
        let message = format!("service {name:?} is a job, which cannot be rolled back");
        return Err(Refusal::new(RefusalCode::Invalid, message).with_hint(format!(
            "`shoal service update` changes it and runs it again; `shoal service update --force {name}` runs it as it is"
        )));
    }
    let Some(number) = to.or(service.previous_revision) else {
        let message = format!("service {name:?} has no revision before its last update");
        return Err(Refusal::new(RefusalCode::NotFound, message).with_hint(format!(
            "`shoal service history {name}` lists its revisions, and --to goes back to one of them; how many replicas there are \
             is no part of a revision: `shoal service scale` sets it"
        )));
    };
    if number == service.revision {
        let message = format!("service {name:?} is at revision {number} already");
        return Err(Refusal::new(RefusalCode::Invalid, message).with_field("to"));
    }
    let mut next = rollback::to(&mut endpoint::Allocation::of(tx), service, number)?;
    next.update = Some(rollback_begun(number, tx));
    next.previous_revision = Some(service.revision);
    let warnings = warnings(&next.spec);
    tx.put(next);
    Ok(Response::Service {
        id: service.id.clone(),
        warnings,
    })
}

pub(super) fn scale(tx: &mut Transaction<'_>, scales: &[(String, u32)]) -> Planned<Response> {
    let (mut ids, mut seen) = (Vec::new(), BTreeSet::new());
    for (n, (reference, replicas)) in scales.iter().enumerate() {
        let field = format!("scales[{n}]");
        let service = resolve::service(tx.base(), reference).map_err(|refusal| refusal.with_field(&field))?;
        refuse_container(service, "start")?;
        let mut spec = service.spec.clone();
        match &mut spec.mode {
            Mode::Replicated { replicas: current }
            | Mode::ReplicatedJob {
                completions: current, ..
            } => *current = *replicas,
            Mode::Global | Mode::GlobalJob => {
                return Err(Refusal::new(
                    RefusalCode::Invalid,
                    format!(
                        "service {:?} is global: it has one task on every node",
                        service.spec.name
                    ),
                )
                .with_field(field));
            }
        }
        Refusal::of_faults(validate::scaled(&spec)).map_or(Ok(()), Err)?;
        if !seen.insert(&service.id) {
            let name = &service.spec.name;
            return Err(
                Refusal::new(RefusalCode::Invalid, format!("service {name:?} is named twice"))
                    .with_field(field),
            );
        }
        ids.push(service.id.clone());
        if spec.mode.is_job() {
            // As in Swarm it runs again, all of it.
            let stack = service.stack.as_ref().and_then(|id| tx.base().stack(id));
            let wanted = Wanted {
                spec: &spec,
                force: false,
            };
            let payloads = Some(service.payloads.clone());
            rewritten(tx, service, &wanted, (stack.map(|stack| &stack.spec), payloads))?;
        } else if spec != service.spec {
            let mut next = Service::clone(service);
            next.spec = spec;
            tx.put(next);
        }
    }
    Ok(Response::Scaled { ids })
}

/// Containers have verbs of their own.
fn refuse_container(service: &Service, verb: &str) -> Planned<()> {
    if service.spec.own.is_none() {
        return Ok(());
    }
    let name = &service.spec.name;
    let message = format!("{name:?} is a container, not a service");
    Err(Refusal::new(RefusalCode::Invalid, message).with_hint(format!("use `shoal {verb} {name}`")))
}

/// A new service with its first revision. The spec has been checked.
pub(super) fn created(
    tx: &mut Transaction<'_>,
    spec: ServiceSpec,
    stack: Option<(&StackId, &StackSpec)>,
) -> Planned<ServiceId> {
    let endpoint = endpoint::endpoint(tx, &spec, stack.map(|(_, spec)| spec), None)?;
    let payloads = payload::used(&tx.view, &spec, stack.map(|(_, spec)| spec), &[])?;
    let awaits_dependencies = !spec.depends_on.is_empty();
    let id = match &spec.own {
        Some(own) => {
            let format = super::formats::container_id_format(&tx.view, &own.node, tx.version);
            crate::model::container_id::mint_standalone(tx.ids, format)
        }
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
    };
    let id = service.id.clone();
    tx.put(revision(&service));
    tx.put(service);
    Ok(id)
}

/// Brings a service to another spec, and to the newest versions of its secrets and configs; says whether anything
/// differed. The spec has been checked.
pub(super) fn updated(
    tx: &mut Transaction<'_>,
    service: &Service,
    wanted: &Wanted<'_>,
    stack: Option<&StackSpec>,
) -> Planned<bool> {
    rewritten(tx, service, wanted, (stack, None))
}

/// Like [`updated`], but with the given versions of secrets and configs, if any.
pub(super) fn rewritten(
    tx: &mut Transaction<'_>,
    service: &Service,
    wanted: &Wanted<'_>,
    (stack, payloads): (Option<&StackSpec>, Option<Vec<PayloadKey>>),
) -> Planned<bool> {
    let mut spec = wanted.spec.clone();
    check_kept(service, &spec)?;
    let current = service.spec.task.force_update;
    spec.task.force_update = spec.task.force_update.max(current) + u64::from(wanted.force);
    let mut next = service.clone();
    next.endpoint = endpoint::endpoint(tx, &spec, stack, Some(service))?;
    next.payloads = match payloads {
        Some(kept) => kept,
        None => payload::used(&tx.view, &spec, stack, &[])?,
    };
    // Each revision of a job is a run of it, and every change of its spec runs it again.
    let is_job = spec.mode.is_job();
    let same = spec.task == service.spec.task
        && (!is_job || spec == service.spec)
        && next.endpoint.networks == service.endpoint.networks
        && next.endpoint.ports == service.endpoint.ports
        && next.payloads == service.payloads;
    next.spec = spec;
    if !same {
        // Numbers count on from every revision kept, so that none is used twice.
        let last = tx
            .view
            .revisions_of_service(&service.id)
            .map(|r| r.key.number)
            .max();
        next.revision = last.unwrap_or(0).max(service.revision) + 1;
        next.update = (!is_job).then(|| update_begun(next.revision, tx));
        next.awaits_dependencies = !next.spec.depends_on.is_empty();
        let can_go_back = !is_job && tx.version >= PREVIOUS_REVISIONS;
        next.previous_revision = can_go_back.then(|| rollback::last_good(tx.base(), service));
        tx.put(revision(&next));
    } else if let Some(update) = resumed(service, tx) {
        // Saying it again resumes what is paused, as in Swarm.
        next.update = Some(update);
    }
    let differs = next != *service;
    if differs {
        tx.put(next);
    }
    Ok(differs)
}

/// Deletes a service; its addresses rest.
pub(super) fn deleted(tx: &mut Transaction<'_>, service: &Service) {
    tx.numbers.rest(&tx.view, &service.endpoint.vips, tx.now);
    tx.numbers.rest(&tx.view, &service.endpoint.reserved, tx.now);
    tx.delete(ObjectKey::Service(service.id.clone()));
}

/// Deletes services at once that wait for the end of others: what replaces them needs their names and ports. These names
/// follow each other, from `first` on.
pub(super) fn end_leaving(tx: &mut Transaction<'_>, first: &str, is_replaced: impl Fn(&str) -> bool) {
    let named = tx.base().services_from_name(first);
    let replaced = named.take_while(|service| is_replaced(&service.spec.name));
    for service in replaced.filter(|service| service.removal.is_some()) {
        deleted(tx, service);
    }
}

pub(super) fn check_name_free(view: &StoreView, name: &str) -> Result<(), Refusal> {
    if view.service_by_name(name).is_none() {
        return Ok(());
    }
    Err(Refusal::new(
        RefusalCode::Conflict,
        format!("there is already a service {name:?}"),
    )
    .with_field("name")
    .with_hint("choose another name, or update the one there is"))
}

pub(super) fn warnings(spec: &ServiceSpec) -> Vec<String> {
    let container = &spec.task.container;
    let mut warnings = Vec::new();
    if container.image_digest.is_none() {
        warnings.push(format!(
            "image {} is not pinned by its digest: nodes may run different versions of it",
            container.image
        ));
    }
    for Preference::Spread(label) in &spec.task.placement.preferences {
        if !is_label(label) {
            warnings.push(format!(
                "tasks are spread over node.labels.<name> or engine.labels.<name>, and not over {label:?}"
            ));
        }
    }
    let chosen = |used: &NetworkUse| used.addresses != Addresses::default();
    if spec.update.order == UpdateOrder::StartFirst && spec.task.networks.iter().any(chosen) {
        warnings.push(
            "an address can have one task at a time: updates stop the old one first, whatever their order"
                .to_owned(),
        );
    }
    warnings
}

/// Is it a label of nodes that tasks can be spread over?
fn is_label(text: &str) -> bool {
    let prefixes = ["node.labels.", "engine.labels."];
    let mut names = prefixes.iter().filter_map(|prefix| text.strip_prefix(prefix));
    names.any(|name| !name.is_empty())
}

fn check(spec: &ServiceSpec, stack: Option<&String>) -> Result<(), Refusal> {
    Refusal::of_faults(validate::service_of_stack(spec, stack.map(String::as_str))).map_or(Ok(()), Err)
}

/// The service whose namespaces it shares is there, and another one.
pub(super) fn check_shared(view: &StoreView, spec: &ServiceSpec) -> Result<(), Refusal> {
    let Some(other) = spec.task.container.shares_with() else {
        return Ok(());
    };
    if other == spec.name {
        let message = format!("service {other:?} cannot share the namespaces of its own containers");
        return Err(Refusal::new(RefusalCode::Invalid, message));
    }
    let own = spec.own.as_ref();
    let beside = own.and_then(|own| view.container_by_name(&own.node, other));
    if view.service_by_name(other).is_none() && beside.is_none() {
        let message = format!("there is no service {other:?} whose container could be shared with");
        return Err(Refusal::new(RefusalCode::NotFound, message)
            .with_hint("give the whole name of a service, as `shoal service ls` shows it"));
    }
    Ok(())
}

/// What an update may not change, as in Swarm.
fn check_kept(service: &Service, spec: &ServiceSpec) -> Result<(), Refusal> {
    let fixed = |field: &str, message: String| {
        Refusal::new(RefusalCode::Unsupported, message)
            .with_field(field)
            .with_hint("remove the service and create it anew")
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

/// What the service's tasks are made from as it is.
fn revision(service: &Service) -> Revision {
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
    }
}

/// The status with which a paused update or rollback continues. Earlier failures no longer count.
pub(super) fn resumed(service: &Service, tx: &Transaction<'_>) -> Option<UpdateStatus> {
    match service.update.as_ref()?.state {
        UpdateState::Paused => Some(update_begun(service.revision, tx)),
        UpdateState::RollbackPaused => Some(rollback_begun(service.revision, tx)),
        UpdateState::Updating
        | UpdateState::Completed
        | UpdateState::RollingBack
        | UpdateState::RolledBack => None,
    }
}

fn update_begun(revision: u64, tx: &Transaction<'_>) -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::Updating,
        message: "update in progress".to_owned(),
        revision,
        since: tx.now,
        started_at: tx.wall,
        finished_at: None,
        monitor_until: None,
    }
}

fn rollback_begun(revision: u64, tx: &Transaction<'_>) -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::RollingBack,
        message: "requested by a user".to_owned(),
        ..update_begun(revision, tx)
    }
}
