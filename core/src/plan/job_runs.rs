//! Starts, skips and ends the runs of scheduled jobs.
//!
//! One change of the service both starts a run and marks its time as handled, so a new leader cannot repeat or miss
//! it. The job orchestrator then creates the run's tasks.

use crate::{
    model::{
        JobRun, JobSchedule, JobStatus, Overlap, RunState, Service, SkippedRun, TaskState, Timestamp,
        WallTime,
        calendar::{Calendar, format_utc},
    },
    plan::{
        draft::Draft,
        orchestrator::{
            job::{JobSlots, current_run_tasks, in_current_run},
            tasks::{TaskNode, task_node},
        },
    },
    store::StoreView,
};
use std::{collections::BTreeSet, time::Duration};

/// The number of runs that keep their record and their logs.
const RUNS_KEPT: usize = 5;

/// Timers use cluster time. The wall clock is read at least this often, in case it has jumped.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);

/// A run may be this late regardless of `catch_up`, so that an election loses none.
const MIN_CATCH_UP: Duration = Duration::from_secs(30);

/// How long a task on a node that is down is assumed to keep running, unless the schedule has a timeout.
const LOST_RUN_DURATION: Duration = Duration::from_secs(3600);

/// Advances the job's schedule, and returns when to do so again.
///
/// Nodes may not have reported to a new leader before `reports_due`. Until then a run that appears active may have
/// ended, so the overlap policy is not applied.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &JobSlots,
    reports_due: Timestamp,
) -> Option<Timestamp> {
    let schedule = service.spec.automation.schedule.as_ref()?;
    let mut status = service.automation.job.clone();
    let now = draft.now;
    let wall = draft.wall;
    let deadline = |status: &JobStatus| {
        Some(
            status
                .active_run()?
                .since
                .after(schedule.timeout?)
                .max(reports_due),
        )
    };
    if status.active_run().is_some() && slots.is_idle(draft.view(), service) {
        match failure(draft.view(), service) {
            Some(message) => status.end_run(RunState::Failed, &message, wall),
            None => status.end_run(RunState::Completed, "", wall),
        }
    } else if deadline(&status).is_some_and(|at| at <= now) {
        let message = format!("timed out after {:?}", schedule.timeout.unwrap_or_default());
        status.end_run(RunState::Failed, &message, wall);
    }
    let calendar = if status.suspended || service.is_stopped() || service.removal.is_some() {
        None
    } else {
        schedule.cron.calendar().ok()
    };
    let next = calendar.and_then(|calendar| {
        if status.active_run().is_some() && now < reports_due {
            return Some(reports_due);
        }
        let overlapped = || overlapped_run(draft.view(), service, schedule, now);
        handle_due(&mut status, (schedule, &calendar), overlapped, now, wall);
        Some(
            now.after(
                calendar
                    .next_after(status.handled_until)?
                    .since(wall)
                    .min(CLOCK_INTERVAL),
            ),
        )
    });
    let retry_at = next.into_iter().chain(deadline(&status)).min();
    if status != service.automation.job {
        let mut next = service.clone();
        next.automation.job = status;
        draft.put_service(next);
    }
    retry_at
}

impl JobStatus {
    /// Starts a run, which replaces an active one.
    pub(crate) fn start_run(&mut self, due: Option<WallTime>, now: Timestamp, wall: WallTime) {
        let number = self.last_number() + 1;
        self.end_run(RunState::Stopped, &format!("replaced by run {number}"), wall);
        self.runs.push(JobRun {
            number,
            due,
            state: RunState::Running,
            message: String::new(),
            since: now,
            started_at: wall,
            finished_at: None,
        });
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_KEPT));
    }

    /// Ends the active run, if there is one.
    pub(crate) fn end_run(&mut self, state: RunState, message: &str, wall: WallTime) {
        if let Some(run) = self.runs.last_mut().filter(|run| run.state == RunState::Running) {
            (run.state, run.message, run.finished_at) = (state, message.to_owned(), Some(wall));
        }
    }
}

/// Starts or skips the latest run that is due. Earlier ones are skipped.
fn handle_due(
    status: &mut JobStatus,
    (schedule, calendar): (&JobSchedule, &Calendar),
    overlapped: impl FnOnce() -> Option<String>,
    now: Timestamp,
    wall: WallTime,
) {
    let Some(first) = calendar
        .next_after(status.handled_until)
        .filter(|first| *first <= wall)
    else {
        return;
    };
    let due = calendar.last_until(wall).map_or(first, |last| last.max(first));
    status.handled_until = due;
    let active = status
        .active_run()
        .map(|run| format!("run {} was still active", run.number));
    let obstacle = (schedule.overlap == Overlap::Skip).then(|| active.or_else(overlapped));
    let reason = match obstacle.flatten() {
        _ if status.runs.iter().any(|run| run.due == Some(due)) => {
            "it already ran before the clock went back".to_owned()
        }
        _ if wall.since(due) > schedule.catch_up.max(MIN_CATCH_UP) => {
            format!(
                "missed by more than the catch-up period of {:?}",
                schedule.catch_up
            )
        }
        Some(reason) => reason,
        None => {
            status.start_run(Some(due), now, wall);
            if due == first {
                return;
            }
            format!(
                "missed in an outage or a clock jump; only the latest run, of {}, is caught up",
                format_utc(due)
            )
        }
    };
    status.last_skipped = Some(SkippedRun { due: first, reason });
}

/// Describes an ended run whose task may still be running, because its node has not confirmed its end.
fn overlapped_run(
    view: &StoreView,
    service: &Service,
    schedule: &JobSchedule,
    now: Timestamp,
) -> Option<String> {
    let tasks = view.tasks_of_service(&service.id);
    let mut open =
        tasks.filter(|task| task.status.state >= TaskState::Ready && !task.status.state.is_terminal());
    open.find_map(|task| match task_node(view, task) {
        TaskNode::Up(_) => Some(format!("run {} was still stopping", task.run)),
        TaskNode::Down(node) if now.since(node.status.at) < schedule.timeout.unwrap_or(LOST_RUN_DURATION) => {
            let run = task.run;
            let host = node.name();
            Some(format!(
                "run {run} may still be active on node {host}, which is down; `shoal node rm {host}` ends the wait"
            ))
        }
        TaskNode::Down(_) | TaskNode::Gone => None,
    })
}

/// Returns why a run whose tasks have all ended has not completed.
fn failure(view: &StoreView, service: &Service) -> Option<String> {
    let tasks = view
        .tasks_of_service(&service.id)
        .filter(|task| in_current_run(service, task));
    let slots: BTreeSet<_> = tasks.map(|task| &task.slot).collect();
    if slots.is_empty() && service.spec.mode.is_global() {
        return Some("no active node meets the constraints".to_owned());
    }
    let mut newest = slots
        .into_iter()
        .filter_map(|slot| current_run_tasks(view, service, slot).pop());
    let task = newest.find(|task| task.status.state != TaskState::Complete)?;
    let reason = task
        .status
        .error
        .as_ref()
        .or(task.wait.as_ref().map(|wait| &wait.detail));
    let eviction = match task.network_container {
        Some(_) => "it was stopped with the container whose namespaces it shares",
        None => "it was evicted from its node",
    };
    Some(format!(
        "task {:.12}: {:.500}",
        task.id.as_str(),
        reason.map_or(eviction, String::as_str)
    ))
}
