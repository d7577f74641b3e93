//! The facts that the planner stores about a revision's tasks, which outlive those tasks. See `plan::outcome`.

use crate::model::DataId;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The best result that a revision's tasks have had. It only advances, so `Good` is final.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outcome {
    /// No task has failed, and the revision is not good yet.
    #[default]
    Unproven,
    /// A task or the update has failed, and the revision has not been good.
    Failed,
    /// The revision reached all replicas and a task outlived the monitor period, or all of its tasks have completed.
    Good,
}

/// The data on which the tasks of a revision have completed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completion {
    /// Sorted by name. A restore removes its volumes from this list.
    pub data: Vec<UsedData>,
}

impl Completion {
    /// Returns the record of the volume or folder.
    pub(crate) fn get(&self, name: &str) -> Option<&UsedData> {
        let index = self.data.binary_search_by(|data| data.name.as_str().cmp(name));
        self.data.get(index.ok()?)
    }
}

/// A volume or a folder that a task may have changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedData {
    pub name: String,
    /// Absent until a node reports the data, and if a driver provides it.
    pub id: Option<DataId>,
}

impl UsedData {
    /// Returns whether this is the volume `name`, or a folder that shares files with it.
    pub(crate) fn overlaps(&self, name: &str) -> bool {
        Path::new(&self.name).starts_with(name) || Path::new(name).starts_with(&self.name)
    }
}

/// The party that began a rollback.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RollbackOrigin {
    User,
    /// The updater, because an update has failed.
    Updater,
}
