//! Answers where a replica's data is, for the scheduler, `shoal service why`, `shoal status` and the review of a deploy.
//!
//! The order of the rules is that of "Task placement" in `docs/volumes.md`.

use super::{DataLocation, holds, locations_of_slot, remote, unclaimed};
use crate::{
    model::{Service, Slot, Task, TaskSpec},
    store::StoreView,
};

/// The nodes to which a replica's data restricts it.
#[derive(Debug)]
pub(crate) enum DataPlacement {
    Anywhere,
    /// One or more nodes, any of which will do.
    On(Vec<DataLocation>),
    Wait(DataWait),
}

/// The reason why no node may run a replica.
#[derive(Debug)]
pub(crate) struct DataWait {
    pub(crate) detail: String,
    /// Whether only a user's choice can end the wait.
    pub(crate) needs_user: bool,
}

/// Returns where the task must run.
pub(crate) fn of_task(view: &StoreView, task: &Task) -> DataPlacement {
    match view
        .service(&task.service)
        .zip(view.revision(&task.revision_key()))
    {
        Some((service, revision)) => of_slot(view, service, &task.slot, &revision.task),
        None => DataPlacement::Anywhere,
    }
}

/// Returns where a task with this spec would have to run.
pub(crate) fn of_slot(view: &StoreView, service: &Service, slot: &Slot, spec: &TaskSpec) -> DataPlacement {
    let locations = locations_of_slot(view, service, slot, spec);
    let ambiguity = || {
        let detail = unclaimed::ambiguity(view, service, slot, &locations)
            .or_else(|| remote::obstacle(view, (service, slot), None, spec))?;
        Some(DataWait {
            detail,
            needs_user: true,
        })
    };
    match holds::wait(view, &service.id, slot, spec, &locations).or_else(ambiguity) {
        Some(wait) => DataPlacement::Wait(wait),
        None if locations.is_empty() => DataPlacement::Anywhere,
        None => DataPlacement::On(locations),
    }
}
