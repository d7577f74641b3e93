//! The options of a deploy: the services that it leaves alone, those that it starts, and the secrets that it generates.

use super::{Deploy, Skip, is_replaced};
use crate::{
    model::{
        Payload, PayloadContent, PayloadKind, PayloadSpec, STACK_LABEL, Service, StackSpec, StopOptions, Task,
    },
    request::{
        StackAction, lifecycle, payload,
        rejection::Rejection,
        transaction::{PlanResult, Transaction},
        validate,
    },
    store::user_scope::payload_stack,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeployOptions {
    /// Whether to remove the services that are neither in the spec nor skipped.
    pub prune: bool,
    /// The services that stay as they are, by their names in the compose file. The spec need not have them.
    pub skipped: BTreeSet<String>,
    /// Whether a service starts at once if one of its dependencies is skipped.
    pub ignores_dependencies: bool,
    /// Whether unchanged replicas that have ended start again, and `depends_on` restarts a service without replacing it.
    pub starts_ended: bool,
    /// The grace period of the tasks that the deploy replaces or removes.
    pub stop_grace: Option<Duration>,
    /// The contents of the external secrets to create if they do not exist, by their names in the cluster.
    pub generated: BTreeMap<String, PayloadContent>,
    pub project: Option<super::ProjectClaim>,
    /// The facts of the compose file that decide whether services are rolled back together, by their names in that file.
    pub sources: BTreeMap<String, super::ServiceSource>,
    /// Whether the spec is that of an earlier deploy.
    pub is_rollback: bool,
}

impl DeployOptions {
    /// Returns the options of a plain deploy.
    pub fn pruning(prune: bool) -> Self {
        Self {
            prune,
            ..Self::default()
        }
    }

    /// Gives the skipped services of `stored` their deployed specs. Returns them by their full names.
    pub(super) fn keep_skipped(
        &self,
        stored: &mut StackSpec,
        old: Option<&StackSpec>,
    ) -> BTreeMap<String, Skip> {
        for name in &self.skipped {
            stored.services.remove(name);
            let deployed = old.and_then(|old| old.services.get(name));
            stored
                .services
                .extend(deployed.map(|spec| (name.clone(), spec.clone())));
        }
        let names = self.skipped.iter().map(|name| format!("{}_{name}", stored.name));
        names.map(|name| (name, Skip::Unselected)).collect()
    }

    /// Adds the networks, secrets and configs that only the skipped services still use, so that a rollback finds them.
    pub(super) fn keep_skipped_objects(&self, stored: &mut StackSpec, old: &StackSpec) {
        for spec in self.skipped.iter().filter_map(|name| old.services.get(name)) {
            let networks = spec
                .task
                .networks
                .iter()
                .filter_map(|used| old.networks.get_key_value(&used.network));
            for (name, network) in networks {
                stored
                    .networks
                    .entry(name.clone())
                    .or_insert_with(|| network.clone());
            }
            for used in &spec.task.container.payloads {
                let declared = match used.kind {
                    PayloadKind::Secret => &mut stored.secrets,
                    PayloadKind::Config => &mut stored.configs,
                };
                if let Some(payload) = old.payloads(used.kind).get(&used.source) {
                    declared
                        .entry(used.source.clone())
                        .or_insert_with(|| payload.clone());
                }
            }
        }
    }
}

impl Deploy<'_> {
    /// Creates the generated secrets that do not exist, and marks those that an earlier file has supplied. They outlive the stack.
    pub(super) fn generate_secrets(&self, tx: &mut Transaction<'_>) -> PlanResult<()> {
        for (name, content) in &self.options.generated {
            if let Some(existing) = tx.view.payload_by_name(PayloadKind::Secret, name) {
                if !existing.spec.is_generated() && payload_stack(&tx.view, existing) == self.spec.name {
                    let mut adopted = Payload::clone(existing);
                    adopted
                        .spec
                        .labels
                        .insert(PayloadSpec::GENERATED.to_owned(), "true".to_owned());
                    tx.put(adopted);
                }
            } else {
                let spec = PayloadSpec {
                    kind: PayloadKind::Secret,
                    name: name.clone(),
                    labels: [
                        (STACK_LABEL.to_owned(), self.spec.name.clone()),
                        (PayloadSpec::GENERATED.to_owned(), "true".to_owned()),
                    ]
                    .into(),
                    template: false,
                };
                Rejection::from_field_errors(validate::payload(&spec, Some(content))).map_or(Ok(()), Err)?;
                payload::insert(tx, &spec, content, Some(self.id))?;
            }
        }
        Ok(())
    }

    /// Starts the selected services that have ended, and decides which of those that start wait for their dependencies.
    pub(super) fn start_services(&mut self, tx: &mut Transaction<'_>) {
        let starts_ended = self.options.starts_ended;
        for change in self
            .changes
            .iter_mut()
            .filter(|change| !self.skipped.contains_key(&change.service))
        {
            let name = &change.service;
            let Some(service) = tx.view.service_by_name(name).cloned() else {
                continue;
            };
            let is_started = starts_ended && !is_replaced(tx, name) && lifecycle::start(tx, &service);
            change
                .details
                .extend(is_started.then(|| "starts again".to_owned()));
            let was_stopped = tx.base().service(&service.id).is_some_and(|old| old.is_stopped());
            if is_started || was_stopped || service.awaits_dependencies || is_replaced(tx, name) {
                let mut dependencies = service.spec.depends_on.iter();
                let is_exempt = self.options.ignores_dependencies
                    && dependencies.any(|other| self.skipped.contains_key(&other.service));
                let awaits_dependencies = !is_exempt && !service.spec.depends_on.is_empty();
                let current = tx.view.service(&service.id).cloned().unwrap_or(service);
                if current.awaits_dependencies != awaits_dependencies {
                    tx.put(Service {
                        awaits_dependencies,
                        ..Service::clone(&current)
                    });
                }
            }
        }
    }

    /// Gives the tasks that the deploy will stop their grace period.
    pub(super) fn limit_stops(&self, tx: &mut Transaction<'_>) {
        let Some(grace) = self.options.stop_grace else {
            return;
        };
        let base = tx.base();
        for change in self
            .changes
            .iter()
            .filter(|change| change.action != StackAction::Create)
        {
            if !is_replaced(tx, &change.service) {
                continue;
            }
            let old = base.service_by_name(&change.service);
            let tasks = old.into_iter().flat_map(|old| base.tasks_of_service(&old.id));
            for task in tasks.filter(|task| task.is_wanted()) {
                let stop = StopOptions {
                    grace: Some(grace),
                    signal: None,
                };
                tx.put(Task {
                    stop,
                    ..Task::clone(task)
                });
            }
        }
    }
}
