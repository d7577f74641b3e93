//! Summarises a service's progress for people: its replica count, its waits and its latest failures.

use super::{
    change::ChangeState,
    goals::Examination,
    replica::{Fault, Replica, ReplicaState, describe},
    survey::{Surroundings, Survey},
};
use crate::{
    model::{
        RollbackOrigin, Service, ServiceId, TaskState, Timestamp, UpdateState, Wait, WaitCode, WaitOwner,
        syntax::human_duration,
    },
    plan::{listeners, one_offs, orchestrator::tasks::is_live},
};
use std::collections::BTreeMap;

/// Maximum number of failures that are listed for a service. Its replicas usually fail alike.
const MAX_FAILURES: usize = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceProgress {
    pub service: ServiceId,
    pub name: String,
    pub phase: Phase,
    /// The number of replicas that run the current revision or have completed.
    pub done: u32,
    /// The replica count, such as "1 of 3 running".
    pub count: String,
    /// One entry for each kind of wait, with those that need a user first.
    pub waits: Vec<WaitGroup>,
    /// The failures since the wait began that have not been overcome, and the reason of an automatic rollback.
    pub failures: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Converging,
    RollingBack,
    /// All tasks run, but not yet for the monitor period.
    Monitoring,
    Converged,
}

/// The replicas that wait for the same kind of reason, or the service as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitGroup {
    /// For example "web.1 and 2 more".
    pub subject: String,
    pub reason: String,
    pub needs_user: bool,
}

impl std::fmt::Display for WaitGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.subject, self.reason)
    }
}

pub(super) fn of(
    around: &Surroundings<'_>,
    survey: &Survey<'_>,
    examination: &Examination,
    since: Timestamp,
) -> ServiceProgress {
    let service = survey.service;
    let update = service.update.as_ref();
    let is_rolling_back = update.is_some_and(|update| update.state == UpdateState::RollingBack);
    let done = done(survey).count();
    let phase = match examination.state {
        ChangeState::Done => Phase::Converged,
        _ if is_rolling_back => Phase::RollingBack,
        ChangeState::Failed(_) if done >= survey.desired => Phase::Converged,
        _ if examination.due.is_some() || update.is_some_and(|update| update.monitor_until.is_some()) => {
            Phase::Monitoring
        }
        _ => Phase::Converging,
    };
    let rollback =
        update.filter(|update| is_rolling_back && update.rollback_origin == Some(RollbackOrigin::Updater));
    let rollback = rollback.map(|update| format!("{}: {}", service.spec.name, update.message));
    let unresolved = survey.current().filter(|replica| !is_done(service, replica));
    let failures = unresolved.filter_map(|replica| {
        let last = replica.last_failure().filter(|task| task.status.at >= since)?;
        Some(format!("{}: {}", replica.name(service), describe(last)))
    });
    ServiceProgress {
        service: service.id.clone(),
        name: service.spec.name.clone(),
        phase,
        done: u32::try_from(done).unwrap_or(u32::MAX),
        count: count(around, survey),
        waits: waits(around, survey),
        failures: rollback.into_iter().chain(failures).take(MAX_FAILURES).collect(),
    }
}

/// Returns the most important reason why the service has not reached its goal.
pub(super) fn describe_pending(around: &Surroundings<'_>, survey: &Survey<'_>) -> String {
    let service = survey.service;
    let failing = survey
        .current()
        .filter(|replica| replica.state == ReplicaState::Faulty(Fault::Failing));
    let mut failures = failing.filter_map(|replica| {
        Some(format!(
            "{}: {}",
            replica.name(service),
            describe(replica.last_failure()?)
        ))
    });
    let wait = || waits(around, survey).first().map(ToString::to_string);
    failures
        .next()
        .or_else(wait)
        .unwrap_or_else(|| format!("{}: {}", service.spec.name, count(around, survey)))
}

fn done<'a>(survey: &'a Survey<'_>) -> impl Iterator<Item = &'a Replica> {
    survey
        .current()
        .filter(|replica| is_done(survey.service, replica))
}

fn is_done(service: &Service, replica: &Replica) -> bool {
    match replica.state {
        ReplicaState::Finished => true,
        ReplicaState::Running | ReplicaState::Dormant | ReplicaState::Faulty(Fault::Unstable) => {
            !service.spec.mode.is_job()
        }
        ReplicaState::Starting | ReplicaState::Opening(_) | ReplicaState::Faulty(_) => false,
    }
}

fn count(around: &Surroundings<'_>, survey: &Survey<'_>) -> String {
    let service = survey.service;
    let new = done(survey).count();
    let desired = survey.desired;
    if let Some(schedule) = &service.spec.automation.schedule {
        let state = if service.automation.job.suspended {
            "suspended"
        } else {
            "scheduled"
        };
        return format!("{state} ({})", schedule.cron);
    }
    if let Some((canary, _)) = service.unpromoted_canary() {
        let promotion = match canary.promote_after {
            Some(delay) => format!("promotion after {}", human_duration(delay).to_lowercase()),
            None if new < desired => "waiting for them".to_owned(),
            None => format!("continue with `shoal service promote {}`", service.spec.name),
        };
        return format!("{new} of {desired} canaries running; {promotion}");
    }
    let tasks = around.view.tasks_of_service(&service.id);
    let old = tasks.filter(|task| {
        task.revision != service.revision && task.status.state == TaskState::Running && is_live(task)
    });
    let old = old.count();
    let are_all = |state: ReplicaState| new > 0 && done(survey).all(|replica| replica.state == state);
    if old > 0 {
        format!("{new} of {desired} updated, {} running", new + old)
    } else if are_all(ReplicaState::Dormant) {
        "not started, since the service that it joins is scaled to zero".to_owned()
    } else if service.spec.mode.is_job() || are_all(ReplicaState::Finished) {
        format!("{new} of {desired} completed")
    } else {
        format!("{new} of {desired} running")
    }
}

fn waits(around: &Surroundings<'_>, survey: &Survey<'_>) -> Vec<WaitGroup> {
    let service = survey.service;
    let awaited = one_offs::awaited_run(around.view, service);
    let mut groups = BTreeMap::new();
    for replica in &survey.replicas {
        // Without a wait of its own, a slot may wait for an older task that is still stopping.
        let older = replica.tasks.iter().filter(|task| !task.is_abandoned());
        let wait = [&replica.task]
            .into_iter()
            .chain(older)
            .find_map(|task| task.wait.as_ref());
        let silent = around
            .silent_node(&replica.task)
            .filter(|_node| is_live(&replica.task));
        let (code, reason) = match (silent, replica.state, wait) {
            (Some(node), ..) => (
                Some(WaitCode::NoReadyNode),
                format!("its node {} does not respond", node.name()),
            ),
            (_, ReplicaState::Opening(port) | ReplicaState::Faulty(Fault::Deaf(port)), _) => {
                (None, listeners::describe(port))
            }
            (_, _, Some(wait)) if awaited.is_none() || wait.code != WaitCode::OldTaskStopping => {
                (Some(wait.code), explain_wait(wait))
            }
            _ => continue,
        };
        groups.entry(code).or_insert((replica, reason, 0_usize)).2 += 1;
    }
    let groups = groups
        .into_iter()
        .map(|(code, (replica, reason, count))| WaitGroup {
            subject: match count {
                1 => replica.name(service),
                _ => format!("{} and {} more", replica.name(service), count - 1),
            },
            reason,
            needs_user: code.is_some_and(|code| code.owner() == WaitOwner::User),
        });
    let mut waits = Vec::from_iter(service_wait(around, survey, awaited).into_iter().chain(groups));
    waits.sort_by_key(|wait| !wait.needs_user);
    waits
}

/// Returns the reason for which the service as a whole waits.
fn service_wait(
    around: &Surroundings<'_>,
    survey: &Survey<'_>,
    awaited: Option<&Service>,
) -> Option<WaitGroup> {
    let service = survey.service;
    let update = service.update.as_ref();
    let blocked = update.and_then(|update| update.blocked.as_ref());
    let reason = if let Some(reason) = blocked {
        format!("the update cannot finish: {reason}")
    } else if let Some(one_off) = awaited {
        one_offs::describe_wait(one_off)
    } else if service.awaits_dependencies
        && update.is_some_and(|update| update.state == UpdateState::Updating)
    {
        "the update waits for the service's dependencies".to_owned()
    } else if service.spec.mode.is_global()
        && survey.desired == 0
        && !service.runs_on_request()
        && !service.is_stopped()
    {
        "waiting for an active node that matches the constraints and platforms".to_owned()
    } else {
        around
            .taken_port(service)
            .or_else(|| around.route_problem(service))?
    };
    Some(WaitGroup {
        subject: service.spec.name.clone(),
        reason,
        needs_user: blocked.is_some(),
    })
}

/// Explains a wait in plain words, for progress output.
pub fn explain_wait(wait: &Wait) -> String {
    let reason = match wait.code {
        // The details of these codes are complete messages, such as "waits for db to be healthy".
        WaitCode::Dependency | WaitCode::Hook | WaitCode::ImagePull | WaitCode::NetworkNotReady
            if !wait.detail.is_empty() =>
        {
            return wait.detail.clone();
        }
        WaitCode::Unhealthy => return "waiting for its health check to pass".to_owned(),
        WaitCode::Stopping => return "stopping".to_owned(),
        WaitCode::Unscheduled => "waiting to be scheduled",
        WaitCode::NoReadyNode => "no node is ready",
        WaitCode::InsufficientResources => "no node has enough resources",
        WaitCode::ConstraintUnmet => "no node meets its requirements",
        WaitCode::HostPortTaken => "its host port is in use on every eligible node",
        WaitCode::MaxReplicasReached => "every eligible node runs the maximum number of replicas",
        WaitCode::VolumeNode => "waiting for its data",
        WaitCode::NodeNotTaken => "waiting for its node to accept it",
        WaitCode::RestartDelay => "waiting to restart",
        WaitCode::Dependency => "waiting for a dependency",
        WaitCode::OldTaskStopping => "waiting for the previous task to stop",
        WaitCode::Hook => "running its post_start hooks",
        WaitCode::ImagePull => "pulling its image",
        WaitCode::NoAddress => "waiting for a free IP address",
        WaitCode::PortTaken => "a port cannot be published",
        WaitCode::NetworkNotReady => "waiting for the node's network",
    };
    match wait.detail.as_str() {
        "" => reason.to_owned(),
        detail => format!("{reason}: {detail}"),
    }
}
