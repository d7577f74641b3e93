//! The problems of a service: missing replicas, crash loops, stopped updates, failed or hung jobs, and outdated migrations.

use super::{Problem, Subject};
use crate::{
    data::volumes,
    model::{
        JobRun, Mode, NodeState, RunState, Service, Task, TaskReason, TaskState, Timestamp, UpdateState,
        WaitCode,
    },
    plan::{
        dependencies::completion,
        orchestrator::{
            job::is_between_runs,
            slot::{SlotState, is_desired, state_of},
            tasks::{is_live, is_unplaceable},
        },
        restart,
    },
    report::{explain, limits},
    request::{advice::Advice, second_writers},
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

/// A task that has not reached its next state in this time has stalled. It allows for a large image.
const STALL_TIME: Duration = Duration::from_secs(5 * 60);

/// A running replica is still in a crash loop if it has failed this often within the window.
const CRASHES: usize = 3;
const CRASH_WINDOW: Duration = Duration::from_secs(5 * 60);

/// A service that succeeds and is restarted after such a delay is a periodic job in Swarm's style.
const PERIODIC_DELAY: Duration = Duration::from_secs(30);

/// A run is hung once it has made a scheduled time be skipped, and has lasted this long and twice as long as any recent one.
const MIN_HUNG_TIME: Duration = Duration::from_secs(60);

/// How long a stop or restart may wait for its turn. That covers a rolling update of a few replicas.
const MAX_PENDING_TIME: Duration = Duration::from_secs(300);

/// Returns a service's problems, the most severe first. A standalone container's only problem is a crash loop.
pub fn of_service(view: &StoreView, service: &Service, now: Timestamp) -> Vec<Problem> {
    if service.removal.is_some() {
        return Vec::new();
    }
    let subject = Subject::Service(service.spec.name.clone());
    let found = [
        of_replicas(view, service, &subject, now),
        of_runs(view, service, &subject, now),
        of_update(view, service, &subject),
        completion::outdated_data(view, service).map(|data| {
            let cause = format!("it has not run on the present {} {data}", volumes::noun(&data));
            subject.has(
                "migration-outdated",
                cause,
                "deploy the stack again, which repeats it",
            )
        }),
        of_limits(view, service, &subject),
        of_pending(view, service, &subject, now),
    ];
    found
        .into_iter()
        .flatten()
        .filter(|it| service.spec.own.is_none() || it.kind == "crash-loop")
        .collect()
}

/// Reports a stop or restart that has waited long for its turn. Its client may be gone.
fn of_pending(view: &StoreView, service: &Service, subject: &Subject, now: Timestamp) -> Option<Problem> {
    let change = service
        .pending
        .as_ref()
        .filter(|change| now.since(change.since) > MAX_PENDING_TIME)?;
    let earlier = change.after.iter().filter_map(|id| view.service(id));
    let names = Vec::from_iter(earlier.map(|other| other.spec.name.as_str())).join(", ");
    let cause = format!("its {} waits for that of {names}", change.action.noun());
    let step = "see `shoal service why` of those services; any other change of this service cancels the wait";
    Some(subject.has("change-pending", cause, step))
}

fn of_limits(view: &StoreView, service: &Service, subject: &Subject) -> Option<Problem> {
    let tasks = view.tasks_of_service(&service.id).filter(|task| is_live(task));
    let nodes = tasks.filter_map(|task| Some(&**view.node(task.node.as_ref()?)?));
    let (node, report) = limits::first_ignored(&service.spec, nodes)?;
    let cause = format!("on node {}, {}", node.name(), report.what);
    Some(subject.has("limit-ignored", cause, &report.remedy))
}

fn of_replicas(view: &StoreView, service: &Service, subject: &Subject, now: Timestamp) -> Option<Problem> {
    if is_between_runs(service) || service.is_stopped() {
        return None;
    }
    let slots = explain::by_slot(view, service);
    let has_node = |tasks: &Vec<Arc<Task>>| {
        tasks
            .iter()
            .any(|it| is_live(it) || is_desired(view, service, &it.slot))
    };
    if service.spec.mode == Mode::Global && !service.awaits_dependencies && !slots.values().any(has_node) {
        let cause = "no active node matches its constraints and platforms";
        return Some(subject.has(
            "replicas-missing",
            cause,
            "see `shoal node ls`, or change the constraints",
        ));
    }
    let (kind, tasks) = slots
        .values()
        .find_map(|tasks| Some((slot_fault(view, service, tasks, now)?, tasks)))?;
    let error = || tasks.iter().rev().find_map(|it| it.status.error.clone());
    let reason = match kind {
        "crash-loop" => error().unwrap_or_else(|| "its process keeps exiting".to_owned()),
        "unhealthy" => "a replica fails its health check".to_owned(),
        _ => explain::describe_slot(view, tasks, now).unwrap_or_default(),
    };
    let name = &service.spec.name;
    let (running, desired) = explain::counts(view, service);
    let step = format!("see `shoal service why {name}` and `shoal service logs {name}`");
    let node = tasks.iter().rev().find_map(|it| view.node(it.node.as_ref()?));
    let broken = node.filter(|it| it.status.state != NodeState::Ready || it.conditions().next().is_some());
    Some(Problem {
        origin: broken.map(|it| Subject::Node(it.name().to_owned())),
        ..subject.has(kind, format!("{running} of {desired} running; {reason}"), step)
    })
}

/// Returns the kind of a slot's problem. `tasks` are the slot's, oldest first.
fn slot_fault(
    view: &StoreView,
    service: &Service,
    tasks: &[Arc<Task>],
    now: Timestamp,
) -> Option<&'static str> {
    let Some(task) = tasks.iter().rfind(|task| is_live(task)) else {
        let last = tasks.last()?;
        let has_failed = last.status.state != TaskState::Complete
            && state_of(view, tasks.iter()) == SlotState::Ended
            && is_desired(view, service, &last.slot);
        return has_failed.then_some(if service.spec.mode.is_job() {
            "job-failed"
        } else {
            "replicas-missing"
        });
    };
    let is_crash = |old: &&Arc<Task>| {
        old.revision == task.revision
            && matches!(old.status.state, TaskState::Failed | TaskState::Rejected)
            && !restart::was_lost(old)
            && now.since(old.status.at) < CRASH_WINDOW
    };
    let is_running = task.status.state == TaskState::Running;
    // A replica that was lost with its node waits for a service that may have been lost too.
    let is_stranded = task
        .wait
        .as_ref()
        .is_some_and(|wait| wait.code == WaitCode::Dependency)
        && tasks
            .iter()
            .filter_map(|old| view.node(old.node.as_ref()?))
            .any(|node| node.status.state == NodeState::Down);
    let is_blocked = is_stranded
        || is_unplaceable(task)
        || task
            .wait
            .as_ref()
            .is_some_and(|it| it.code == WaitCode::VolumeNode);
    let spec = &service.spec.task;
    let has_succeeded = tasks
        .iter()
        .rfind(|it| !is_live(it))
        .is_some_and(|it| it.status.state == TaskState::Complete);
    let is_periodic = has_succeeded && spec.restart.delay >= Some(PERIODIC_DELAY);
    if task.status.reason == Some(TaskReason::CheckFailing) && spec.container.keeps_files() {
        Some("unhealthy")
    } else if is_blocked && !is_held(view, task) {
        Some("replicas-missing")
    } else if (task.restarts.streak > 0 && !is_running && !is_periodic)
        || tasks.iter().filter(is_crash).count() >= CRASHES
    {
        Some("crash-loop")
    } else {
        let since = task.status.at.max(task.not_before.unwrap_or_default());
        let start_period = spec.container.health.as_ref().and_then(|it| it.start_period);
        let limit = STALL_TIME.max(start_period.unwrap_or_default());
        (!is_running && !task.is_dormant() && now.since(since) > limit).then_some("replicas-missing")
    }
}

/// Returns whether the task waits for a backup, restore or move of its data.
fn is_held(view: &StoreView, task: &Task) -> bool {
    let mut operations = view.volume_operations().filter(|it| it.holds_tasks());
    operations.any(|it| {
        volumes::locations(view, task)
            .iter()
            .any(|data| it.involves(&data.volume, &data.node))
    })
}

fn of_runs(view: &StoreView, service: &Service, subject: &Subject, now: Timestamp) -> Option<Problem> {
    let name = &service.spec.name;
    let job = &service.automation.job;
    if !service.is_scheduled() || job.suspended {
        return None;
    }
    let completed = job.runs.iter().filter(|it| it.state == RunState::Completed);
    let longest = completed
        .filter_map(|it| Some(it.finished_at?.since(it.started_at)))
        .max();
    if let Some(run) = job.active_run()
        && job
            .last_skipped
            .as_ref()
            .is_some_and(|it| it.due > run.started_at)
        && now.since(run.since) > MIN_HUNG_TIME.max(longest.unwrap_or_default().saturating_mul(2))
    {
        let cause = format!("run {} has not ended, so later runs are skipped", run.number);
        return Some(subject.has(
            "job-hung",
            cause,
            Advice::StopJob(service).offer(view, "run ", ", and ") + "give the job a timeout",
        ));
    }
    let last = job.runs.iter().rfind(|it| it.state != RunState::Running)?;
    let has_replaced_last =
        |next: &JobRun| last.state == RunState::Stopped && last.finished_at == Some(next.started_at);
    if job
        .active_run()
        .is_some_and(|next| next.due.is_some() && has_replaced_last(next))
    {
        let cause = format!("run {} had not ended when the next one replaced it", last.number);
        return Some(subject.has("job-hung", cause, format!("see `shoal service logs {name}`")));
    }
    (last.state == RunState::Failed).then(|| {
        let repetition = Advice::RunJob(service).offer(view, ", and repeat it with ", "");
        let step = format!("see `shoal service logs {name}`{repetition}");
        subject.has(
            "job-failed",
            format!("run {}: {}", last.number, last.message),
            step,
        )
    })
}

fn of_update(view: &StoreView, service: &Service, subject: &Subject) -> Option<Problem> {
    let name = &service.spec.name;
    let update = service.update.as_ref()?;
    matches!(update.state, UpdateState::Paused | UpdateState::RollbackPaused).then(|| {
        let remedy = second_writers::check_rollback(view, service)
            .err()
            .and_then(|conflict| conflict.hint);
        let remedy = remedy.unwrap_or_else(|| {
            let rollback = Advice::RollBack(service).offer(view, "", " or ");
            format!("run {rollback}`shoal service resume {name}`")
        });
        subject.has(
            "update-paused",
            &update.message,
            format!("deploy a correction, or {remedy}"),
        )
    })
}
