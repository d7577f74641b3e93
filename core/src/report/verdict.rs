//! Judges changes ([`judge`]), and sums up the state of a service, stack, node, task, backup or certificate in a word.
//!
//! A service is shown as healthy only if it has no [problem](super::problems), and a wait for it would succeed.

mod change;
mod failures;
mod goals;
mod progress;
pub(super) mod replica;
mod survey;

pub use change::{AwaitedChange, ChangeState, ChangeVerdict, Culprit, Failure, Goal, Target, judge};
pub use progress::{Phase, ServiceProgress, WaitGroup, explain_wait};
pub use survey::Surroundings;

use super::{
    explain,
    problems::{self, BackupFault},
};
use crate::{
    model::{
        Availability, BackupStatus, HostCertificate, Node, NodeState, Service, Stack, Task, TaskReason,
        TaskState, Timestamp, UpdateState, WaitOwner, WallTime,
    },
    plan::{canary, orchestrator::tasks::is_live},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Verdict {
    pub tone: Tone,
    pub label: &'static str,
    /// The tasks that run and that should run. One that has finished its work is neither.
    pub running: u32,
    pub desired: u32,
}

/// From the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Warn,
    Busy,
    Good,
    Idle,
}

impl Tone {
    pub fn name(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Busy => "busy",
            Self::Good => "good",
            Self::Idle => "idle",
        }
    }
}

const DOWN: &str = "Down";
const DEGRADED: &str = "Degraded";
const ROUTE_FAILING: &str = "Route failing";

pub fn of_service(around: &Surroundings<'_>, service: &Service) -> Verdict {
    let Surroundings { view, now, .. } = *around;
    let (running, wanted) = explain::counts(view, service);
    let completed = explain::completed(view, service);
    let desired = if service.spec.mode.is_job() || service.spec.own.is_some() {
        let live = view.tasks_of_service(&service.id).filter(|task| is_live(task));
        u32::try_from(live.count()).unwrap_or(u32::MAX)
    } else {
        wanted.saturating_sub(completed)
    };
    let problems = problems::of_service(view, service, now);
    let update = service.update.as_ref().map(|update| update.state);
    let (tone, label) = match problems.first().map(|problem| problem.kind) {
        Some("crash-loop") => (Tone::Bad, "Crash loop"),
        Some("replicas-missing") if running == 0 => (Tone::Bad, DOWN),
        Some("replicas-missing") => (Tone::Warn, DEGRADED),
        Some("unhealthy") => (Tone::Bad, "Unhealthy"),
        Some("paused") => (Tone::Bad, "Paused"),
        Some("route-failing") => (Tone::Bad, ROUTE_FAILING),
        Some("update-paused") => (Tone::Bad, "Update paused"),
        Some("job-failed") => (Tone::Bad, "Run failed"),
        Some("job-hung") => (Tone::Bad, "Run hung"),
        Some(_) => (Tone::Warn, "Needs attention"),
        None if service.removal.is_some() => (Tone::Idle, "Removing"),
        None if running > 0 && around.route_problem(service).is_some() => (Tone::Bad, ROUTE_FAILING),
        None if running > 0 && around.taken_port(service).is_some() => (Tone::Bad, "Port taken"),
        None if service.is_stopped() => (Tone::Idle, "Stopped"),
        None if desired == 0 && service.automation.job.suspended => (Tone::Idle, "Suspended"),
        None if service.automation.job.on_demand => (Tone::Idle, "On demand"),
        None if desired == 0 && service.is_scheduled() => (Tone::Idle, "Scheduled"),
        None if desired == 0 && completed > 0 => (Tone::Idle, "Completed"),
        None if desired == 0 => (Tone::Idle, "Stopped"),
        None if update == Some(UpdateState::RollingBack) => (Tone::Busy, "Rolling back"),
        None if update == Some(UpdateState::Updating) && canary::awaits_user(service) => {
            (Tone::Busy, "Canary ready")
        }
        None if update == Some(UpdateState::Updating) => (Tone::Busy, "Updating"),
        None if running < desired => (Tone::Busy, "Starting"),
        None if service.spec.mode.is_job() => (Tone::Good, "Running"),
        None if service.spec.own.is_none() && !is_ready(around, service) => (Tone::Busy, "Waiting"),
        None => (Tone::Good, "Healthy"),
    };
    Verdict {
        tone,
        label,
        running,
        desired,
    }
}

/// Returns whether a command that waited for the service would succeed, once the monitor period is over.
fn is_ready(around: &Surroundings<'_>, service: &Service) -> bool {
    let target = Target {
        revision: Some(service.revision),
        ..Target::of(service, Goal::Ready)
    };
    let examination = goals::examine(
        around,
        &survey::Survey::of(around, service),
        &target,
        Timestamp::ZERO,
    );
    examination.state == ChangeState::Done || examination.due.is_some()
}

/// Adds up the counts of a stack's services, and takes the most urgent of their states.
pub fn of_stack(stack: &Stack, services: &[Verdict]) -> Verdict {
    let sum = |count: fn(&Verdict) -> u32| services.iter().map(count).fold(0, u32::saturating_add);
    let running = sum(|service| service.running);
    let desired = sum(|service| service.desired);
    let (tone, label) = match services.iter().min_by_key(|service| service.tone) {
        worst if stack.maintenance.is_some() && worst.is_none_or(|worst| worst.tone > Tone::Bad) => {
            (Tone::Warn, "Maintenance")
        }
        Some(worst) if worst.label == DOWN && running > 0 => (worst.tone, DEGRADED),
        Some(worst) if worst.tone != Tone::Idle => (worst.tone, worst.label),
        _ => (Tone::Idle, "Idle"),
    };
    Verdict {
        tone,
        label,
        running,
        desired,
    }
}

pub fn of_node(node: &Node) -> Verdict {
    let (tone, label) = match node.spec.availability {
        _ if node.status.state == NodeState::Down => (Tone::Bad, DOWN),
        _ if node.status.state != NodeState::Ready => (Tone::Warn, "Unknown"),
        _ if node.status.avoided || node.conditions().next().is_some() => (Tone::Bad, "Unhealthy"),
        Availability::Drain => (Tone::Idle, "Drained"),
        Availability::Pause => (Tone::Idle, "Paused"),
        Availability::Active => (Tone::Good, "Ready"),
    };
    without_counts(tone, label)
}

pub fn of_task(task: &Task) -> Verdict {
    let state = task.status.state;
    let needs_user = task
        .wait
        .as_ref()
        .is_some_and(|wait| wait.code.owner() == WaitOwner::User);
    let (tone, label) = match state {
        TaskState::Failed | TaskState::Rejected => (Tone::Bad, state_label(state)),
        TaskState::Running if !is_live(task) => (Tone::Idle, "Stopping"),
        _ if !is_live(task) || state.is_terminal() || task.is_dormant() => (Tone::Idle, state_label(state)),
        _ if task.status.reason == Some(TaskReason::CheckFailing) => (Tone::Bad, "Unhealthy"),
        TaskState::Running if task.status.reason == Some(TaskReason::Paused) => (Tone::Warn, "Paused"),
        _ if needs_user => (Tone::Warn, state_label(state)),
        TaskState::Running => (Tone::Good, state_label(state)),
        _ if task.restarts.streak > 0 => (Tone::Warn, "Restarting"),
        _ => (Tone::Busy, state_label(state)),
    };
    without_counts(tone, label)
}

pub fn of_backup(status: &BackupStatus) -> Verdict {
    let (tone, label) = match BackupFault::of(status) {
        Some(BackupFault::Check) => (Tone::Bad, "Check failed"),
        Some(BackupFault::Backup) => (Tone::Bad, "Backup failed"),
        Some(BackupFault::Stalled) => (Tone::Bad, "Store not responding"),
        Some(BackupFault::Retention) => (Tone::Warn, "Retention failed"),
        Some(BackupFault::Late) => (Tone::Warn, "Backup late"),
        None if status.last.is_some() => (Tone::Good, "Backed up"),
        None => (Tone::Idle, "No backup"),
    };
    without_counts(tone, label)
}

/// Returns `None` if the host has neither a certificate nor a failed order.
pub fn of_certificate(certificate: &HostCertificate, now: WallTime) -> Option<Verdict> {
    let has_failed = !certificate.error.is_empty();
    let (tone, label) = match &certificate.issued {
        None if has_failed => (Tone::Bad, "Failed"),
        None => return None,
        Some(issued) if issued.not_after <= now => (Tone::Bad, "Expired"),
        Some(issued) if has_failed || problems::is_expiring(issued.not_before, issued.not_after, now) => {
            (Tone::Warn, "Valid")
        }
        Some(_) => (Tone::Good, "Valid"),
    };
    Some(without_counts(tone, label))
}

fn without_counts(tone: Tone, label: &'static str) -> Verdict {
    Verdict {
        tone,
        label,
        running: 0,
        desired: 0,
    }
}

fn state_label(state: TaskState) -> &'static str {
    match state {
        TaskState::New => "New",
        TaskState::Pending => "Pending",
        TaskState::Assigned => "Assigned",
        TaskState::Accepted => "Accepted",
        TaskState::Preparing => "Preparing",
        TaskState::Ready => "Ready",
        TaskState::Starting => "Starting",
        TaskState::Running => "Running",
        TaskState::Complete => "Complete",
        TaskState::Shutdown => "Shutdown",
        TaskState::Failed => "Failed",
        TaskState::Rejected => "Rejected",
        TaskState::Remove => "Remove",
        TaskState::Orphaned => "Orphaned",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backups_most_severe_fault_decides() {
        let mut status = BackupStatus::default();
        assert_eq!(of_backup(&status).label, "No backup");
        status.late = true;
        assert_eq!(of_backup(&status).tone, Tone::Warn);
        status.stalled = true;
        assert_eq!(
            of_backup(&status),
            without_counts(Tone::Bad, "Store not responding")
        );
    }
}
