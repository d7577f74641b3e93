//! Runs, stops, suspends and resumes jobs, starts a rebalance, and stores the autoscaler's decisions.

use super::{
    Response,
    service::{self, ServiceUpdate},
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        AutomationStatus, JobSchedule, JobStatus, Mode, Overlap, RestartCondition, RunState, ScaleStep,
        Service, ServiceId, ServiceSpec, WallTime,
    },
    plan::{canary, dependencies, orchestrator::sharing, rebalancer},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object, resolve},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AutomationChange {
    Job {
        reference: String,
        action: JobAction,
    },
    Rebalance {
        reference: String,
    },
    /// Changes the count of an autoscaled service, unless it is no longer `from`.
    Scale {
        service: ServiceId,
        from: u32,
        to: u32,
        reason: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobAction {
    Run,
    Stop,
    Suspend,
    Resume,
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &AutomationChange) -> PlanResult<Response> {
    let view = tx.base();
    match change {
        AutomationChange::Job { reference, action } => {
            change_job(tx, resolve::service(view, reference)?, *action)?;
        }
        AutomationChange::Rebalance { reference } => {
            let mut next = Service::clone(resolve::service(view, reference)?);
            rebalancer::check_movable(view, &next)?;
            let mut status = next
                .active_rebalance()
                .cloned()
                .unwrap_or_else(|| rebalancer::starting(&next, false, tx.now));
            status.automatic = false;
            next.automation.rebalance = Some(status);
            tx.put(next);
        }
        AutomationChange::Scale {
            service,
            from,
            to,
            reason,
        } => {
            if let Some(service) = view
                .service(service)
                .filter(|it| it.spec.mode.replicas() == Some(*from) && !it.is_stopped())
                && service
                    .spec
                    .automation
                    .autoscale
                    .is_some_and(|spec| spec.clamp(*to) == *to)
                && (*to > 0 || !canary::shares_requests(service))
            {
                let mut next = Service::clone(service);
                next.spec.mode = Mode::Replicated { replicas: *to };
                next.automation.scaled = Some(ScaleStep {
                    from: *from,
                    to: *to,
                    reason: reason.clone(),
                    at: tx.wall,
                });
                tx.put(next);
            }
        }
    }
    Ok(Response::Done)
}

/// Gives an autoscaled spec the service's current count, and returns the status that matches the spec.
pub(super) fn adopt_spec(spec: &mut ServiceSpec, old: Option<&Service>, wall: WallTime) -> AutomationStatus {
    let mut status = old.map(|old| old.automation.clone()).unwrap_or_default();
    match (spec.automation.autoscale, &mut spec.mode) {
        (Some(autoscale), Mode::Replicated { replicas }) => {
            *replicas = autoscale.clamp(old.and_then(|old| old.spec.mode.replicas()).unwrap_or(*replicas));
        }
        _ => status.scaled = None,
    }
    // Docker's clients send `any` by default, which would repeat a failed run without end.
    if let Some(old) = old.filter(|old| old.is_scheduled() && !spec.docker_spec.is_empty())
        && spec.task.restart.condition == RestartCondition::Any
    {
        spec.task.restart.condition = old.spec.task.restart.condition;
    }
    status.job.on_demand =
        spec.automation.schedule.is_none() && spec.mode.is_job() && old.is_some_and(Service::runs_on_request);
    let cron = |spec: &ServiceSpec| {
        spec.automation
            .schedule
            .as_ref()
            .map(|schedule| schedule.cron.clone())
    };
    match cron(spec) {
        None => status
            .job
            .end_run(RunState::Stopped, "the schedule was removed", wall),
        // A new schedule has missed nothing.
        new if new != old.and_then(|old| cron(&old.spec)) => {
            status.job.handled_until = status.job.handled_until.max(wall);
        }
        Some(_) => {}
    }
    status
}

/// Lets the jobs run that waited for a user, if other services now wait for them to complete.
pub(super) fn release_awaited_jobs(tx: &mut Transaction<'_>) {
    let written = tx.changes().filter_map(|change| match change {
        Change::Put(Object::Service(service)) => Some(service),
        Change::Put(_) | Change::Delete(_) => None,
    });
    let awaited = written.flat_map(|service| {
        let others = service
            .spec
            .depends_on
            .iter()
            .filter_map(|other| tx.view.service_by_name(&other.service));
        others.chain([service])
    });
    let released =
        awaited.filter(|job| job.automation.job.on_demand && dependencies::is_awaited(&tx.view, job));
    for mut job in Vec::from_iter(released.map(|job| Service::clone(job))) {
        job.automation.job.on_demand = false;
        tx.put(job);
    }
}

/// Starts a service that is scaled to zero, so that a broken revision fails its update and not a later request.
pub(super) fn wake_for_update(service: &mut Service, wall: WallTime) {
    let is_asleep = service.spec.mode.replicas() == Some(0) && !service.is_stopped();
    if service.spec.automation.autoscale.is_some() && is_asleep {
        service.spec.mode = Mode::Replicated { replicas: 1 };
        service.automation.scaled = Some(ScaleStep {
            from: 0,
            to: 1,
            reason: "the new revision is tested".to_owned(),
            at: wall,
        });
    }
}

/// Starts the sleeping services whose sidecars the transaction updates, for the same reason.
pub(super) fn wake_for_sidecars(tx: &mut Transaction<'_>) {
    let owners = tx.changes().filter_map(|change| {
        let Change::Put(Object::Service(new)) = change else {
            return None;
        };
        let is_updated = tx
            .base()
            .service(&new.id)
            .is_some_and(|old| old.revision != new.revision)
            && !new.spec.mode.is_job();
        sharing::chain(&tx.view, new)
            .pop()
            .filter(|owner| is_updated && owner.stack == new.stack)
            .cloned()
    });
    for owner in Vec::from_iter(owners) {
        let mut next = Service::clone(&owner);
        wake_for_update(&mut next, tx.wall);
        if next != *owner {
            tx.put(next);
        }
    }
}

pub(super) fn wake_for_canaries(service: &mut Service, wall: WallTime) {
    if canary::shares_requests(service) {
        wake_for_update(service, wall);
    }
}

/// Returns the error for an attempt to set the count of an autoscaled service.
pub(super) fn manual_scaling_error(spec: &ServiceSpec) -> Option<Rejection> {
    let autoscale = spec.automation.autoscale?;
    let message = format!(
        "the autoscaler sets the replica count of service {:?}, between {} and {}",
        spec.name, autoscale.min, autoscale.max
    );
    Some(
        Rejection::new(RejectionCode::Invalid, message)
            .with_hint("use `shoal service update` with --autoscale-min, --autoscale-max or --no-autoscale"),
    )
}

fn change_job(tx: &mut Transaction<'_>, job: &Service, action: JobAction) -> PlanResult<()> {
    let invalid = |problem: &str| {
        Rejection::new(
            RejectionCode::Invalid,
            format!("service {:?} {problem}", job.spec.name),
        )
    };
    match &job.spec.automation.schedule {
        _ if !job.spec.mode.is_job() => {
            Err(invalid("is not a job").with_hint("`shoal job ls` lists the jobs"))
        }
        Some(schedule) => {
            let mut next = job.clone();
            apply_action(tx, &mut next.automation.job, schedule, action).map_err(invalid)?;
            if next != *job {
                tx.put(next);
            }
            Ok(())
        }
        None if action == JobAction::Run => {
            let update = ServiceUpdate {
                spec: &job.spec,
                force: true,
            };
            service::update(tx, job.id.as_str(), job.meta.version, &update).map(drop)
        }
        None => Err(invalid("has no schedule")),
    }
}

fn apply_action(
    tx: &Transaction<'_>,
    status: &mut JobStatus,
    schedule: &JobSchedule,
    action: JobAction,
) -> Result<(), &'static str> {
    let is_active = status.active_run().is_some();
    match action {
        JobAction::Run if is_active && schedule.overlap == Overlap::Skip => {
            return Err("has an active run; wait for it, or end it with `shoal job stop`");
        }
        JobAction::Run => status.start_run(None, tx.now, tx.wall),
        JobAction::Stop if !is_active => return Err("has no active run"),
        JobAction::Stop => status.end_run(RunState::Stopped, "stopped by a user", tx.wall),
        JobAction::Suspend => status.suspended = true,
        JobAction::Resume => {
            // This also repairs a schedule that a wrong clock has advanced into the future.
            if std::mem::take(&mut status.suspended) || status.handled_until > tx.wall {
                status.handled_until = tx.wall;
            }
        }
    }
    Ok(())
}
