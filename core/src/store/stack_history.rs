//! A stack's deploy history: which revisions are kept, and how one is restored.
//!
//! A stack revision refers to versions of secrets and configs but holds no content. Only service revisions
//! keep those versions from being deleted, so the stack history never retains a removed secret.

use crate::{
    model::{
        Outcome, PayloadContent, PayloadKey, PayloadSpec, RevisionKey, Service, ServiceSpec, Stack,
        StackPayload, StackRevision, StackSpec,
    },
    plan::outcome,
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};

/// Number of earlier revisions kept, the same as for a service.
const REVISIONS_KEPT: usize = 5;

/// Maximum encoded size of the history. Every deploy's entry contains it, and must stay well below the 16 MiB
/// message limit.
const MAX_HISTORY_BYTES: usize = 2 << 20;

/// Returns all stored revisions, oldest first. The last one is current.
pub fn revisions(view: &StoreView, stack: &Stack) -> Vec<StackRevision> {
    let current = StackRevision {
        number: stack.revision,
        deployed_at: stack.deploy_time(),
        spec: stack.spec.clone(),
        payloads: payload_versions(view, &stack.spec),
        failed: has_failed(view, stack),
    };
    stack.history.iter().cloned().chain([current]).collect()
}

/// Returns the revision that the stack's last deploy gave a service, which may have been rolled back since.
pub fn deployed_revision(stack: &Stack, service: &Service) -> u64 {
    stack
        .deployed
        .get(&service.id)
        .copied()
        .unwrap_or(service.revision)
}

/// Returns the history of the stack `old` after `new` is deployed.
pub(crate) fn after_deploy(
    (before, old): (&StoreView, &Stack),
    (after, new): (&StoreView, &StackSpec),
) -> Vec<StackRevision> {
    // An identical redeploy adds no revision, so that repeating a failing deploy does not push the last
    // working revision out of the history.
    let is_repeated = old.spec == *new && payload_versions(before, new) == payload_versions(after, new);
    // Docker's client creates services individually, which leaves the stack's spec empty.
    if is_repeated || old.spec.services.is_empty() {
        return old.history.clone();
    }
    let mut history = revisions(before, old);
    while history.len() > REVISIONS_KEPT || is_too_large(&history) {
        // Drop the oldest revision. If it is the only one that did not fail, it is the rollback target, so
        // drop the second oldest instead.
        let is_target = history.len() > 1 && history.iter().rposition(|revision| !revision.failed) == Some(0);
        history.remove(usize::from(is_target));
    }
    history
}

/// Returns whether the stack's last deploy failed: a revision that it gave to a service has not run, or was rolled back.
/// Later changes to the service do not count against the deploy.
fn has_failed(view: &StoreView, stack: &Stack) -> bool {
    stack.spec.services.values().any(|spec| {
        let service = view.service_by_name(&spec.name);
        let deployed = service.and_then(|service| Some((service, *stack.deployed.get(&service.id)?)));
        deployed.is_some_and(|(service, number)| !has_succeeded(view, spec, service, number))
    })
}

/// Returns whether the deploy of `spec`, which left the service at revision `number`, has succeeded.
fn has_succeeded(view: &StoreView, spec: &ServiceSpec, service: &Service, number: u64) -> bool {
    if service.revision == number {
        return outcome::has_run(view, service);
    }
    let key = RevisionKey {
        service: service.id.clone(),
        number,
    };
    let is_undone = service.rollback_origin().is_some() && service.revision < number;
    let starts_no_task = spec.mode.replicas() == Some(0) || spec.automation.schedule.is_some();
    let expected =
        |outcome: Outcome| outcome == Outcome::Good || (outcome == Outcome::Unproven && starts_no_task);
    !is_undone
        && view
            .revision(&key)
            .is_some_and(|revision| expected(revision.outcome))
}

/// Returns the spec of revision `to`, or of the last one that did not fail, with the contents of its secrets
/// and configs.
pub(crate) fn restored(view: &StoreView, stack: &Stack, to: Option<u64>) -> Result<StackSpec, Rejection> {
    let revision = find(stack, to)?;
    let mut restored = revision.spec.clone();
    for declared in restored.secrets.values_mut().chain(restored.configs.values_mut()) {
        if let StackPayload::Own { spec, content } = declared {
            *content = Some(content_at(view, revision, spec)?);
        }
    }
    Ok(restored)
}

/// Returns revision `to`, or the last one that did not fail.
pub(crate) fn find(stack: &Stack, to: Option<u64>) -> Result<&StackRevision, Rejection> {
    let name = &stack.spec.name;
    let mut history = stack.history.iter();
    let found = match to {
        Some(to) => history.find(|revision| revision.number == to),
        None => history
            .rfind(|revision| !revision.failed)
            .or(stack.history.last()),
    };
    found.ok_or_else(|| {
        let message = match to {
            None => format!("stack {name:?} has no earlier revision"),
            Some(to) if to == stack.revision => format!("stack {name:?} is at revision {to} already"),
            Some(to) => format!("stack {name:?} has no revision {to}"),
        };
        Rejection::new(RejectionCode::NotFound, message)
            .with_hint(format!("`shoal stack history {name}` lists its revisions"))
    })
}

fn content_at(
    view: &StoreView,
    revision: &StackRevision,
    spec: &PayloadSpec,
) -> Result<PayloadContent, Rejection> {
    let payload = view.payload_by_name(spec.kind, &spec.name);
    let key = payload.and_then(|payload| revision.payloads.iter().find(|key| key.payload == payload.id));
    let version = key.and_then(|key| view.payload_version(key)).ok_or_else(|| {
        let message = format!(
            "the content that {} {:?} had in revision {} is no longer kept",
            spec.kind.name(),
            spec.name,
            revision.number
        );
        Rejection::new(RejectionCode::NotFound, message)
            .with_hint("deploy the compose file of that revision instead")
    })?;
    Ok(version.content.clone())
}

/// Returns the newest versions of the stack's own secrets and configs.
pub(crate) fn payload_versions(view: &StoreView, stack: &StackSpec) -> Vec<PayloadKey> {
    let declared = stack.secrets.values().chain(stack.configs.values());
    let own = declared.filter_map(|declared| match declared {
        StackPayload::Own { spec, .. } => view.payload_by_name(spec.kind, &spec.name),
        StackPayload::External(_) => None,
    });
    own.map(|payload| PayloadKey {
        payload: payload.id.clone(),
        number: payload.version,
    })
    .collect()
}

fn is_too_large(history: &[StackRevision]) -> bool {
    postcard::to_extend(history, Vec::new()).is_ok_and(|bytes| bytes.len() > MAX_HISTORY_BYTES)
}
