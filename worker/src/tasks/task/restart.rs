//! Decides when the worker restarts a task itself ("in place"), which it does only while it is cut off from
//! all managers.
//!
//! Does no I/O. Normally an ended task stays ended and the managers replace it. If a task ends while there is
//! no session, its restart policy is applied once the node has been disconnected long enough to count as cut
//! off. If a session opens first, the task stays ended.

use super::io::Connectivity;
use shoal_core::model::{RestartCondition, RestartPolicy};
use shoal_core::plan::restart::{INITIAL_BACKOFF, MAX_BACKOFF};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A run at least this long resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of restarts tracked for the policy's window. A policy that allows more is treated as
/// unlimited.
const MAX_TRACKED_RESTARTS: usize = 1000;
/// Interval at which a task checks its dependencies after a reboot. Short compared with a boot.
const DEPENDENCY_POLL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct InPlaceRestart {
    pub(super) policy: RestartPolicy,
    link: Connectivity,
    /// An exit that no manager knows of: whether it was a success, and its time.
    unreported_exit: Option<(bool, Instant)>,
    due: Option<Instant>,
    restarts: VecDeque<Instant>,
    streak: u32,
    /// Whether a reboot ended the last run. The next start then waits for the task's dependencies and does
    /// not count towards the policy's `max_attempts`.
    is_lost: bool,
}

impl InPlaceRestart {
    pub(super) fn new(policy: RestartPolicy, link: Connectivity) -> Self {
        Self {
            policy,
            link,
            unreported_exit: None,
            due: None,
            restarts: VecDeque::new(),
            streak: 0,
            is_lost: false,
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn mark_lost(&mut self) {
        self.is_lost = true;
    }

    /// Returns whether the first start after a reboot is scheduled.
    pub(super) fn is_recovering(&self) -> bool {
        self.is_lost && self.due.is_some()
    }

    /// Delays a restart that is due by `DEPENDENCY_POLL`, because the task's dependencies are not running
    /// yet.
    pub(super) fn postpone(&mut self, now: Instant) {
        self.due = self
            .due
            .map(|due| if due <= now { now + DEPENDENCY_POLL } else { due });
    }

    pub(super) fn ended(&mut self, is_unrequested: bool, success: bool, now: Instant) {
        if !is_unrequested || self.link == Connectivity::Session {
            return self.settle();
        }
        self.unreported_exit = Some((success, now));
        self.schedule(now);
    }

    pub(super) fn set_connectivity(&mut self, link: Connectivity, now: Instant) {
        self.link = link;
        match link {
            Connectivity::Session => self.settle(),
            Connectivity::Lost => {}
            Connectivity::CutOff => self.schedule(now),
        }
    }

    /// Makes the exit final, cancelling any scheduled restart.
    pub(super) fn settle(&mut self) {
        self.unreported_exit = None;
        self.due = None;
    }

    pub(super) fn is_settled(&self) -> bool {
        self.unreported_exit.is_none() && self.due.is_none()
    }

    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        if self.due.is_none_or(|due| due > now) {
            return false;
        }
        self.settle();
        if std::mem::take(&mut self.is_lost) {
            return true;
        }
        if self.restarts.len() == MAX_TRACKED_RESTARTS {
            self.restarts.pop_front();
        }
        self.restarts.push_back(now);
        true
    }

    fn schedule(&mut self, now: Instant) {
        let Some((success, ended)) = self.unreported_exit else {
            return;
        };
        if self.link == Connectivity::CutOff && self.due.is_none() && self.allowed(success, now) {
            let ran_long = self
                .restarts
                .back()
                .is_some_and(|last| ended.saturating_duration_since(*last) >= BACKOFF_RESET_AFTER);
            self.streak = if ran_long { 0 } else { self.streak };
            self.due = Some(ended + self.delay());
            self.streak = self.streak.saturating_add(1);
        }
    }

    fn allowed(&self, success: bool, now: Instant) -> bool {
        let condition_met = match self.policy.condition {
            RestartCondition::None => false,
            RestartCondition::OnFailure => !success,
            RestartCondition::Any => true,
        };
        let counted = self
            .restarts
            .iter()
            .filter(|at| {
                self.policy
                    .window
                    .is_none_or(|window| now.saturating_duration_since(**at) < window)
            })
            .count();
        let is_exhausted = self
            .policy
            .max_attempts
            .filter(|max| *max > 0)
            .is_some_and(|max| counted >= usize::try_from(max).unwrap_or(usize::MAX));
        condition_met && !is_exhausted
    }

    fn delay(&self) -> Duration {
        self.policy.delay.unwrap_or_else(|| {
            INITIAL_BACKOFF
                .saturating_mul(2_u32.saturating_pow(self.streak))
                .min(MAX_BACKOFF)
        })
    }
}
