//! Records which services a deploy gives a new release, and keeps a stack's rollback from undoing rotations or nothing at all.

use super::{Deploy, Skip};
use crate::{
    model::{
        ContainerSpec, FailureAction, MountSource, PayloadKey, PayloadKind, Service, ServiceSpec, Stack,
        StackPayload, StackRevision, StackSpec, TaskSpec,
    },
    plan::{one_offs, releases, rollback},
    request::{
        Response, StackAction, payload,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
    },
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// The facts about a service that its compose file has, and its spec does not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceSource {
    /// Identifies the context from which its image was built. Empty if it was not built.
    pub build_context: String,
    /// Whether the file sets its `failure_action`.
    pub sets_failure_action: bool,
}

impl Deploy<'_> {
    /// Marks the services that get a new release from the stack's revision `number`.
    pub(super) fn record_release(&self, tx: &mut Transaction<'_>, number: u64) {
        let before = tx.base();
        let mut moved = Vec::new();
        let mut unfinished = None;
        for (name, spec) in &self.spec.services {
            let Some(new) = tx.view.service_by_name(&spec.name) else {
                continue;
            };
            let old = before.service(&new.id);
            if old.is_some_and(|old| releases::is_current(&tx.view, new, old.revision)) {
                continue;
            }
            // A deploy that repeats or corrects an unsuccessful one continues its release.
            let is_open = |old: &&std::sync::Arc<Service>| {
                old.release.deploy != 0
                    && (old.release.is_withdrawn || rollback::last_good(before, old) != old.revision)
            };
            unfinished = unfinished.max(old.filter(is_open).map(|old| old.release.deploy));
            let mut next = Service::clone(new);
            next.release.code = self.new_code(&tx.view, name, new);
            moved.push(next);
        }
        for mut service in moved {
            service.release.deploy = if self.options.is_rollback {
                number
            } else {
                unfinished.unwrap_or(number)
            };
            tx.put(service);
        }
        if self.options.is_rollback {
            self.withdraw_one_offs(tx);
        }
    }

    /// Returns the versions of payloads for a rollback, which must not bring the service a rotation that has failed.
    pub(super) fn kept_payloads(
        &self,
        tx: &Transaction<'_>,
        current: &Service,
        spec: &ServiceSpec,
    ) -> PlanResult<Option<Vec<PayloadKey>>> {
        if !self.options.is_rollback {
            return Ok(None);
        }
        let is_own = |key: &PayloadKey| {
            let name = tx.view.payload(&key.payload).map(|payload| &payload.spec.name);
            let mut declared = self.spec.secrets.values();
            declared
                .any(|secret| matches!(secret, StackPayload::Own { spec, .. } if Some(&spec.name) == name))
        };
        let mut kept = releases::proven_payloads(tx.base(), current).to_vec();
        kept.retain(|key| {
            let payload = tx.view.payload(&key.payload);
            !is_own(key) && payload.is_some_and(|payload| payload.spec.kind == PayloadKind::Secret)
        });
        let wanted = payload::resolve_versions(&tx.view, spec, Some(self.spec), &kept)?;
        Ok(Some(rollback::running_payloads(&tx.view, current, wanted)))
    }

    /// Marks the one-off services that a rollback leaves on a spec of another release.
    fn withdraw_one_offs(&self, tx: &mut Transaction<'_>) {
        let before = tx.base();
        let specs = BTreeMap::from_iter(self.spec.services.values().map(|spec| (&spec.name, spec)));
        for old in before.services_of_stack(self.id) {
            let restored = specs.get(&old.spec.name);
            let is_left = restored.is_none() || self.skipped.get(&old.spec.name) == Some(&Skip::Completed);
            if !is_left || old.spec.lifecycle.run_of.is_some() || !one_offs::is_one_off(before, old) {
                continue;
            }
            let own = TaskSpec {
                force_update: 0,
                ..old.spec.task.clone()
            };
            let is_withdrawn = restored.is_none_or(|spec| spec.task != own);
            if let Some(service) = tx.view.service(&old.id)
                && service.release.is_withdrawn != is_withdrawn
            {
                let mut next = Service::clone(service);
                next.release.is_withdrawn = is_withdrawn;
                tx.put(next);
            }
        }
    }

    /// Returns the sources of the code that the service has and its previous release had not, if it may return with others.
    fn new_code(&self, view: &StoreView, name: &str, service: &Service) -> BTreeSet<String> {
        let source = self.options.sources.get(name).cloned().unwrap_or_default();
        let stays = match service.spec.update.failure_action {
            FailureAction::Rollback => false,
            FailureAction::Pause => source.sets_failure_action,
            FailureAction::Continue => true,
        };
        let Some(previous) = releases::previous_revision(view, service) else {
            return BTreeSet::new();
        };
        if stays || self.options.is_rollback {
            return BTreeSet::new();
        }
        let [old, new] = [&previous.task.container, &service.spec.task.container];
        let mut code = &images(new) - &images(old);
        if code.contains(main_image(new)) && !source.build_context.is_empty() {
            code.insert(format!("context {}", source.build_context));
        }
        code
    }
}

/// Clears the mark of a rolled-back release, since a deploy now gives the service the spec that it should have.
pub(super) fn reinstate(tx: &mut Transaction<'_>, service: &Service) -> Service {
    let mut next = service.clone();
    if service.release.is_withdrawn {
        next.release.is_withdrawn = false;
        tx.put(next.clone());
    }
    next
}

/// Gives the restored spec the contents of those of the stack's own secrets that have been rotated since its deploy.
pub(super) fn keep_rotations(
    view: &StoreView,
    stack: &Stack,
    target: &StackRevision,
    restored: &mut StackSpec,
) {
    let services = view.services_of_stack(&stack.id);
    let rotations = BTreeSet::from_iter(services.flat_map(|service| releases::kept_rotations(view, service)));
    for declared in restored.secrets.values_mut() {
        if let StackPayload::Own { spec, content } = declared
            && let Some(payload) = view.payload_by_name(spec.kind, &spec.name)
            && let Some(rotated) = rotations.iter().rfind(|key| key.payload == payload.id)
            && target
                .payloads
                .iter()
                .all(|key| key.payload != payload.id || key.number < rotated.number)
            && let Some(version) = view.payload_version(rotated)
        {
            *content = Some(version.content.clone());
        }
    }
}

/// Refuses a rollback that changes nothing, so that its user does not take the fault for removed.
pub(super) fn check_effect(response: &Response, stack: &Stack, prune: bool) -> PlanResult<()> {
    let Response::Stack {
        changes,
        networks,
        settings,
        ..
    } = response
    else {
        return Ok(());
    };
    let services = changes.iter().map(|change| change.action);
    let mut actions = services
        .chain(networks.iter().map(|change| change.action))
        .chain(settings.iter().map(|change| change.action));
    if actions.any(|action| action != StackAction::Keep) {
        return Ok(());
    }
    let name = &stack.spec.name;
    let kept = if prune {
        ""
    } else {
        ", and without --prune the services that were added since"
    };
    Err(Rejection::new(
        RejectionCode::Invalid,
        format!("the rollback of stack {name:?} would change nothing"),
    )
    .with_hint(format!(
        "`shoal stack history {name}` lists its revisions, and --to selects one; a rollback keeps completed migrations, \
         rotated secrets, longer retentions of backups, required user namespaces{kept}"
    )))
}

fn main_image(container: &ContainerSpec) -> &String {
    container.image_digest.as_ref().unwrap_or(&container.image)
}

/// Returns the container's image and those that it mounts, such as the project's files.
fn images(container: &ContainerSpec) -> BTreeSet<String> {
    let mounted = container.mounts.iter().filter_map(|mount| match &mount.source {
        MountSource::Image { image, .. } => Some(image),
        MountSource::Bind { .. } | MountSource::Volume { .. } | MountSource::Tmpfs { .. } => None,
    });
    mounted.chain([main_image(container)]).cloned().collect()
}
