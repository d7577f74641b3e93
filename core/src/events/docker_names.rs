//! Docker's names for enum values, used by `derive` in the `KEY.old` and `KEY.new` attributes of update
//! events.

use crate::model::{Availability, NodeState, Role, UpdateState};

pub(super) fn availability(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    }
}

pub(super) fn role(role: Role) -> &'static str {
    match role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    }
}

pub(super) fn node_state(state: NodeState) -> &'static str {
    match state {
        NodeState::Unknown => "unknown",
        NodeState::Ready => "ready",
        NodeState::Down => "down",
    }
}

pub(super) fn update(state: UpdateState) -> &'static str {
    match state {
        UpdateState::Updating => "updating",
        UpdateState::Paused => "paused",
        UpdateState::Completed => "completed",
        UpdateState::RollingBack => "rollback_started",
        UpdateState::RollbackPaused => "rollback_paused",
        UpdateState::RolledBack => "rollback_completed",
    }
}
