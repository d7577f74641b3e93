//! Sums up the state of a service, a stack or a node in a word, for the dashboard.
//!
//! A service that has a [problem](super::problems) is never shown as healthy.

use super::{explain, problems};
use crate::{
    model::{Availability, Node, NodeState, Service, Stack, Timestamp, UpdateState},
    plan::{canary, orchestrator::tasks::is_live},
    store::StoreView,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

pub fn of_service(view: &StoreView, service: &Service, now: Timestamp) -> Verdict {
    let ((running, wanted), completed) = (explain::counts(view, service), explain::completed(view, service));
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
        Some("update-paused") => (Tone::Bad, "Update paused"),
        Some("job-failed") => (Tone::Bad, "Run failed"),
        Some("job-hung") => (Tone::Bad, "Run hung"),
        Some(_) => (Tone::Warn, "Needs attention"),
        None if service.removal.is_some() => (Tone::Idle, "Removing"),
        None if desired == 0 && service.automation.job.suspended => (Tone::Idle, "Suspended"),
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
        None => (Tone::Good, "Healthy"),
    };
    Verdict {
        tone,
        label,
        running,
        desired,
    }
}

/// Adds up the counts of a stack's services, and takes the most urgent of their states.
pub fn of_stack(stack: &Stack, services: &[Verdict]) -> Verdict {
    let sum = |count: fn(&Verdict) -> u32| services.iter().map(count).fold(0, u32::saturating_add);
    let (running, desired) = (sum(|service| service.running), sum(|service| service.desired));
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
    Verdict {
        tone,
        label,
        running: 0,
        desired: 0,
    }
}
