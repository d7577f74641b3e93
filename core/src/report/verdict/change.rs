//! The verdict on a change: pending with a reason, done, or failed with a reason.
//!
//! [`judge`] is the only definition of success. Commands wait for it, and the dashboard shows it. It reads the present
//! state alone, so any leader can continue a wait.

use super::{
    goals::{self, Examination},
    progress::{self, ServiceProgress},
    survey::{Surroundings, Survey},
};
use crate::{
    model::{Outcome, RollbackOrigin, Service, ServiceId, StartCondition, TaskId, Timestamp, UpdateState},
    plan::{dependencies, one_offs, releases},
    store::StoreView,
};
use std::collections::BTreeSet;

/// The results that a command has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AwaitedChange {
    pub targets: Vec<Target>,
    /// When the wait began. Earlier failures do not count, because their cause may have been removed.
    pub since: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub service: ServiceId,
    /// The service's name, for the case that it is removed. It may be empty.
    pub name: String,
    /// The revision that the command has asked for, if it knows that.
    pub revision: Option<u64>,
    pub goal: Goal,
    /// Whether every replica must have got a new process since the wait began.
    pub is_restart: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Goal {
    /// The revision runs on nodes that respond, is healthy, has outlived the monitor period, and serves its routes and
    /// ports. A one-off service has completed.
    Ready,
    /// Like `Ready`, for whichever revisions the replicas have.
    Resumed,
    /// Every process has started, even if it has exited since. This is Compose's `up --detach`.
    Started,
    /// Every process runs and passes its health check, as a dependent requires.
    Healthy,
    /// Like `Healthy`, and the routes accept connections. This is Compose's `up --wait`.
    Settled,
    Completed,
    Stopped,
    Removed,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeVerdict {
    pub state: ChangeState,
    /// Sorted by name.
    pub services: Vec<ServiceProgress>,
    /// The ways in which the result falls short, although they decide nothing. Empty while the change is pending.
    pub warnings: Vec<String>,
    /// When the verdict changes if nothing else happens, as far as that is known.
    pub due: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ChangeState {
    Pending(String),
    #[default]
    Done,
    Failed(Failure),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    pub reason: String,
    /// The next step, or empty.
    pub hint: String,
    /// The task whose output may explain the failure.
    pub culprit: Option<Culprit>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Culprit {
    pub task: TaskId,
    /// The name of its replica.
    pub name: String,
}

impl Target {
    pub fn new(service: ServiceId, goal: Goal) -> Self {
        Self {
            service,
            name: String::new(),
            revision: None,
            goal,
            is_restart: false,
        }
    }

    pub fn of(service: &Service, goal: Goal) -> Self {
        Self {
            name: service.spec.name.clone(),
            ..Self::new(service.id.clone(), goal)
        }
    }
}

impl From<StartCondition> for Goal {
    fn from(condition: StartCondition) -> Self {
        match condition {
            StartCondition::Started => Self::Started,
            StartCondition::Healthy => Self::Healthy,
            StartCondition::Completed => Self::Completed,
        }
    }
}

/// Judges a change. One that has failed stays pending until the rollback of its release is over.
pub fn judge(around: &Surroundings<'_>, change: &AwaitedChange) -> ChangeVerdict {
    let view = around.view;
    let mut verdict = ChangeVerdict::default();
    let mut failures = Vec::new();
    let mut is_returning = false;
    let implied = implied_targets(view, &change.targets);
    let own = change.targets.iter().map(|target| (target, true));
    for (target, is_own) in own.chain(implied.iter().map(|target| (target, false))) {
        let service = view
            .service(&target.service)
            .filter(|service| service.removal.is_none());
        let examination = match service {
            Some(service) if target.goal != Goal::Removed => {
                let survey = Survey::of(around, service);
                let examination = goals::examine(around, &survey, target, change.since);
                if is_own {
                    verdict
                        .services
                        .push(progress::of(around, &survey, &examination, change.since));
                }
                examination
            }
            Some(_) | None => goals::without_service(around, target),
        };
        let Examination {
            state, due, warnings, ..
        } = examination;
        verdict.due = verdict.due.into_iter().chain(due).min();
        verdict
            .warnings
            .extend(warnings.into_iter().filter(|_warning| is_own));
        match state {
            ChangeState::Done => {}
            ChangeState::Failed(failure) => failures.push((service, failure)),
            ChangeState::Pending(_) if !is_own && target.goal == Goal::Ready => {}
            pending @ ChangeState::Pending(_) => {
                is_returning |= service.is_some_and(|service| is_being_rolled_back(service));
                if verdict.state == ChangeState::Done {
                    verdict.state = pending;
                }
            }
        }
    }
    verdict.warnings.dedup();
    verdict.services.sort_by(|a, b| a.name.cmp(&b.name));
    verdict.services.dedup_by(|a, b| a.service == b.service);
    // The service that has failed by itself explains those that have only followed it.
    failures.sort_by_key(|(service, _)| service.is_some_and(|service| has_only_followed(view, service)));
    match failures.into_iter().next() {
        Some((service, failure)) if !is_returning => {
            verdict.warnings = service
                .map(|service| describe_rest(view, service))
                .unwrap_or_default();
            verdict.state = ChangeState::Failed(failure);
        }
        _ if verdict.state != ChangeState::Done => verdict.warnings.clear(),
        _ => {}
    }
    verdict
}

/// Returns the dependencies that decide the change too. Compose's goals include the conditions among their services. For
/// the other goals, a dependency matters only if it fails while a service waits for it.
fn implied_targets(view: &StoreView, targets: &[Target]) -> Vec<Target> {
    let named = BTreeSet::from_iter(targets.iter().map(|target| &target.service));
    let mut seen = BTreeSet::from_iter(targets.iter().map(|target| (target.service.clone(), target.goal)));
    let mut queue = Vec::from_iter(seen.iter().cloned());
    let mut implied = Vec::new();
    while let Some((id, goal)) = queue.pop() {
        let Some(service) = view.service(&id) else {
            continue;
        };
        for dependency in &service.spec.depends_on {
            let other = view.service_by_name(&dependency.service);
            let Some(other) = other.filter(|other| other.removal.is_none() && !other.runs_on_request())
            else {
                continue;
            };
            let is_unmet =
                || service.awaits_dependencies && !dependencies::is_met(view, other, dependency.condition);
            let goal = match goal {
                Goal::Started | Goal::Settled if named.contains(&other.id) => dependency.condition.into(),
                Goal::Stopped | Goal::Removed => continue,
                _ if is_unmet() => Goal::Ready,
                _ => continue,
            };
            if seen.insert((other.id.clone(), goal)) {
                queue.push((other.id.clone(), goal));
                implied.push(Target::of(other, goal));
            }
        }
    }
    implied
}

fn is_being_rolled_back(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    service.awaits_rollback()
        || (state == Some(UpdateState::RollingBack)
            && service.rollback_origin() == Some(RollbackOrigin::Updater))
}

fn has_only_followed(view: &StoreView, service: &Service) -> bool {
    let mut later = view
        .revisions_of_service(&service.id)
        .filter(|own| own.key.number > service.revision);
    service.release.is_withdrawn && !later.any(|revision| revision.outcome == Outcome::Failed)
}

/// Describes what has become of the other services of a release that was rolled back.
fn describe_rest(view: &StoreView, failed: &Service) -> Vec<String> {
    if !failed.release.is_withdrawn {
        return Vec::new();
    }
    let others = releases::members(view, failed).filter(|other| other.id != failed.id);
    let lines = others.filter_map(|other| {
        let name = &other.spec.name;
        if one_offs::is_one_off(view, other) {
            let mut tasks = view.tasks_of_service(&other.id);
            let has_run = tasks.any(|task| task.revision == other.revision && task.status.has_run());
            has_run.then(|| format!("{name} has run, and is not undone"))
        } else if other.release.is_withdrawn {
            Some(format!("{name} was rolled back too"))
        } else {
            Some(format!(
                "{name} stays on the new release; `shoal stack rollback` returns the whole stack"
            ))
        }
    });
    lines.collect()
}
