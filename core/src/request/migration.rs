//! Completes the objects that an older entry format has stored, so that no other code meets their old forms.
//!
//! Every new leader does this before it plans anything. Each step recognises its objects by what they lack, and not by the
//! store's format: a finalisation or a restore raises the format without rewriting them.

use super::{RequestContext, cluster, transaction::Transaction};
use crate::{
    model::{
        Node, Outcome, PayloadKey, Revision, RollbackOrigin, Service, Stack, Task, TaskReason, TaskSpec,
        TaskState, UpdateState, WaitCause, reason_texts,
    },
    plan::outcome,
    store::{Change, StoreView, format::PREVIOUS_RELEASE, stack_history},
};
use std::collections::BTreeMap;

/// Returns the changes that complete the store's objects. There are none for a store that was migrated before.
pub fn migrate(view: &StoreView, ctx: &mut RequestContext<'_>) -> Vec<Change> {
    let mut tx = Transaction::new(view, ctx);
    cluster::add_missing_networking(&mut tx);
    for task in view.tasks().filter_map(|task| with_reasons(task)) {
        tx.put(task);
    }
    for service in view.services() {
        if let Some(service) = with_rollback_origin(service) {
            tx.put(service);
        }
        if let Some(revision) = with_outcome(&tx, service) {
            tx.put(revision);
        }
    }
    for stack in view.stacks() {
        if let Some(stack) = with_deployed_revisions(&tx.view, stack) {
            tx.put(stack);
        }
    }
    if view.version() < PREVIOUS_RELEASE {
        // The week of an earlier upgrade must not count for this one.
        for node in view.nodes() {
            let mut next = Node::clone(node);
            if next
                .description
                .as_mut()
                .and_then(|description| description.upgraded_at.take())
                .is_some()
            {
                tx.put(next);
            }
        }
    }
    tx.finish()
}

/// Returns why a task has ended, from the texts of a status that was stored without its reason.
pub fn stored_end_reason(state: TaskState, message: &str, error: Option<&str>) -> Option<TaskReason> {
    let has_error = |prefix: &str| error.is_some_and(|error| error.starts_with(prefix));
    match message {
        _ if !state.is_terminal() => None,
        reason_texts::KILLED_BY_USER => Some(TaskReason::KilledByUser),
        reason_texts::STOPPED_WITH_NODE => Some(TaskReason::NodeShutdown),
        _ if state != TaskState::Failed => None,
        _ if has_error(reason_texts::CONTAINER_LOST) => Some(TaskReason::ContainerLost),
        _ if has_error(reason_texts::OUT_OF_MEMORY) => Some(TaskReason::OutOfMemory),
        _ if has_error(reason_texts::UNHEALTHY) => Some(TaskReason::Unhealthy),
        _ => None,
    }
}

fn with_reasons(task: &Task) -> Option<Task> {
    let status = &task.status;
    let reason = status
        .reason
        .or_else(|| stored_end_reason(status.state, &status.message, status.error.as_deref()));
    let lacks_cause = task.wait.as_ref().is_some_and(|wait| {
        wait.cause.is_none()
            && [reason_texts::NODE_DOWN, reason_texts::NODE_DISK_BROKEN].contains(&wait.detail.as_str())
    });
    if reason == status.reason && !lacks_cause {
        return None;
    }
    let mut next = task.clone();
    next.status.reason = reason;
    if lacks_cause && let Some(wait) = &mut next.wait {
        wait.cause = Some(WaitCause::NodeLost);
    }
    Some(next)
}

/// Adds who began a rollback. An automatic one leaves no revision to return to.
fn with_rollback_origin(service: &Service) -> Option<Service> {
    let update = service.update.as_ref()?;
    let is_rollback = matches!(
        update.state,
        UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack
    );
    if !is_rollback || update.rollback_origin.is_some() {
        return None;
    }
    let mut next = service.clone();
    next.update.as_mut()?.rollback_origin = Some(match service.previous_revision {
        Some(_) => RollbackOrigin::User,
        None => RollbackOrigin::Updater,
    });
    Some(next)
}

/// Adds the outcome that the tasks of the service's current revision show.
fn with_outcome(tx: &Transaction<'_>, service: &Service) -> Option<Revision> {
    let revision = tx.view.revision(&service.revision_key())?;
    if revision.outcome != Outcome::Unproven {
        return None;
    }
    let outcome = outcome::of_present_tasks(&tx.view, service, tx.now);
    (outcome != Outcome::Unproven).then(|| Revision {
        outcome,
        ..Revision::clone(revision)
    })
}

/// Adds the revisions with which the stack's last deploy left its services.
fn with_deployed_revisions(view: &StoreView, stack: &Stack) -> Option<Stack> {
    if !stack.deployed.is_empty() {
        return None;
    }
    let payloads = stack_history::payload_versions(view, &stack.spec);
    let mut deployed = BTreeMap::new();
    for spec in stack.spec.services.values() {
        let Some(service) = view.service_by_name(&spec.name) else {
            continue;
        };
        let number = if was_rolled_back(service, &spec.task, &payloads) {
            let numbers = view
                .revisions_of_service(&service.id)
                .map(|revision| revision.key.number);
            numbers.fold(service.revision, u64::max)
        } else {
            service.revision
        };
        deployed.insert(service.id.clone(), number);
    }
    (!deployed.is_empty()).then(|| Stack {
        deployed,
        deployed_at: Some(stack.deploy_time()),
        ..stack.clone()
    })
}

/// Returns whether a rollback has taken the service away from the task spec and the payloads of its stack's deploy.
fn was_rolled_back(service: &Service, deployed: &TaskSpec, payloads: &[PayloadKey]) -> bool {
    let is_older = |used: &PayloadKey| {
        payloads
            .iter()
            .any(|key| key.payload == used.payload && key != used)
    };
    let current = TaskSpec {
        force_update: deployed.force_update,
        ..service.spec.task.clone()
    };
    service.rollback_origin().is_some() && (current != *deployed || service.payloads.iter().any(is_older))
}
