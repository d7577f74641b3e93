//! Waits for containers to start, and fails where Compose does: if one cannot start, or a dependency is not met.

use super::containers::{Container, ProjectState, State, watch_until};
use crate::{commands::stack::destination::Destination, failure::hinted};
use anyhow::{Result, bail};
use shoal_core::model::{Dependency, Service, StartCondition, Task, TaskState, WaitCode, WaitOwner};
use std::time::{Duration, Instant};

/// How long to wait on a problem that only a user can fix. A node that has just started may not be ready yet.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a container without a health check must keep running to count as healthy, as in Compose.
const SETTLING_TIME: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(in crate::commands::stack) enum Goal<'a> {
    /// Every process has started, even if it has exited since.
    Started,
    /// Every process runs and passes its health check, within an optional time limit.
    Healthy(Option<Duration>),
    /// The processes have started, and meet the dependencies of a service that is about to run.
    Meets(&'a [Dependency]),
}

pub(in crate::commands::stack) async fn wait(
    destination: &Destination,
    services: &[Service],
    goal: Goal<'_>,
) -> Result<()> {
    let start = Instant::now();
    let mut blocked_since = None;
    let mut ready_since = None;
    let examine = |state: &ProjectState| {
        if state.services().count() < services.len() {
            bail!("a service was removed while this command waited for it");
        }
        let Some(pending) = find_pending(state, goal)? else {
            let is_unproven = matches!(goal, Goal::Healthy(_))
                && state.containers_of(services).iter().any(Container::is_unchecked)
                && ready_since.get_or_insert_with(Instant::now).elapsed() < SETTLING_TIME;
            return Ok((!is_unproven).then_some(()));
        };
        ready_since = None;
        if let Goal::Healthy(Some(limit)) = goal
            && start.elapsed() > limit
        {
            bail!("{pending} is not ready after {} s", limit.as_secs());
        }
        let blocked = state
            .services()
            .find_map(|service| describe_blockage(state, service));
        blocked_since = blocked
            .as_ref()
            .map(|_| blocked_since.unwrap_or_else(Instant::now));
        if let Some(reason) = blocked
            && blocked_since.is_some_and(|since: Instant| since.elapsed() > BLOCKED_TIMEOUT)
        {
            bail!("{reason}");
        }
        Ok(None)
    };
    let result = watch_until(&destination.connection, services, examine).await;
    result.map_err(|error| {
        hinted(
            format!("{error:#}"),
            "See `shoal compose ps --all` and `shoal compose logs`.",
        )
    })
}

/// Returns the name of a service that has not reached the goal, or fails if one cannot.
fn find_pending(state: &ProjectState, goal: Goal<'_>) -> Result<Option<String>> {
    let extra = match goal {
        Goal::Meets(dependencies) => dependencies,
        Goal::Started | Goal::Healthy(_) => &[],
    };
    let mut pending = None;
    for dependency in state
        .services()
        .flat_map(|service| &service.spec.depends_on)
        .chain(extra)
    {
        let other = state
            .services()
            .find(|other| other.spec.name == dependency.service && !other.runs_on_request());
        if let Some(other) = other
            && !is_met(state, other, dependency.condition)?
        {
            pending.get_or_insert(&other.spec.name);
        }
    }
    for service in state.services().filter(|service| !service.runs_on_request()) {
        let needs_health = matches!(goal, Goal::Healthy(_)) && !state.is_awaited(service);
        let condition = if !needs_health {
            StartCondition::Started
        } else if service.spec.mode.is_job() {
            StartCondition::Completed
        } else {
            StartCondition::Healthy
        };
        if !is_met(state, service, condition)? {
            pending.get_or_insert(&service.spec.name);
        }
    }
    Ok(pending.cloned())
}

/// Returns whether all replicas meet the condition. Fails if one of them cannot.
fn is_met(state: &ProjectState, service: &Service, condition: StartCondition) -> Result<bool> {
    let containers = state.containers(&service.id);
    let mut count = 0;
    for container in containers.iter().filter(|container| container.is_current()) {
        check_start(state, container)?;
        count += usize::from(meets(container, condition)?);
    }
    let desired = match service.spec.mode.replicas() {
        // A job may run its completions one after another.
        Some(replicas) if service.spec.mode.is_job() && condition == StartCondition::Started => {
            usize::from(replicas > 0)
        }
        Some(replicas) => usize::try_from(replicas)?,
        None => containers.len().max(1),
    };
    let is_leaving =
        |task: &Task| !task.is_wanted() && !task.status.state.is_terminal() && !task.is_abandoned();
    let live = state.tasks(&service.id).filter(|task| task.is_wanted()).count();
    let has_surplus = !service.spec.mode.is_job() && service.spec.mode.replicas().is_some() && live > desired;
    Ok(
        count >= desired
            && !service.is_stopped()
            && !has_surplus
            && !state.tasks(&service.id).any(is_leaving),
    )
}

fn meets(container: &Container<'_>, condition: StartCondition) -> Result<bool> {
    let name = container.name();
    let code = container.exit_code();
    let state = container.state();
    let is_published = container
        .task
        .wait
        .as_ref()
        .is_none_or(|wait| wait.code != WaitCode::PortTaken);
    match condition {
        _ if state == State::Paused => {
            bail!("container {name} is paused; `shoal compose unpause` resumes it")
        }
        StartCondition::Started => Ok(state != State::Created && is_published),
        StartCondition::Completed if container.task.status.state == TaskState::Complete => Ok(true),
        StartCondition::Healthy if container.health() == "unhealthy" => {
            bail!("container {name} is unhealthy")
        }
        StartCondition::Healthy if container.service.spec.mode.is_job() && code == Some(0) => Ok(true),
        StartCondition::Healthy if container.has_ended() => {
            bail!("container {name} has exited with code {}", code.unwrap_or(1))
        }
        StartCondition::Completed if container.has_ended() => bail!(
            "{name} did not complete successfully: exit code {}",
            code.unwrap_or(1)
        ),
        StartCondition::Healthy => Ok(container.task.is_healthy() && is_published),
        StartCondition::Completed => Ok(false),
    }
}

/// Fails if the container's process could not be started, even if the restart policy tries again.
fn check_start(state: &ProjectState, container: &Container<'_>) -> Result<()> {
    let newest = container.task;
    let is_attempt = |task: &&Task| {
        let is_previous = task.sequence + 1 == newest.sequence && !newest.status.has_run();
        task.slot == newest.slot
            && task.revision == newest.revision
            && !task.dismissed
            && (task.id == newest.id || is_previous)
    };
    let mut attempts = state.tasks(&newest.service).filter(is_attempt);
    match attempts.find(|task| {
        matches!(task.status.state, TaskState::Rejected | TaskState::Failed) && !task.status.has_run()
    }) {
        Some(task) => bail!(
            "container {} cannot start: {}",
            container.name(),
            task.status.error.as_deref().unwrap_or_default()
        ),
        None => Ok(()),
    }
}

/// Describes a wait or a paused update that only a user can end.
fn describe_blockage(state: &ProjectState, service: &Service) -> Option<String> {
    use shoal_core::model::UpdateState::{Paused, RollbackPaused};
    let name = &service.spec.name;
    let paused = service
        .update
        .as_ref()
        .filter(|update| matches!(update.state, Paused | RollbackPaused));
    let mut waits = state
        .tasks(&service.id)
        .filter(|task| task.is_wanted())
        .filter_map(|task| task.wait.as_ref());
    let wait = waits.find(|wait| wait.code.owner() == WaitOwner::User);
    let waiting = wait.map(|wait| format!("{name} waits: {}: {}", wait.code.name(), wait.detail));
    waiting.or(paused.map(|update| format!("the update of {name} is paused: {}", update.message)))
}
