//! Deploys and removes a stack, with all its networks and services in one transaction.
//!
//! A deploy compares each stored network and service with the requested one. It reports the changes, and any
//! manual changes since the last deploy. The compose file takes precedence.

mod inactive;
mod names;
mod networks;
mod one_offs;
mod options;
mod origin;
mod payloads;
mod release;
mod removal;
mod report;

pub(super) use inactive::add_private_objects;
pub use options::DeployOptions;
pub use origin::{ProjectClaim, review_claim};
pub use release::ServiceSource;
pub use removal::DownOptions;
pub(super) use removal::{remove, take_down};
pub(super) use report::complete_report;

use super::{
    Response, StackAction, StackChange, StackNetworkChange, endpoint, lifecycle, service,
    transaction::{PlanResult, Transaction},
    volumes,
};
use crate::store::format;
use crate::{
    data::volumes::policy,
    model::{
        Labels, Meta, Network, Payload, STACK_LABEL, Service, ServiceId, ServiceSpec, Stack, StackId,
        StackNetwork, StackPayload, StackSpec, StopOptions, TaskSpec,
    },
    plan::{dependencies::completion, equivalence},
    report::differences,
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
    review::specs,
    store::{StoreView, resolve, stack_history},
};
use one_offs::Skip;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

pub(super) fn deploy(
    tx: &mut Transaction<'_>,
    spec: &StackSpec,
    options: &DeployOptions,
) -> PlanResult<Response> {
    if let Some(rejection) = Rejection::from_field_errors(validate::stack(spec)) {
        return Err(rejection);
    }
    let mut stored = spec.clone();
    names::qualify(&mut stored);
    policy::keep_default(tx.base(), &mut stored);
    let old = tx.base().stack_by_name(&stored.name);
    let skipped = options.keep_skipped(&mut stored, old.map(|stack| &stack.spec));
    apply(tx, stored, options, &skipped)
}

pub(super) fn roll_back(
    tx: &mut Transaction<'_>,
    reference: &str,
    to: Option<u64>,
    prune: bool,
) -> PlanResult<Response> {
    let stack = resolve::stack(tx.base(), reference)?;
    let mut spec = stack_history::restored(tx.base(), stack, to)?;
    policy::keep_default(tx.base(), &mut spec);
    policy::keep_retention(&mut spec.backups, &stack.spec.backups);
    let has_run = !stack_history::find(stack, to)?.failed;
    let skipped = one_offs::skip_in_rollback(tx.base(), &mut spec, has_run);
    tx.skips_canaries = true;
    release::keep_rotations(tx.base(), stack, stack_history::find(stack, to)?, &mut spec);
    let options = DeployOptions {
        is_rollback: true,
        ..DeployOptions::pruning(prune)
    };
    let response = apply(tx, spec, &options, &skipped)?;
    release::check_effect(&response, stack, prune)?;
    Ok(response)
}

/// Deploys a valid spec whose object names already have the stack's prefix.
fn apply(
    tx: &mut Transaction<'_>,
    mut stored: StackSpec,
    options: &DeployOptions,
    skipped: &BTreeMap<String, Skip>,
) -> PlanResult<Response> {
    volumes::check_backup_stores(tx.base(), &stored)?;
    for service in stored
        .services
        .values_mut()
        .filter(|service| !skipped.contains_key(&service.name))
    {
        super::user_namespaces::decide(tx.base(), Some(&stored.name), &mut service.task.container);
    }
    let old = tx.base().stack_by_name(&stored.name).cloned();
    let id = old
        .as_ref()
        .map_or_else(|| StackId::mint(tx.ids), |stack| stack.id.clone());
    let mut deploy = Deploy {
        old: old.as_ref().map(|stack| &stack.spec),
        id: &id,
        spec: &stored,
        options,
        skipped,
        networks: Vec::new(),
        changes: Vec::new(),
    };
    // Finish any earlier removal of this stack now.
    let prefix = format!("{}_", stored.name);
    service::delete_pending_removals(tx, &prefix, |name| name.starts_with(&prefix));
    reserve(tx, &stored);
    deploy.networks(tx)?;
    deploy.generate_secrets(tx)?;
    deploy.payloads(tx)?;
    deploy.services(tx)?;
    deploy.record_release(tx, old.as_ref().map_or(0, |stack| stack.revision) + 1);
    deploy.prune_networks(tx, options.prune);
    deploy.prune_payloads(tx, options.prune);
    let Deploy {
        networks, changes, ..
    } = deploy;
    if let Some(old) = &old {
        options.keep_skipped_objects(&mut stored, &old.spec);
    }
    clear_contents(&mut stored);
    if tx.version < format::KEPT_DATA {
        stored.external_volumes.clear();
    }
    // A forced update is an event. Storing it would make the next deploy of the same file look like a change.
    let services = stored.services.values_mut();
    services.for_each(|service| service.task.force_update = 0);
    let origin = origin::after_deploy(tx, &stored.name, options.project.as_ref())?;
    if !tx.is_empty() || old.as_ref().is_none_or(|old| old.spec != stored) {
        let history = old
            .as_ref()
            .map(|old| stack_history::after_deploy((tx.base(), old), (&tx.view, &stored)));
        tx.put(Stack {
            deployed: current_revisions(&tx.view, &stored),
            id: id.clone(),
            meta: old.as_ref().map_or_else(Meta::default, |stack| stack.meta),
            revision: old.as_ref().map_or(0, |stack| stack.revision) + 1,
            spec: stored,
            history: history.unwrap_or_default(),
            maintenance: old.as_ref().and_then(|stack| stack.maintenance.clone()),
            deployed_at: None,
            origin,
        });
    } else if let Some(old) = old.filter(|old| old.origin != origin && tx.version >= format::SAFE_CHANGES) {
        tx.put(Stack {
            origin,
            deployed_at: Some(old.deploy_time()),
            ..Stack::clone(&old)
        });
    }
    Ok(Response::Stack {
        settings: differences::settings::of_deploy(tx.base(), &tx.view, &id),
        id,
        networks,
        changes,
    })
}

/// Returns the stack named by an object's stack label, creating the stack if needed. Docker's client deploys
/// a stack by creating such labelled objects one by one. Returns `None` unless `name` is `<stack>_…`.
pub(super) fn from_label(tx: &mut Transaction<'_>, name: &str, labels: &Labels) -> Option<Stack> {
    let stack = labels.get(STACK_LABEL)?;
    if name.strip_prefix(stack.as_str())?.strip_prefix('_')?.is_empty() {
        return None;
    }
    if let Some(stack) = tx.view.stack_by_name(stack) {
        return Some(Stack::clone(stack));
    }
    let spec = StackSpec {
        name: stack.clone(),
        ..StackSpec::default()
    };
    if !validate::stack(&spec).is_empty() {
        return None;
    }
    let stack = Stack {
        id: StackId::mint(tx.ids),
        meta: Meta::default(),
        spec,
        revision: 1,
        history: Vec::new(),
        deployed: BTreeMap::new(),
        maintenance: None,
        deployed_at: None,
        origin: None,
    };
    tx.put(stack.clone());
    Some(stack)
}

/// Reserves the subnets and ports that the spec requests explicitly, so they are not allocated dynamically to
/// its other objects.
fn reserve(tx: &mut Transaction<'_>, spec: &StackSpec) {
    let base = tx.base();
    for network in spec.networks.values() {
        if let StackNetwork::Own(network) = network
            && base.network_by_name(&network.name).is_none()
        {
            network
                .subnets
                .iter()
                .for_each(|subnet| tx.used_subnets().add(*subnet));
        }
    }
    let ports = spec.services.values().flat_map(|service| &service.ports);
    tx.requested_ports = ports.map(|port| (port.protocol, port.published)).collect();
}

/// Returns the revision of each service in the spec.
fn current_revisions(view: &StoreView, spec: &StackSpec) -> BTreeMap<ServiceId, u64> {
    let services = spec
        .services
        .values()
        .filter_map(|spec| view.service_by_name(&spec.name));
    services
        .map(|service| (service.id.clone(), service.revision))
        .collect()
}

/// Clears payload contents, so that the stored stack holds no secrets.
fn clear_contents(stack: &mut StackSpec) {
    for declared in stack.secrets.values_mut().chain(stack.configs.values_mut()) {
        if let StackPayload::Own { content, .. } = declared {
            *content = None;
        }
    }
}

fn own_payloads(view: &StoreView, id: &StackId) -> Vec<Arc<Payload>> {
    let own = view
        .payloads()
        .filter(|payload| payload.stack.as_ref() == Some(id));
    own.cloned().collect()
}

fn stack_services(view: &StoreView, id: &StackId) -> Vec<Arc<Service>> {
    let services = view.services_of_stack(id);
    services
        .filter(|service| service.removal.is_none())
        .cloned()
        .collect()
}

fn own_networks(view: &StoreView, id: &StackId) -> Vec<Arc<Network>> {
    let own = view
        .networks()
        .filter(|network| network.stack.as_ref() == Some(id));
    own.cloned().collect()
}

/// The state of a deploy in progress.
struct Deploy<'a> {
    /// The previously deployed spec.
    old: Option<&'a StackSpec>,
    id: &'a StackId,
    /// The new spec, with the stack's prefix added to its names.
    spec: &'a StackSpec,
    options: &'a DeployOptions,
    /// The services that are not selected, or that a rollback does not run, by their full names.
    skipped: &'a BTreeMap<String, Skip>,
    networks: Vec<StackNetworkChange>,
    changes: Vec<StackChange>,
}

impl Deploy<'_> {
    /// Creates, updates, starts and prunes the services.
    fn services(&mut self, tx: &mut Transaction<'_>) -> PlanResult<()> {
        let stored = self.spec;
        let prune = self.options.prune;
        let desired = stored.services.values().map(|service| &service.name);
        let desired: BTreeSet<&String> = desired.chain(self.skipped.keys()).collect();
        let (kept, undeclared): (Vec<_>, Vec<_>) = stack_services(tx.base(), self.id)
            .into_iter()
            .filter(|service| !super::service_run::is_active(tx.base(), service))
            .partition(|service| desired.contains(&service.spec.name));
        // Prune first, which frees ports and addresses for the other services.
        if prune {
            for service in &undeclared {
                service::delete(tx, service);
            }
        }
        let skipped = self.skipped;
        let is_selected = |name: &String| skipped.get(name) != Some(&Skip::Unselected);
        let (selected, unselected): (Vec<_>, Vec<_>) = kept
            .into_iter()
            .partition(|service| is_selected(&service.spec.name));
        tx.pending = selected.into_iter().map(|service| service.id.clone()).collect();
        tx.stack = tx.pending.clone();
        endpoint::reserve_static_addresses(tx, stored);
        for (name, service) in stored
            .services
            .iter()
            .filter(|(_, service)| is_selected(&service.name))
        {
            tx.findings.extend(specs::findings(service));
            self.service(tx, name, service)?;
        }
        self.repeat_migrations(tx)?;
        self.restart_dependents(tx)?;
        self.start_services(tx);
        for service in &unselected {
            self.changes.push(change(
                service,
                StackAction::Keep,
                vec![Skip::Unselected.detail().to_owned()],
            ));
        }
        for service in undeclared {
            self.report_undeclared(&service, prune);
        }
        self.limit_stops(tx);
        Ok(())
    }

    fn service(&mut self, tx: &mut Transaction<'_>, name: &str, spec: &ServiceSpec) -> PlanResult<()> {
        let at = |rejection: Rejection| prefix_field(&format!("services.{name}"), rejection);
        let skip = self.skipped.get(&spec.name).copied();
        let mut details = Vec::from_iter(skip.map(|skip| skip.detail().to_owned()));
        let current = tx.base().service_by_name(&spec.name);
        let Some(current) = current.filter(|current| current.removal.is_none()) else {
            let id = service::insert(tx, spec.clone(), Some((self.id, self.spec))).map_err(at)?;
            self.changes.push(StackChange {
                service: spec.name.clone(),
                service_id: Some(id),
                revision: 1,
                action: StackAction::Create,
                details,
            });
            return Ok(());
        };
        if current.stack.as_ref() != Some(self.id) {
            let message = format!(
                "there is already a service {:?}, which does not belong to this stack",
                spec.name
            );
            return Err(at(Rejection::new(RejectionCode::Conflict, message)
                .with_hint("rename the stack, or remove that service")));
        }
        tx.pending.remove(&current.id);
        if skip == Some(Skip::Completed) {
            self.changes.push(change(current, StackAction::Keep, details));
            return Ok(());
        }
        volumes::check_options(tx.base(), current, &spec.task.container).map_err(at)?;
        details.extend(self.drift(tx.base(), name, current));
        let unchanged = TaskSpec {
            force_update: current.spec.task.force_update,
            ..spec.task.clone()
        } == current.spec.task;
        // Without a way to start a replica again, only a new revision can run it.
        let has_failed = one_offs::has_failed(tx.base(), current);
        let has_ended =
            has_failed || (self.options.starts_ended && completion::has_completed(tx.base(), current));
        let force = unchanged && skip.is_none() && has_ended && !self.options.starts_ended;
        let reason = if has_failed {
            one_offs::RETRIED
        } else {
            "runs again"
        };
        details.extend(force.then(|| reason.to_owned()));
        let update = service::ServiceUpdate { spec, force };
        let current = &release::reinstate(tx, current);
        let payloads = self.kept_payloads(tx, current, spec).map_err(at)?;
        let action =
            if service::apply_update_with(tx, current, &update, (Some(self.spec), payloads)).map_err(at)? {
                let found = differences::between_specs(&lifecycle::spec_when_started(current), spec);
                let same_uses = current.spec.task.container.payloads == spec.task.container.payloads;
                if same_uses
                    && tx
                        .view
                        .service(&current.id)
                        .is_some_and(|now| now.payloads != current.payloads)
                {
                    details.push(differences::CONTENT.to_owned());
                } else if spec.task.force_update > current.spec.task.force_update {
                    details.push("its tasks are replaced on request".to_owned());
                } else if found.is_empty() && !force && !current.is_stopped() {
                    details.push(differences::OTHER.to_owned());
                }
                details.extend(found);
                StackAction::Update
            } else {
                StackAction::Keep
            };
        if action == StackAction::Update
            && tx
                .view
                .service(&current.id)
                .is_some_and(|job| job.automation.job.on_demand)
        {
            details.push(format!("does not run until `shoal job run {}`", spec.name));
        }
        details.extend(differences::route_secrets(tx.base(), &tx.view, &current.spec));
        self.changes.push(change(current, action, details));
        Ok(())
    }

    /// Implements `restart: true` of `depends_on`: forces an update of each service whose dependency this
    /// deploy created or updated, transitively. Each service gets at most one new revision, so the loop ends.
    fn restart_dependents(&mut self, tx: &mut Transaction<'_>) -> PlanResult<()> {
        let mut dependents: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let services = self.spec.services.values();
        for spec in services.filter(|spec| !self.skipped.contains_key(&spec.name)) {
            for other in spec.depends_on.iter().filter(|other| other.restart) {
                dependents.entry(&other.service).or_default().push(&spec.name);
            }
        }
        let mut replaced: VecDeque<&str> = dependents
            .keys()
            .copied()
            .filter(|name| is_replaced(tx, name))
            // Compose restarts nothing for a dependency that had no container.
            .filter(|name| !self.options.starts_ended || tx.base().service_by_name(name).is_some())
            .collect();
        let mut causes = BTreeMap::new();
        while let Some(cause) = replaced.pop_front() {
            for name in dependents.get(cause).into_iter().flatten() {
                if is_replaced(tx, name) || causes.contains_key(name) {
                    continue;
                }
                let Some(service) = tx.view.service_by_name(name).cloned() else {
                    continue;
                };
                causes.insert(*name, cause);
                if self.options.starts_ended {
                    let awaiting = Service {
                        awaits_dependencies: true,
                        ..Service::clone(&service)
                    };
                    tx.put(awaiting.clone());
                    lifecycle::restart(tx, &awaiting, &StopOptions::default())?;
                    continue;
                }
                let update = service::ServiceUpdate {
                    spec: &service.spec,
                    force: true,
                };
                let payloads = Some(service.payloads.clone());
                service::apply_update_with(tx, &service, &update, (Some(self.spec), payloads))?;
                replaced.push_back(name);
            }
        }
        for change in &mut self.changes {
            if let Some(cause) = causes.get(change.service.as_str()) {
                if is_replaced(tx, &change.service) {
                    change.action = StackAction::Update;
                }
                change.details.push(format!("restarted with {cause}"));
            }
        }
        Ok(())
    }

    /// Describes manual changes to the service since the last deploy.
    fn drift(&self, view: &StoreView, name: &str, current: &Service) -> Vec<String> {
        let Some(deployed) = self.old.and_then(|old| old.services.get(name)) else {
            return Vec::new();
        };
        match (deployed.mode.replicas(), current.spec.mode.replicas()) {
            _ if current.is_stopped() => vec!["starts again, after it was stopped".to_owned()],
            // A rollback leaves a completed service as it is.
            _ if completion::has_completed(view, current) => Vec::new(),
            (Some(was), Some(is)) if was != is && current.spec.automation.autoscale.is_none() => {
                vec![format!("replicas: scaled by hand from {was} to {is}")]
            }
            _ if deployed.task.container.image != current.spec.task.container.image => {
                let how = if current.rollback_origin().is_some() {
                    "rolled back"
                } else {
                    "changed by hand"
                };
                vec![format!(
                    "image: {how} from {} to {}",
                    deployed.task.container.image, current.spec.task.container.image
                )]
            }
            _ => Vec::new(),
        }
    }

    /// Reports a service of the stack that is not in the spec.
    fn report_undeclared(&mut self, service: &Service, prune: bool) {
        if prune {
            self.changes
                .push(change(service, StackAction::Remove, Vec::new()));
        } else {
            let detail = "no longer in the file; --prune removes it".to_owned();
            self.changes
                .push(change(service, StackAction::Keep, vec![detail]));
        }
    }
}

/// Returns whether the transaction has created the service, or given it a revision that needs new tasks.
fn is_replaced(tx: &Transaction<'_>, name: &str) -> bool {
    match [tx.base(), &tx.view].map(|view| view.service_by_name(name)) {
        [Some(old), Some(new)] if old.id == new.id => {
            old.revision != new.revision && equivalence::replaces_tasks(&tx.view, new)
        }
        [old, new] => old.is_some() || new.is_some(),
    }
}

/// Prefixes the rejection's field with its path in the compose file.
fn prefix_field(path: &str, rejection: Rejection) -> Rejection {
    let field = rejection.field.clone().unwrap_or_default();
    rejection.with_field(format!("{path}.{field}").trim_end_matches('.').to_owned())
}

fn network_change(network: &Network, action: StackAction, details: Vec<String>) -> StackNetworkChange {
    StackNetworkChange {
        network: network.spec.name.clone(),
        network_id: network.id.clone(),
        action,
        details,
    }
}

fn change(service: &Service, action: StackAction, details: Vec<String>) -> StackChange {
    StackChange {
        service: service.spec.name.clone(),
        service_id: Some(service.id.clone()),
        revision: service.revision,
        action,
        details,
    }
}
