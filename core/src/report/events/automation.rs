//! Derives the events of scheduled runs, autoscaling and rebalancing. Each has a `reason`.

use super::{EventAction, derive::Attributes};
use crate::model::{AutomationStatus, JobStatus, RebalanceStatus, RunState, calendar::format_utc};

pub(super) fn actions(old: &AutomationStatus, new: &AutomationStatus) -> Vec<(EventAction, Attributes)> {
    let mut actions = job_actions(&old.job, &new.job);
    if let Some(step) = &new.scaled
        && new.scaled != old.scaled
    {
        let attributes = [
            ("replicas.old", step.from.to_string()),
            ("replicas.new", step.to.to_string()),
            ("reason", step.reason.clone()),
        ];
        actions.push((EventAction::Autoscale, attributes.into()));
    }
    if let Some(status) = &new.rebalance
        && new.rebalance != old.rebalance
    {
        actions.extend(rebalance_actions(old.rebalance.as_ref(), status));
    }
    actions
}

fn job_actions(old: &JobStatus, new: &JobStatus) -> Vec<(EventAction, Attributes)> {
    let mut actions = Vec::new();
    if let Some(skipped) = &new.last_skipped
        && new.last_skipped != old.last_skipped
    {
        actions.push((
            EventAction::RunSkip,
            [
                ("due", format_utc(skipped.due)),
                ("reason", skipped.reason.clone()),
            ]
            .into(),
        ));
    }
    for run in new.runs.iter().filter(|run| !old.runs.contains(run)) {
        let attributes = |reason: &str| {
            let mut attributes =
                Attributes::from([("run", run.number.to_string()), ("reason", reason.to_owned())]);
            attributes.extend(run.due.map(|due| ("due", format_utc(due))));
            attributes
        };
        if run.number > old.last_number() {
            actions.push((
                EventAction::RunStart,
                attributes(run.due.map_or("requested by a user", |_| "scheduled")),
            ));
        }
        match run.state {
            RunState::Running => {}
            RunState::Completed => {
                actions.push((EventAction::RunComplete, attributes("all tasks have completed")));
            }
            RunState::Failed | RunState::Stopped => {
                actions.push((EventAction::RunFailed, attributes(&run.message)));
            }
        }
    }
    actions
}

fn rebalance_actions(old: Option<&RebalanceStatus>, new: &RebalanceStatus) -> Vec<(EventAction, Attributes)> {
    let end = |action, reason: &str| {
        vec![(
            action,
            [("moves", new.moved.to_string()), ("reason", reason.to_owned())].into(),
        )]
    };
    match new.state {
        RunState::Running if old.is_some_and(|old| old.moving == new.moving) => Vec::new(),
        RunState::Running => Vec::from_iter(new.moving.iter().cloned().map(|(_, step)| {
            let attributes = [
                ("replica", step.replica.to_string()),
                ("from", step.from),
                ("to", step.to),
                ("reason", step.reason),
            ];
            (EventAction::Move, attributes.into())
        })),
        RunState::Completed => end(EventAction::Rebalance, "no further move improves the balance"),
        RunState::Failed | RunState::Stopped => end(EventAction::RebalanceFailed, &new.message),
    }
}
