//! The interface between the state machine and the pure planning components.
//!
//! It is a trait so that the simulator can plant bugs in between. Production uses `CorePlanning`, which wraps
//! core's planner. It is called only on the leader, and always with the overlay: the applied state plus all
//! in-flight entries.

use shoal_core::{
    model::Timestamp,
    plan::{
        allocator::TableProgress,
        planner::{Plan, Planner, PlannerInput, PlannerInputError, TurnContext},
    },
    request::{self, Request, RequestContext, Response, rejection::Rejection},
    store::{Change, Event, StoreView},
};
use std::fmt;

/// The changes for a user's write, and the response to send once they are applied.
pub type PlannedRequest = Result<(Vec<Change>, Response), Rejection>;

pub trait Planning: fmt::Debug + Send {
    /// Starts planning as a new leader. No heartbeats have been seen yet, so every node gets a grace period
    /// before it counts as down.
    fn lead(&mut self, view: &StoreView, now: Timestamp);

    /// Re-examines all objects after a plan failed to take effect. Liveness data is kept.
    fn replan(&mut self, view: &StoreView, now: Timestamp);

    /// Restarts liveness tracking after a process stall, during which no heartbeats could be received.
    fn restart_liveness(&mut self, view: &StoreView, now: Timestamp);

    /// Notifies the planner of the changes made by a user's request. `view` is the state after them.
    fn observe(&mut self, view: &StoreView, events: &[Event]);

    /// Handles input from a session. An error means that a limit was reached and the input must be resent.
    fn handle(
        &mut self,
        view: &StoreView,
        input: PlannerInput,
        now: Timestamp,
    ) -> Result<(), PlannerInputError>;

    /// Returns how far the live nodes have applied the cluster's network state. This determines which
    /// released addresses are no longer in use on any node.
    fn dropped(&mut self, view: &StoreView, now: Timestamp) -> TableProgress;

    fn request(
        &mut self,
        view: &StoreView,
        request: &Request,
        ctx: &mut RequestContext<'_>,
    ) -> PlannedRequest;

    fn has_work(&self) -> bool;

    /// Runs the planner once, within the work budget in `ctx`, and returns its changes.
    fn turn(&mut self, view: &StoreView, ctx: TurnContext<'_>) -> Plan;

    /// Returns the cluster time at which `turn` must be called even without new input.
    fn next_deadline(&self) -> Option<Timestamp>;
}

/// The production implementation of `Planning`.
#[derive(Debug, Default)]
pub struct CorePlanning {
    planner: Planner,
}

impl CorePlanning {
    pub fn new() -> Self {
        Self::default()
    }
}

impl Planning for CorePlanning {
    fn lead(&mut self, view: &StoreView, now: Timestamp) {
        self.planner.lead(view, now);
    }

    fn replan(&mut self, view: &StoreView, now: Timestamp) {
        self.planner.replan(view, now);
    }

    fn restart_liveness(&mut self, view: &StoreView, now: Timestamp) {
        self.planner.restart_liveness(view, now);
    }

    fn observe(&mut self, view: &StoreView, events: &[Event]) {
        self.planner.observe(view, events);
    }

    fn handle(
        &mut self,
        view: &StoreView,
        input: PlannerInput,
        now: Timestamp,
    ) -> Result<(), PlannerInputError> {
        self.planner.handle(view, input, now)
    }

    fn dropped(&mut self, view: &StoreView, now: Timestamp) -> TableProgress {
        self.planner.table_progress(view, now)
    }

    fn request(
        &mut self,
        view: &StoreView,
        request: &Request,
        ctx: &mut RequestContext<'_>,
    ) -> PlannedRequest {
        request::plan(view, request, ctx)
    }

    fn has_work(&self) -> bool {
        self.planner.has_work()
    }

    fn turn(&mut self, view: &StoreView, ctx: TurnContext<'_>) -> Plan {
        self.planner.turn(view, ctx)
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.planner.next_deadline()
    }
}
