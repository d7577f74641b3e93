//! Waits for services to converge, and displays their progress.
//!
//! `Progress` tracks watch events and decides the outcome. It is pure, so it can be tested event by event.
//! `status` summarizes each service for people, and `follow` connects both to the watch and the output.

mod change_log;
mod failure;
mod follow;
mod last_output;
mod omissions;
mod removal;
mod screen;
mod service;
mod status;
mod task;
mod watch;

pub(crate) use change_log::without_digits;
pub(crate) use follow::{FollowOptions, follow};
pub(crate) use omissions::Omissions;
pub(crate) use removal::{RemovalArgs, wait_for_removal};
pub(crate) use screen::Screen;
pub(crate) use watch::{Watch, WatchEvent, watch_service};

use service::ServiceProgress;
use status::Status;
use std::{collections::BTreeMap, time::Duration};

/// The result of waiting for convergence.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Outcome {
    Converged,
    Failed(String),
}

/// The progress of the watched services, by ID.
#[derive(Debug, Default)]
struct Progress {
    services: BTreeMap<String, ServiceProgress>,
    /// Whether the watch has delivered its initial snapshot, so that further events are new changes.
    live: bool,
}

impl Progress {
    /// Creates a tracker for the services with these IDs.
    fn new(ids: &[String]) -> Self {
        let watched = ids.iter().map(|id| (id.clone(), ServiceProgress::default()));
        Self {
            services: watched.collect(),
            live: false,
        }
    }

    /// Sets the revisions to wait for. A service may have left its revision before the watch begins.
    fn expect_revisions(&mut self, revisions: &BTreeMap<String, u64>) {
        for (id, watched) in &mut self.services {
            watched.requested = revisions.get(id).copied().filter(|revision| *revision > 0);
        }
    }

    /// Applies an event. Returns a message if it reveals a new task failure or an automatic rollback.
    fn handle(&mut self, event: WatchEvent, now: Duration) -> Option<String> {
        let mut message = None;
        match event {
            WatchEvent::Reset => {
                self.live = false;
                self.services.values_mut().for_each(ServiceProgress::reset);
            }
            WatchEvent::SnapshotEnd { now: cluster_time } => {
                self.live = true;
                for watched in self.services.values_mut() {
                    watched.end_snapshot(now, cluster_time);
                }
            }
            WatchEvent::Service(service) => {
                if let Some(watched) = self.services.get_mut(service.id.as_str()) {
                    message = watched.update_service(*service);
                }
            }
            WatchEvent::ServiceRemoved(id) => {
                if let Some(watched) = self.services.get_mut(&id) {
                    watched.removed = true;
                }
            }
            WatchEvent::Task(task) => {
                if let Some(watched) = self.services.get_mut(task.service.as_str())
                    && !watched.runs_on_request()
                {
                    // Do not count failed tasks from the initial snapshot: their cause may have been fixed
                    // long ago.
                    if self.live {
                        message = watched.record_failure(&task);
                    }
                    watched.update_task(*task, now);
                }
            }
            WatchEvent::TaskRemoved(task) => {
                if let Some(watched) = self.services.get_mut(task.service.as_str()) {
                    watched.remove_task(&task.id);
                }
            }
        }
        self.update_timers(now);
        message
    }

    fn update_timers(&mut self, now: Duration) {
        for watched in self.services.values_mut() {
            watched.update_timers(now);
        }
    }

    /// Returns the outcome, or `None` if it is still open.
    fn outcome(&self, now: Duration) -> Option<Outcome> {
        if !self.live {
            return None;
        }
        if let Some(reason) = self.services.values().find_map(|watched| watched.failure(now)) {
            return Some(Outcome::Failed(reason));
        }
        let converged = self.services.values().all(|watched| watched.is_stable(now));
        converged.then_some(Outcome::Converged)
    }

    /// Returns the next time at which the outcome can change without an event.
    fn next_deadline(&self) -> Option<Duration> {
        let stable: Option<Vec<_>> = self.services.values().map(ServiceProgress::stable_at).collect();
        let timeouts = self
            .services
            .values()
            .filter_map(ServiceProgress::blocked_deadline);
        // Success needs the last service to become stable; failure needs only the first to time out.
        timeouts.chain(stable.into_iter().flatten().max()).min()
    }

    /// Returns the status of each service, sorted by name.
    fn statuses(&self, now: Duration) -> Vec<Status> {
        let services = self.services.values();
        let mut statuses: Vec<_> = services.filter_map(|watched| watched.status(now)).collect();
        statuses.sort_by(|a, b| a.name.cmp(&b.name));
        statuses
    }
}

#[cfg(test)]
mod tests;
