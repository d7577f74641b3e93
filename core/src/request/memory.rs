//! Keeps a stack's maintenance, its suspended schedules and its origin under its name while the stack or a job is removed.
//!
//! This runs after every request, so it does not matter which command removes or creates them.

use super::transaction::Transaction;
use crate::{
    data::volumes,
    model::{Cluster, MAX_ORIGIN_ITEMS, ProjectOrigin, Service, Stack, StackMemory},
    review::FindingCode,
    store::{Change, Object, ObjectKey, StoreView, format, user_scope::stack_name},
};
use std::{collections::BTreeMap, sync::Arc};

/// Maximum number of remembered names, and of the bytes of their maintenance pages. They are part of the cluster's object.
const MAX_NAMES: usize = 200;
const MAX_PAGE_BYTES: usize = 256 << 10;

pub(crate) fn of<'a>(view: &'a StoreView, stack: &str) -> Option<&'a StackMemory> {
    view.cluster()?.status.stacks.get(stack)
}

/// Returns whether a removed stack of this name was in maintenance.
pub(super) fn has_maintenance(view: &StoreView, stack: &str) -> bool {
    of(view, stack).is_some_and(|memory| memory.maintenance.is_some())
}

/// Returns the origin of a stack. That of a stack from an earlier release has only its services.
pub(super) fn origin_of(stack: &Stack) -> ProjectOrigin {
    let mut origin = stack.origin.clone().unwrap_or_default();
    origin.services.extend(stack.spec.services.keys().cloned());
    origin
}

pub(super) fn record(tx: &mut Transaction<'_>) {
    let base = tx.base();
    let is_relevant = |key: &ObjectKey| matches!(key, ObjectKey::Stack(_) | ObjectKey::Service(_));
    for key in Vec::from_iter(tx.changes().map(Change::key).filter(is_relevant)) {
        let is_present =
            |object: &Object| !matches!(object, Object::Service(service) if service.removal.is_some());
        match (
            base.get(&key).filter(is_present),
            tx.view.get(&key).filter(is_present),
        ) {
            (Some(Object::Stack(stack)), None) => remember_stack(tx, &stack),
            (None, Some(Object::Stack(stack))) => restore_stack(tx, &stack),
            (Some(Object::Service(job)), None) => remember_job(tx, &job),
            (None, Some(Object::Service(job))) => restore_job(tx, &job),
            _ => {}
        }
    }
}

/// Changes the memory of a name. Returns false if the cluster cannot store it.
pub(super) fn edit(tx: &mut Transaction<'_>, stack: &str, change: impl FnOnce(&mut StackMemory)) -> bool {
    let Some(stored) = tx.view.cluster().cloned() else {
        return false;
    };
    if tx.version < format::SAFE_CHANGES {
        return false;
    }
    let mut cluster = Cluster::clone(&stored);
    let all = &mut cluster.status.stacks;
    let mut memory = all.remove(stack).unwrap_or_default();
    change(&mut memory);
    memory.changed_at = tx.wall;
    if memory.has_settings() || memory.origin.is_some() {
        if !make_room(all, &mut memory) {
            return false;
        }
        all.insert(stack.to_owned(), memory);
    }
    if cluster != *stored {
        tx.put(cluster);
    }
    true
}

/// Forgets the oldest origin if necessary. A maintenance whose page does not fit gets the plain text.
fn make_room(all: &mut BTreeMap<String, StackMemory>, added: &mut StackMemory) -> bool {
    let pages = all.values().flat_map(|memory| &memory.maintenance);
    let used: usize = pages.map(|maintenance| maintenance.page.len()).sum();
    if let Some(maintenance) = &mut added.maintenance
        && used + maintenance.page.len() > MAX_PAGE_BYTES
    {
        maintenance.page.clear();
    }
    if all.len() < MAX_NAMES {
        return true;
    }
    let dispensable = all.iter().filter(|(_, memory)| !memory.has_settings());
    let oldest = dispensable.min_by_key(|(_, memory)| memory.changed_at);
    oldest
        .map(|(name, _)| name.clone())
        .is_some_and(|name| all.remove(&name).is_some())
}

fn remember_stack(tx: &mut Transaction<'_>, stack: &Stack) {
    let base = tx.base();
    let name = &stack.spec.name;
    let origin = origin_of(stack).merged(&ProjectOrigin::default());
    let mounted = base
        .services_of_stack(&stack.id)
        .flat_map(|service| volumes::raw_volume_names(&service.spec.task.container));
    let is_stored = edit(tx, name, |memory| {
        memory.origin = (!origin.services.is_empty()).then_some(origin);
        memory.volumes = mounted.take(MAX_ORIGIN_ITEMS).cloned().collect();
        memory.maintenance.clone_from(&stack.maintenance);
    });
    if !is_stored && stack.maintenance.is_some() {
        forget(tx, name, "maintenance");
    }
}

fn restore_stack(tx: &mut Transaction<'_>, stack: &Arc<Stack>) {
    let name = &stack.spec.name;
    let Some(memory) = of(tx.base(), name) else { return };
    if memory.maintenance.is_some() {
        let message =
            format!("stack {name} is still in maintenance; `shoal stack maintenance off {name}` ends that");
        tx.findings.push(FindingCode::Remembered.about(name, message));
        tx.put(Stack {
            maintenance: memory.maintenance.clone(),
            ..Stack::clone(stack)
        });
    }
    edit(tx, name, |memory| {
        memory.origin = None;
        memory.volumes.clear();
        memory.maintenance = None;
    });
}

fn remember_job(tx: &mut Transaction<'_>, job: &Service) {
    let stack = stack_name(tx.base(), job.stack.as_ref());
    let status = &job.automation.job;
    let name = &job.spec.name;
    if stack.is_empty() || !(status.suspended || status.on_demand) {
        return;
    }
    let is_stored = edit(tx, stack, |memory| {
        memory.suspended.extend(status.suspended.then(|| name.clone()));
        memory.on_demand.extend(status.on_demand.then(|| name.clone()));
    });
    if !is_stored {
        forget(tx, name, "suspension");
    }
}

fn restore_job(tx: &mut Transaction<'_>, job: &Service) {
    let stack = stack_name(&tx.view, job.stack.as_ref()).to_owned();
    let name = &job.spec.name;
    let Some(memory) = of(&tx.view, &stack) else {
        return;
    };
    let was_suspended = memory.suspended.contains(name);
    let was_idle = was_suspended || memory.on_demand.contains(name);
    if !was_idle {
        return;
    }
    let mut next = job.clone();
    next.automation.job.suspended = was_suspended && job.spec.mode.is_job();
    next.automation.job.on_demand = job.spec.mode.is_job() && !job.is_scheduled();
    if was_suspended && job.is_scheduled() {
        let message =
            format!("the schedule of {name} is still suspended; `shoal job resume {name}` ends that");
        tx.findings.push(FindingCode::Remembered.about(name, message));
    }
    tx.put(next);
    edit(tx, &stack, |memory| {
        memory.suspended.remove(name);
        memory.on_demand.remove(name);
    });
}

fn forget(tx: &mut Transaction<'_>, name: &str, setting: &str) {
    let reason = if tx.version < format::SAFE_CHANGES {
        "the cluster's upgrade is not finalised".to_owned()
    } else {
        format!("the cluster remembers such settings of {MAX_NAMES} stacks at most")
    };
    let message =
        format!("the {setting} of {name} ends, and will not apply to its next deploy, because {reason}");
    tx.findings
        .push(FindingCode::SettingForgotten.about(name, message));
}
