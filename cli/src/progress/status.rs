//! Summarizes a service's progress for people: its replica count, and what it is waiting for.

use super::{
    service::ServiceProgress,
    task::{explain_wait, is_done},
};
use crate::units::human_duration;
use shoal_core::model::{DesiredState, Mode, Service, Slot, Task, TaskState, UpdateState, Wait, WaitOwner};
use std::{collections::BTreeMap, time::Duration};

/// The progress of one service at one moment.
#[derive(Debug)]
pub(super) struct Status {
    pub(super) name: String,
    pub(super) phase: Phase,
    /// The number of tasks that run the current revision or have completed.
    pub(super) done: usize,
    /// The replica count, such as "1 of 3 running".
    pub(super) count: String,
    /// One entry per wait code, with those that need a user first.
    pub(super) waits: Vec<WaitGroup>,
    /// The last failure of a slot that has not recovered yet.
    failure: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Converging,
    RollingBack,
    /// All tasks run, but not yet for the monitor period.
    Monitoring,
    Converged,
}

/// A group of slots that wait with the same wait code, or the service's update if that is waiting.
#[derive(Debug)]
pub(super) struct WaitGroup {
    /// For example "web.1 and 2 more".
    subject: String,
    pub(super) reason: String,
    needs_user: bool,
}

impl Status {
    /// Returns the final line for the service. Scripts match its format.
    pub(super) fn summary(&self) -> String {
        let suffix = if self.phase < Phase::Monitoring {
            " …"
        } else {
            ""
        };
        format!("{}: {}{suffix}", self.name, self.count)
    }

    /// Returns the replica count with the phase.
    pub(super) fn headline(&self) -> String {
        let phase = match self.phase {
            Phase::Converging | Phase::Converged => "",
            Phase::RollingBack => ", rolling back",
            Phase::Monitoring => ", monitoring for failures",
        };
        format!("{}: {}{phase}", self.name, self.count)
    }

    /// Returns the headline with the most important obstacle, for a terminal.
    pub(super) fn line(&self) -> String {
        let wait = self.waits.first();
        let blocked = wait.filter(|wait| wait.needs_user).map(WaitGroup::line);
        let obstacle = blocked.or_else(|| self.failure.clone());
        match obstacle.or_else(|| wait.map(WaitGroup::line)) {
            Some(obstacle) => format!("{} ({obstacle})", self.headline()),
            None => self.headline(),
        }
    }
}

impl WaitGroup {
    pub(super) fn line(&self) -> String {
        format!("{}: {}", self.subject, self.reason)
    }
}

impl ServiceProgress {
    /// Returns the status, or `None` if the watch has not delivered the service.
    pub(super) fn status(&self, now: Duration) -> Option<Status> {
        let service = self.service.as_ref()?;
        let mut done: Vec<_> = self.newest_tasks().into_values().collect();
        done.retain(|task| {
            is_done(task, service) && task.slot.is_canary() == service.unpromoted_canary().is_some()
        });
        let phase = if self.is_stable(now) {
            Phase::Converged
        } else if self.is_complete() {
            Phase::Monitoring
        } else if (service.update.as_ref()).is_some_and(|update| update.state == UpdateState::RollingBack) {
            Phase::RollingBack
        } else {
            Phase::Converging
        };
        let mut waits: Vec<_> = update_wait(service)
            .into_iter()
            .chain(self.missing_nodes_wait(service))
            .chain(self.task_waits())
            .collect();
        waits.sort_by_key(|wait| !wait.needs_user);
        Some(Status {
            name: service.spec.name.clone(),
            phase,
            done: done.len(),
            count: self.replica_count(service, &done),
            waits,
            failure: self.unresolved_failure(),
        })
    }

    fn replica_count(&self, service: &Service, done: &[&Task]) -> String {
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
                None if u32::try_from(done.len()).is_ok_and(|count| count < canary.replicas) => {
                    "waiting for them".to_owned()
                }
                None => format!("continue with `shoal service promote {}`", service.spec.name),
            };
            return format!(
                "{} of {} canaries running; {promotion}",
                done.len(),
                canary.replicas
            );
        }
        let desired = match service.spec.mode {
            Mode::Replicated { replicas } => replicas.to_string(),
            Mode::ReplicatedJob { completions, .. } => completions.to_string(),
            Mode::Global => self.global_node_count(service).to_string(),
            Mode::GlobalJob => self.job_node_count(service).to_string(),
        };
        let runs_old_revision = |task: &&Task| {
            task.revision != service.revision
                && task.status.state == TaskState::Running
                && task.desired <= DesiredState::Running
        };
        let new = done.len();
        let old = self.tasks.values().filter(runs_old_revision).count();
        // Tasks of services other than jobs may complete too, if the restart policy allows it.
        let have_ended = new > 0 && done.iter().all(|task| task.status.state == TaskState::Complete);
        if old > 0 {
            format!("{new} of {desired} updated, {} running", new + old)
        } else if new > 0 && done.iter().all(|task| task.is_dormant()) {
            "not started, since the service that it joins is scaled to zero".to_owned()
        } else if service.spec.mode.is_job() || have_ended {
            format!("{new} of {desired} completed")
        } else {
            format!("{new} of {desired} running")
        }
    }

    /// Explains why a global service has no tasks. With no task, there is no wait code to show.
    fn missing_nodes_wait(&self, service: &Service) -> Option<WaitGroup> {
        let is_global = matches!(service.spec.mode, Mode::Global | Mode::GlobalJob);
        (is_global && !service.runs_on_request() && self.newest_tasks().is_empty()).then(|| WaitGroup {
            subject: service.spec.name.clone(),
            reason: "waiting for an active node that matches the constraints and platforms".to_owned(),
            needs_user: false,
        })
    }

    /// Groups the waiting slots by wait code. The first slot of each group supplies the detail.
    fn task_waits(&self) -> Vec<WaitGroup> {
        // Take each slot's wait reason from its newest task. If that has none, use an older task's, such as
        // one that is still stopping.
        let older = self.tasks.values().filter(|task| !task.is_abandoned());
        let mut by_slot: BTreeMap<&Slot, &Wait> = BTreeMap::new();
        for task in self.newest_tasks().into_values().chain(older) {
            if let Some(wait) = &task.wait {
                by_slot.entry(&task.slot).or_insert(wait);
            }
        }
        let mut by_code = BTreeMap::new();
        for (slot, wait) in by_slot {
            by_code.entry(wait.code).or_insert((slot, wait, 0_usize)).2 += 1;
        }
        let groups = by_code.into_values().map(|(slot, wait, count)| WaitGroup {
            subject: match count {
                1 => self.slot_name(slot),
                _ => format!("{} and {} more", self.slot_name(slot), count - 1),
            },
            reason: explain_wait(wait),
            needs_user: wait.code.owner() == WaitOwner::User,
        });
        groups.collect()
    }
}

/// Returns what the update as a whole is waiting for.
fn update_wait(service: &Service) -> Option<WaitGroup> {
    let update = service.update.as_ref()?;
    let reason = match &update.blocked {
        Some(reason) => format!("the update cannot finish: {reason}"),
        None if service.awaits_dependencies && update.state == UpdateState::Updating => {
            "the update waits for the service's dependencies".to_owned()
        }
        None => return None,
    };
    Some(WaitGroup {
        subject: service.spec.name.clone(),
        reason,
        needs_user: update.blocked.is_some(),
    })
}
