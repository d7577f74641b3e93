//! Recognises the changes that leave most of the planner's work valid.

use crate::{
    model::{Mode, Node, Service, Task, TaskState},
    plan::orchestrator::tasks::is_live,
};

/// Returns whether only the replica count changed, which affects no existing slot of an ordinary service.
pub(super) fn is_only_scaled(old: &Service, new: &Service) -> bool {
    let is_replicated = |service: &Service| matches!(service.spec.mode, Mode::Replicated { .. });
    let is_ordinary = new.spec.own.is_none() && !new.spec.lifecycle.is_removed_at_end;
    is_replicated(old) && is_replicated(new) && is_ordinary && old.spec.mode != new.spec.mode && {
        let mut unscaled = new.clone();
        unscaled.meta = old.meta;
        unscaled.spec.mode = old.spec.mode;
        unscaled.previous_spec.clone_from(&old.previous_spec);
        unscaled.automation.scaled.clone_from(&old.automation.scaled);
        unscaled == *old
    }
}

/// Returns whether the change affects the node's free resources or its ranking.
pub(super) fn changes_load(sides: [Option<&Task>; 2]) -> bool {
    let load = |task: &Task| {
        (
            task.node.clone(),
            task.status.state >= TaskState::Assigned,
            task.status.state.is_terminal(),
            is_live(task),
        )
    };
    sides[0].map(load) != sides[1].map(load)
}

/// Returns whether the node changed in more than its metadata.
pub(super) fn affects_planning(old: &Node, new: &Node) -> bool {
    old.spec != new.spec || old.description != new.description || old.status.state != new.status.state
}
