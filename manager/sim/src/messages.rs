//! Checks that no decision depends on the wording of a message.
//!
//! A new leader must plan the same changes and list the same problems after every message in the store is rewritten. The
//! simulator's own checks get their events with rewritten messages too.

use shoal_core::{
    model::{BackupStatus, IdGen, WallTime},
    plan::planner::{Planner, TurnContext},
    report::problems::{self, Observations},
    store::{Change, ENTRY_VERSION, Entry, Event, Object, StoreView},
};
use std::sync::Arc;

/// Enough steps for the planner to examine a whole simulated cluster in one turn.
const BUDGET: usize = 100_000;

/// Returns the event with all its messages rewritten.
pub(super) fn rewrite_event(event: &Event) -> Event {
    Event {
        object: rewrite(event.object.clone()),
        old: event.old.clone().map(rewrite),
        ..event.clone()
    }
}

/// Compares a leader's decisions about the state with those about its copy with other messages.
pub(super) fn check(view: &StoreView) -> Result<(), String> {
    // The previous release's format has some facts only in sentences.
    if view.version() < ENTRY_VERSION {
        return Ok(());
    }
    let original = decisions(&with_changes(view, view.objects().map(Change::Put)));
    let rewritten = decisions(&with_changes(view, view.objects().map(rewrite).map(Change::Put)));
    let only_in =
        |one: &[String], other: &[String]| one.iter().find(|decision| !other.contains(decision)).cloned();
    match only_in(&original, &rewritten).or_else(|| only_in(&rewritten, &original)) {
        Some(decision) => Err(format!(
            "a decision depends on the wording of a message: {decision}"
        )),
        None => Ok(()),
    }
}

/// Returns the state after one more entry.
pub(super) fn with_changes(view: &StoreView, changes: impl Iterator<Item = Change>) -> StoreView {
    let entry = Entry {
        epoch: view.epoch(),
        planned_after: view.last_effective_index(),
        at: view.now(),
        changes: changes.collect(),
        ..Entry::default()
    };
    let mut next = view.clone();
    next.apply(view.index() + 1, entry.term, entry);
    next
}

/// Describes a new leader's first plan and the cluster's problems, without their messages.
fn decisions(view: &StoreView) -> Vec<String> {
    let now = view.now();
    let mut planner = Planner::new();
    planner.lead(view, now);
    let ctx = TurnContext {
        ids: &mut IdGen::from_number(u64::MAX),
        now,
        wall: WallTime(i64::try_from(now.0).unwrap_or_default()),
        budget: BUDGET,
    };
    let mut decisions = Vec::new();
    for change in planner.turn(view, ctx).changes {
        match change {
            Change::Put(object) => {
                let object = rewrite(object);
                if view.get(&object.key()).map(rewrite).as_ref() != Some(&object) {
                    decisions.push(format!("{object:?}"));
                }
            }
            Change::Delete(key) => decisions.push(format!("delete {key:?}")),
        }
    }
    let seen = Observations {
        now,
        ..Observations::default()
    };
    decisions.extend(problems::list(view, &seen).iter().map(problems::Problem::title));
    decisions
}

fn rewrite(mut object: Object) -> Object {
    match &mut object {
        Object::Task(task) => {
            let task = Arc::make_mut(task);
            reword(&mut task.status.message);
            task.status.error.iter_mut().for_each(reword);
            task.wait.iter_mut().for_each(|wait| reword(&mut wait.detail));
        }
        Object::Service(service) => {
            let service = Arc::make_mut(service);
            if let Some(update) = &mut service.update {
                reword(&mut update.message);
                update.blocked.iter_mut().for_each(reword);
            }
            service
                .automation
                .job
                .runs
                .iter_mut()
                .for_each(|run| reword(&mut run.message));
        }
        Object::Node(node) => {
            let node = Arc::make_mut(node);
            reword(&mut node.status.message);
            for problem in node
                .description
                .iter_mut()
                .flat_map(|description| &mut description.problems)
            {
                reword(&mut problem.what);
                reword(&mut problem.remedy);
            }
        }
        Object::Cluster(cluster) => {
            let status = &mut Arc::make_mut(cluster).status;
            reword_backups(&mut status.backup);
            status
                .alerts
                .values_mut()
                .for_each(|receiver| reword(&mut receiver.error));
        }
        Object::ClusterVolume(volume) => {
            let replicas = Arc::make_mut(volume).replicas.values_mut();
            replicas.for_each(|replica| reword_backups(&mut replica.backup));
        }
        Object::VolumeOperation(operation) => reword(&mut Arc::make_mut(operation).error),
        Object::HostCertificate(certificate) => reword(&mut Arc::make_mut(certificate).error),
        Object::Revision(_)
        | Object::Stack(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_)
        | Object::BackupStore(_) => {}
    }
    object
}

fn reword_backups(status: &mut BackupStatus) {
    reword(&mut status.error);
    reword(&mut status.check_error);
    reword(&mut status.retention_error);
}

/// Replaces a text. An empty one stays, because it means that there is no message.
fn reword(text: &mut String) {
    if !text.is_empty() {
        "reworded".clone_into(text);
    }
}
