//! The leader's work in one step: user requests, then planner runs with a bounded work budget (turns).
//!
//! Each turn's changes are proposed at once and are visible to the next turn, so a request, its tasks and
//! their placement reach the disk together. Work that does not fit into a turn is a backlog. It is planned
//! one turn at a time while the leader is otherwise idle, so that it does not delay other requests.

use super::{
    Leadership, Now, StateMachine,
    config::{MAX_BACKLOG_BYTES_IN_FLIGHT, MAX_BACKLOG_PAUSE, MAX_SYSTEM_ENTRY_BYTES, TURNS_PER_STEP},
    propose::Origin,
};
use shoal_core::{plan::planner::TurnContext, store::Change};

/// Whether the planner has more work than its last turn could do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backlog {
    None,
    /// The next turn waits for `Input::Wake`, which the I/O layer sends when it has no other input. `since`
    /// is the time of the first step that could have run the turn.
    Paused {
        since: Option<u64>,
    },
    /// The next turn may run.
    Due,
}

impl StateMachine {
    pub(crate) fn run_leader_work(&mut self, now: Now) {
        if !self.migrate(now) {
            // Only the announcements of managers get through, which can end this state.
            return self.propose_requests(now);
        }
        self.advance_upgrade(now);
        self.propose_requests(now);
        if !self.backlog_yields(now) {
            self.plan(now);
        }
    }

    /// Returns whether the planner should skip this step in favor of other work.
    fn backlog_yields(&mut self, now: Now) -> bool {
        if self.planner_must_wait() {
            return true;
        }
        let Backlog::Paused { since } = &mut self.backlog else {
            return false;
        };
        now.since(*since.get_or_insert(now.mono_ns)) < MAX_BACKLOG_PAUSE
    }

    /// Returns whether the planner must wait for the current disk write, for the followers or for the sessions.
    ///
    /// User requests are proposed only between writes, so back-to-back planner writes would starve them. They also
    /// commit only after all earlier entries.
    pub(crate) fn planner_must_wait(&self) -> bool {
        let has_backlog = self.has_backlog();
        let is_far_ahead = matches!(&self.leadership,
            Leadership::Leading(leading) if leading.bytes_in_flight >= MAX_BACKLOG_BYTES_IN_FLIGHT);
        (self.member.is_writing() && (has_backlog || !self.requests.is_empty()))
            || (has_backlog && (is_far_ahead || self.is_congested))
    }

    /// Returns whether this member is the leader, and its planner has more work than the last turn could do.
    pub fn has_backlog(&self) -> bool {
        self.is_established() && self.backlog != Backlog::None
    }

    pub(crate) fn resume_backlog(&mut self) {
        if self.has_backlog() {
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
            self.propose_split(plan.changes, Origin::Planner, now);
            self.reports_planned(&plan.reports_taken);
            if plan.more {
                self.backlog = Backlog::Paused { since: None };
                break;
            }
            self.backlog = Backlog::None;
        }
    }

    /// Proposes changes, split into as many entries as their size requires.
    pub(crate) fn propose_split(&mut self, changes: Vec<Change>, origin: Origin, now: Now) {
        let Leadership::Leading(leading) = &self.leadership else {
            return;
        };
        let version = self.entry_version(&leading.overlay, None);
        let mut pieces = vec![changes];
        while let Some(mut piece) = pieces.pop() {
            if piece.is_empty() {
                continue;
            }
            let Some(mut encoded) = self.encode(None, piece, version, now) else {
                return;
            };
            let count = encoded.entry.changes.len();
            if encoded.data.len() > MAX_SYSTEM_ENTRY_BYTES && count > 1 {
                piece = std::mem::take(&mut encoded.entry.changes);
                let tail = piece.split_off(count / 2);
                pieces.push(tail);
                pieces.push(piece);
            } else {
                self.propose_encoded(encoded, Vec::new(), origin);
            }
        }
    }
}
