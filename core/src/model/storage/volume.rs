//! The cluster's records of volumes, and the operations that back them up, restore and move them.
//!
//! A volume has a record only once it has a backup policy or was part of an operation. A directory that holds
//! a stack's data is treated as a volume whose name is its path.

use crate::model::{Backup, BackupHooks, BackupPolicy, BackupStatus, DataId, Meta, NodeId, OperationId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// All volumes of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterVolume {
    pub name: String,
    pub meta: Meta,
    /// Takes precedence over the policy in a stack's compose file.
    pub policy: Option<BackupPolicy>,
    /// They run in one of the containers that mount the volume.
    pub hooks: BackupHooks,
    /// Volumes of the same name on different nodes are separate replicas, numbered from 1.
    pub replicas: BTreeMap<u32, VolumeReplica>,
    /// Copies that must be set aside before a task may use this name on their node.
    pub stale: Vec<StaleCopy>,
    /// The name of the stack that owns the volume; empty if only administrators may use it. See `volumes::owners`.
    #[serde(default)]
    pub owner: Option<String>,
    /// The stack's policy that last applied to the volume, if none does now. An operator may deploy it again.
    #[serde(default)]
    pub ended_policy: Option<BackupPolicy>,
    #[serde(default)]
    pub mirror: Option<crate::model::Mirror>,
}

/// The volume on one node. It keeps its number and its repository when it moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeReplica {
    pub node: NodeId,
    /// The node's host name, which remains known after the node is removed.
    pub hostname: String,
    pub backup: BackupStatus,
    /// The identity of the data that `backup` describes.
    #[serde(default)]
    pub data: Option<DataId>,
}

/// A copy of a replica that a move or a restore has superseded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleCopy {
    pub node: NodeId,
    /// Identifies the machine if it rejoins as a new node. Cleared once such a node has been examined.
    pub hostname: String,
    pub reason: StaleReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StaleReason {
    /// The same data is on another node. The copy is deleted after a day.
    Moved,
    /// The copy may have changes that no backup has. It is kept.
    Diverged,
    /// A user has deleted the copy, or a deleted volume has come back in its place. The copy goes to the trash.
    Replaced,
}

/// A backup, restore or move. The leader carries it out, and a new leader resumes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOperation {
    pub id: OperationId,
    pub meta: Meta,
    pub kind: OperationKind,
    /// The node that is backed up, or that receives the data.
    pub node: NodeId,
    /// Volumes that a task uses together are handled together, at one instant.
    pub volumes: Vec<OperationVolume>,
    pub step: OperationStep,
    /// The number of times that a leader has begun the operation. Only the latest attempt may record progress.
    pub attempts: u32,
    /// Why the operation failed. For a completed one, a problem that did not affect its result.
    pub error: String,
    /// Whether `node` may still have partial data of this operation.
    pub staged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    Backup,
    Restore,
    Move,
    /// Verifies a repository and a sample of its data.
    Check,
    /// Verifies a repository and all of its data.
    FullCheck,
    /// Removes one backup from a repository.
    RemoveBackup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationStep {
    /// Data is being transferred while the tasks run.
    Copying,
    /// The tasks that use the volumes are stopped, and none may start.
    Stopping,
    /// The received data is being put in place. No task may start.
    Installing,
    Completed,
    Failed,
}

/// One volume of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationVolume {
    pub name: String,
    pub replica: u32,
    /// The node that had the replica when the operation began.
    pub source: Option<NodeId>,
    /// The store and the settings to use. A move has none, and only a scheduled backup has an interval.
    pub policy: Option<BackupPolicy>,
    /// The repository's path in the store. It belongs to another volume if a backup is restored under a new name.
    pub repository: String,
    /// The backup that was made, or that is restored or removed.
    pub backup: Option<Backup>,
    /// The identity that the source must have, and that the installed copy gets.
    #[serde(default)]
    pub data: Option<DataId>,
    /// The only path that a restore replaces, relative to the volume; empty for the whole volume.
    #[serde(default)]
    pub path: String,
    /// For a restore, the highest generation in the repository when the backup was selected.
    #[serde(default)]
    pub supersedes: u64,
    /// Set if a restore takes the volume from the trash of the operation's node, instead of a backup.
    #[serde(default)]
    pub deleted: Option<crate::model::DeletedVolume>,
}

impl ClusterVolume {
    /// Returns the replica on the node, with its number.
    pub fn replica_on(&self, node: &NodeId) -> Option<(u32, &VolumeReplica)> {
        let mut replicas = self.replicas.iter();
        let (number, replica) = replicas.find(|(_, replica)| replica.node == *node)?;
        Some((*number, replica))
    }
}

impl VolumeReplica {
    /// Returns false if data with this identity is known not to be the replica's.
    pub fn may_be(&self, data: Option<&DataId>) -> bool {
        self.data
            .as_ref()
            .zip(data)
            .is_none_or(|(own, other)| own == other)
    }
}

impl OperationVolume {
    /// Returns whether a restore has files for the volume. Otherwise its tasks get an empty one.
    pub fn has_files_to_restore(&self) -> bool {
        self.backup.is_some() || self.deleted.is_some()
    }
}

impl VolumeOperation {
    pub fn is_finished(&self) -> bool {
        matches!(self.step, OperationStep::Completed | OperationStep::Failed)
    }

    /// Returns whether this restore takes its volumes from the trash.
    pub fn is_undelete(&self) -> bool {
        self.volumes.iter().any(|volume| volume.deleted.is_some())
    }

    /// Returns whether the tasks that use the volumes must not run.
    pub fn holds_tasks(&self) -> bool {
        matches!(self.step, OperationStep::Stopping | OperationStep::Installing)
    }

    /// Returns whether the operation reads or writes the volume `name` on the node.
    pub fn involves(&self, name: &str, node: &NodeId) -> bool {
        let is_there = |volume: &OperationVolume| self.node == *node || volume.source.as_ref() == Some(node);
        self.volumes
            .iter()
            .any(|volume| volume.name == name && is_there(volume))
    }

    /// Returns the nodes whose volumes the operation reads or writes.
    pub fn nodes(&self) -> BTreeSet<&NodeId> {
        let sources = self.volumes.iter().filter_map(|volume| volume.source.as_ref());
        sources.chain([&self.node]).collect()
    }
}

impl OperationKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Move => "move",
            Self::Check | Self::FullCheck => "check",
            Self::RemoveBackup => "backup removal",
        }
    }

    /// Returns whether the operation puts data on its node.
    pub fn installs(self) -> bool {
        matches!(self, Self::Restore | Self::Move)
    }
}
