//! Reserves memory and process IDs for Shoal's own processes and the rest of the host.
//!
//! All containers are below one parent cgroup, which is limited to what the host has minus a reserve. The parent
//! exists only while it has containers, so each creation sets the limits before the program starts.
//!
//! CPU needs no setting. The parent keeps the default weight, so all containers together compete with the daemon as
//! one equal, whatever their number and their own weights.

mod oom;
mod parent;
mod sizes;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::sync::watch;

use crate::apparmor::HostProblem;

pub use oom::OomCause;
pub(crate) use parent::ParentCgroup;
use parent::{Enforcement, Resource};
use sizes::{MIB, UNLIMITED};

/// How long a limit that was reached stays a problem. A kill frees the memory at once, and an alert or an operator
/// must still see it. A task in a crash loop also restarts within this time, so the problem does not flap.
const PROBLEM_DURATION: Duration = Duration::from_secs(5 * 60);

/// The limits that all containers of a node share.
#[derive(Debug)]
pub(crate) struct NodeReserve {
    parent: ParentCgroup,
    proc_dir: PathBuf,
    /// The operator's choice of the memory reserve, in bytes.
    reserved_memory: Option<u64>,
    state: Mutex<State>,
    problems: watch::Sender<Vec<HostProblem>>,
}

#[derive(Debug, Default)]
struct State {
    /// The limits of the latest check, so that creating a container need not measure the host.
    limits: Option<SharedLimits>,
    /// The kills for the node's lack of memory that the latest check counted in the existing containers.
    kills: Option<u64>,
    memory_reached_at: Option<SystemTime>,
    processes_reached_at: Option<SystemTime>,
}

#[derive(Debug, Clone, Copy)]
struct SharedLimits {
    host_memory: u64,
    memory: u64,
    processes: u64,
}

impl NodeReserve {
    pub(crate) fn new(parent: ParentCgroup, proc_dir: &Path, reserved_memory: Option<u64>) -> Self {
        Self {
            parent,
            proc_dir: proc_dir.to_owned(),
            reserved_memory,
            state: Mutex::default(),
            problems: watch::Sender::default(),
        }
    }

    /// Sets the limits of a parent cgroup that may be new. [`Self::check`] reports any failure.
    pub(crate) fn enforce(&self) {
        let known = self.state().limits;
        let limits = known.unwrap_or_else(|| self.measure());
        self.parent.enforce(Resource::Memory, limits.memory);
        self.parent.enforce(Resource::Processes, limits.processes);
    }

    /// Measures the host, whose size can change, sets the limits and publishes the problems.
    pub(crate) fn check(&self, now: SystemTime) {
        let limits = self.measure();
        self.state().limits = Some(limits);
        self.observe_kills(now);
        let problems = [
            self.setting_problem(limits.host_memory),
            self.check_limit(Resource::Memory, limits.memory, now),
            self.check_limit(Resource::Processes, limits.processes, now),
        ];
        let problems = Vec::from_iter(problems.into_iter().flatten());
        self.problems
            .send_if_modified(|current| std::mem::replace(current, problems) != *current);
    }

    /// Records a kill for the node's lack of memory. Its container may be gone before the next check.
    pub(crate) fn record_kill(&self, at: SystemTime) {
        let mut state = self.state();
        state.memory_reached_at = state.memory_reached_at.max(Some(at));
    }

    /// Returns the problems of the latest check, and their changes.
    pub(crate) fn problems(&self) -> watch::Receiver<Vec<HostProblem>> {
        self.problems.subscribe()
    }

    fn measure(&self) -> SharedLimits {
        let host_memory = self.parent.capacity(Resource::Memory, &self.proc_dir);
        SharedLimits {
            host_memory,
            memory: sizes::memory_limit(host_memory, self.reserved_memory),
            processes: sizes::process_limit(self.parent.capacity(Resource::Processes, &self.proc_dir)),
        }
    }

    /// Notices the kills that containers survive.
    fn observe_kills(&self, now: SystemTime) {
        let kills = self.parent.shared_kills();
        let before = self.state().kills.replace(kills);
        if before.is_some_and(|before| kills > before) {
            self.record_kill(now);
        }
    }

    fn setting_problem(&self, host_memory: u64) -> Option<HostProblem> {
        let found = self.reserved_memory?;
        let max = sizes::max_memory_reserve(host_memory);
        (found > max).then(|| HostProblem {
            description: format!(
                "the default memory reserve applies: expected a reserved-memory of at most {}MiB, three quarters \
                 of the node's memory, found {}MiB",
                max / MIB,
                found.div_ceil(MIB)
            ),
            remedy: "lower reserved-memory in the settings of shoald, and restart it".to_owned(),
        })
    }

    fn check_limit(&self, resource: Resource, limit: u64, now: SystemTime) -> Option<HostProblem> {
        let amount = match resource {
            Resource::Memory => format!("{}MiB of memory", limit / MIB),
            Resource::Processes => format!("{limit} processes and threads"),
        };
        let description = match self.parent.enforce(resource, limit) {
            Enforcement::Failed(reason) => {
                return Some(HostProblem {
                    description: format!("tasks can use up the node's reserve: {reason}"),
                    remedy: "let shoald write to its cgroups".to_owned(),
                });
            }
            Enforcement::Deferred => {
                format!(
                    "tasks use too much for their shared limit of {amount}, which applies once they use less"
                )
            }
            Enforcement::Applied | Enforcement::Absent if self.was_reached(resource, limit, now) => {
                format!("tasks have reached their shared limit of {amount}")
            }
            Enforcement::Applied | Enforcement::Absent => return None,
        };
        let remedy =
            "find the largest tasks with `shoal stats` on the node, and limit them or add a node".to_owned();
        Some(HostProblem { description, remedy })
    }

    fn was_reached(&self, resource: Resource, limit: u64, now: SystemTime) -> bool {
        let is_full = sizes::is_nearly_full(self.parent.held(resource), limit);
        let mut state = self.state();
        let reached_at = match resource {
            Resource::Memory => &mut state.memory_reached_at,
            Resource::Processes => &mut state.processes_reached_at,
        };
        if is_full {
            *reached_at = Some(now);
        }
        // The time is in the future if a kill has just been recorded, or if the clock was set back.
        let age = reached_at.map(|at| now.duration_since(at).unwrap_or_else(|ahead| ahead.duration()));
        limit != UNLIMITED && self.parent.has(resource) && age.is_some_and(|age| age < PROBLEM_DURATION)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Ignoring a poisoned lock is safe: each update is a single assignment.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
