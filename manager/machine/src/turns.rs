//! The leader's own work in one step: users' requests, then bounded planning turns.
//!
//! What one turn plans is proposed and laid over the state before the next, so that a request, its
//! tasks and their placement go to the disk together. Work that exceeds a turn is a backlog: it is planned one turn at a time,
//! when the leader has nothing else to do, so that it does not hold up other requests.

use super::{
    Leadership, Machine, Now,
    config::{MAX_BACKLOG_PAUSE, MAX_SYSTEM_ENTRY_BYTES, TURNS_PER_STEP},
    propose::Origin,
};
use shoal_core::{planner::TurnContext, store::Change};
use std::time::Duration;

/// Whether the planner has more work than its last turn could do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    None,
    /// The next turn waits for `Input::Wake`, which the shell sends when it has no other input. `since` is the time of
    /// the first step that could have taken the turn.
    Paused {
        since: Option<u64>,
    },
    /// The next turn may be taken.
    Due,
}

impl Machine {
    pub(crate) fn work(&mut self, now: Now) {
        self.propose_requests(now);
        if !self.backlog_yields(now) {
            self.plan(now);
        }
    }

    /// Returns whether the planner leaves this step to other work.
    fn backlog_yields(&mut self, now: Now) -> bool {
        if self.backlog_waits_for_disk() {
            return true;
        }
        let Backlog::Paused { since } = &mut self.backlog else {
            return false;
        };
        let paused = now.mono_ns.saturating_sub(*since.get_or_insert(now.mono_ns));
        Duration::from_nanos(paused) < MAX_BACKLOG_PAUSE
    }

    /// Users' requests are proposed only between two writes, so a backlog must leave gaps.
    pub(crate) fn backlog_waits_for_disk(&self) -> bool {
        self.backlog != Backlog::None && self.member.is_writing()
    }

    pub(crate) fn resume_backlog(&mut self) {
        if self.backlog != Backlog::None {
            self.backlog = Backlog::Due;
        }
    }

    fn plan(&mut self, now: Now) {
        for _ in 0..TURNS_PER_STEP {
            if !self.may_propose() {
                break;
            }
            let Leadership::Leading(leading) = &mut self.leadership else {
                break;
            };
            let cluster_now = leading.cluster_time(now);
            let due = self
                .planning
                .next_deadline()
                .is_some_and(|deadline| deadline <= cluster_now);
            if !self.planning.has_work() && !due {
                self.backlog = Backlog::None;
                break;
            }
            let ctx = TurnContext {
                ids: &mut self.config.ids,
                now: cluster_now,
                wall: now.wall,
                budget: self.config.turn_steps,
            };
            let plan = self.planning.turn(&leading.overlay, ctx);
            self.propose_system(plan.changes, now);
            self.reports_planned(&plan.reports_taken);
            if plan.more {
                self.backlog = Backlog::Paused { since: None };
                break;
            }
            self.backlog = Backlog::None;
        }
    }

    /// Proposes the system's own changes, in as many entries as their size takes.
    fn propose_system(&mut self, changes: Vec<Change>, now: Now) {
        let mut pieces = vec![changes];
        while let Some(mut piece) = pieces.pop() {
            if piece.is_empty() {
                continue;
            }
            let Some(mut encoded) = self.encode(None, piece, now) else {
                return;
            };
            let count = encoded.entry.changes.len();
            if encoded.data.len() > MAX_SYSTEM_ENTRY_BYTES && count > 1 {
                piece = std::mem::take(&mut encoded.entry.changes);
                let tail = piece.split_off(count / 2);
                pieces.push(tail);
                pieces.push(piece);
            } else {
                self.propose_encoded(encoded, Vec::new(), Origin::Planner);
            }
        }
    }
}
