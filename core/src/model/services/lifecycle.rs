//! The modes that change how a service or a container starts, stops and ends.
//!
//! Messages, files and users see them as labels, which `store::format::labels` translates.

use crate::model::{ServiceId, StopOptions, Timestamp};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, path::Path};

/// The modes of a service. A change creates no revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceLifecycle {
    /// Set while a user has stopped the service: the number of replicas that a start restores.
    pub stopped_replicas: Option<u32>,
    /// Whether `up` has given a service without `restart` the condition `on-failure`, which every later deploy keeps.
    pub finishes: bool,
    /// Set for the job of a one-off run: the name of its service.
    pub run_of: Option<String>,
    /// Set for the copy of a job that runs as a hook: the name of that job.
    pub hook_of: Option<String>,
    /// Whether the service is removed when its task has finished, like `docker run --rm`. This applies only to a service
    /// with one task that is never restarted.
    pub is_removed_at_end: bool,
}

/// The modes of a container. A change replaces the service's tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerLifecycle {
    /// Set if the replicas [keep their files](crate::model::kept_files): the generation of their anonymous volumes.
    /// Another value gives the replicas new ones.
    pub kept_files: Option<String>,
    /// Whether the process starts only after a client has attached, as with `docker run`.
    pub awaits_client: bool,
    /// The paths whose anonymous volumes are deleted with each container. They contain no colon.
    pub ephemeral: BTreeSet<String>,
}

/// A stop, restart or rollback that waits for those of other services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingChange {
    pub action: PendingAction,
    pub stop: StopOptions,
    /// The services whose turn comes first.
    pub after: BTreeSet<ServiceId>,
    pub since: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingAction {
    Stop,
    /// Replaces all tasks at once.
    Restart,
    /// Replaces the tasks in a rolling update.
    Roll,
    /// Returns to the previous release, because another service of the present one has failed.
    RollBack,
}

impl PendingAction {
    pub fn noun(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Restart | Self::Roll => "restart",
            Self::RollBack => "rollback",
        }
    }
}

impl ContainerLifecycle {
    pub fn is_ephemeral(&self, path: &str) -> bool {
        self.ephemeral.iter().any(|own| Path::new(own) == Path::new(path))
    }
}
