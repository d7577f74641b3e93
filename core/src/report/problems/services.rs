//! The problems of a service: missing replicas, crash loops, stopped updates, half-applied deploys, failed or hung jobs, and
//! outdated migrations.

use super::{Problem, Subject};
use crate::{
    data::volumes,
    model::{JobRun, Mode, NodeState, RunState, Service, Task, TaskState, Timestamp, UpdateState},
    plan::{
        dependencies::completion,
        listeners,
        orchestrator::{job::is_between_runs, slot::is_desired, tasks::is_live},
        releases,
    },
    report::{
        explain, limits,
        verdict::replica::{self, Fault, Replica, ReplicaState},
    },
    request::{advice::Advice, second_writers},
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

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
        of_release(view, service, &subject),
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
    let replicas = slots
        .into_values()
        .filter_map(|tasks| Replica::of(view, service, tasks, now));
    let mut wanted =
        replicas.filter(|replica| is_live(&replica.task) || is_desired(view, service, &replica.task.slot));
    let (fault, replica) = wanted.find_map(|replica| match replica.state {
        ReplicaState::Faulty(fault) => Some((fault, replica)),
        _ => None,
    })?;
    let name = &service.spec.name;
    let (kind, reason) = describe_fault(view, service, &replica, fault, now);
    let (running, desired) = explain::counts(view, service);
    let step = if fault == Fault::Paused {
        format!("run `shoal unpause {}`", replica.name(service))
    } else {
        format!("see `shoal service why {name}` and `shoal service logs {name}`")
    };
    let node = replica
        .tasks
        .iter()
        .rev()
        .find_map(|it| view.node(it.node.as_ref()?));
    let broken = node.filter(|it| it.status.state != NodeState::Ready || it.conditions().next().is_some());
    Some(Problem {
        origin: broken.map(|it| Subject::Node(it.name().to_owned())),
        ..subject.has(kind, format!("{running} of {desired} running; {reason}"), step)
    })
}

/// Returns the kind of a replica's problem, and its cause.
fn describe_fault(
    view: &StoreView,
    service: &Service,
    replica: &Replica,
    fault: Fault,
    now: Timestamp,
) -> (&'static str, String) {
    let task = &replica.task;
    let missing = if service.spec.mode.is_job() && fault == Fault::Ended {
        "job-failed"
    } else {
        "replicas-missing"
    };
    match fault {
        Fault::Failing | Fault::Unstable => {
            let error = replica.last_failure().and_then(|last| last.status.error.clone());
            (
                "crash-loop",
                error.unwrap_or_else(|| "its process keeps exiting".to_owned()),
            )
        }
        Fault::Unhealthy => ("unhealthy", "a replica fails its health check".to_owned()),
        Fault::Paused => ("paused", "a replica's processes are frozen".to_owned()),
        Fault::Deaf(port) => (
            "route-failing",
            format!("a replica {}", listeners::describe(port)),
        ),
        Fault::Ended if task.status.state == TaskState::Complete => (
            missing,
            "a replica has exited with code 0, but its clients need it to keep running".to_owned(),
        ),
        Fault::Ended if replica.has_predecessor() => (
            missing,
            format!("a replica's successor {}", replica::describe(task)),
        ),
        Fault::Blocked if task.status.state == TaskState::Running => {
            ("port-taken", task.status.message.clone())
        }
        Fault::Ended | Fault::Blocked | Fault::Stalled => (
            missing,
            explain::describe_slot(view, &replica.tasks, now).unwrap_or_default(),
        ),
    }
}

/// Reports the services that still run the release from which this one was rolled back.
fn of_release(view: &StoreView, service: &Service, subject: &Subject) -> Option<Problem> {
    let others = releases::left_behind(view, service);
    let stack = &view.stack(service.stack.as_ref()?)?.spec.name;
    (!others.is_empty()).then(|| {
        let cause = format!(
            "it was rolled back, but the rest of its deploy was not: {}",
            others.join(", ")
        );
        subject.has(
            "half-deployed",
            cause,
            format!("deploy a correction, or run `shoal stack rollback {stack}`"),
        )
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
