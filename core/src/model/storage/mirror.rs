//! The record of a mirrored volume: the nodes with its two copies, and which of them may write.

use crate::model::{DataId, NodeId, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// Tells it apart from earlier mirrors of the same volume.
    pub id: DataId,
    /// The identity of the volume's data.
    pub data: DataId,
    /// Selects its devices and addresses on the nodes.
    pub number: u32,
    pub size: u64,
    /// Rises with every change except a report.
    pub generation: Generation,
    /// Rises when a node changes its role. Only nodes with the same term can connect.
    pub term: u64,
    pub primary: MirrorCopy,
    pub standby: Option<MirrorCopy>,
    /// Whether the primary may acknowledge only the writes that the standby has too.
    pub in_sync: bool,
    /// When `in_sync` last ended with this standby.
    pub synced_until: Option<WallTime>,
    /// Whether the standby was the primary, and may have writes that it never acknowledged.
    pub is_deposed: bool,
    pub phase: MirrorPhase,
    pub handover: Handover,
    /// The node that replaces the standby once the primary has disconnected.
    pub successor: Option<NodeId>,
    /// The node that a user wants as the primary.
    pub target: Option<NodeId>,
    /// Since when the standby has been down, broken or unable to run the tasks.
    pub unfit_since: Option<WallTime>,
    /// The nodes that may delete their copies. Any other node keeps a copy that the record does not list.
    pub retired: BTreeSet<NodeId>,
    /// While a restored record is in doubt, the nodes that know no newer one.
    pub attested: BTreeSet<NodeId>,
    /// Why a conversion has stopped.
    pub error: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Generation {
    /// The cluster's epoch, since a restored cluster counts the same numbers again.
    pub epoch: u64,
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorCopy {
    pub node: NodeId,
    /// Selects one of the mirror's two addresses.
    pub side: bool,
    /// The generation that added the copy. Files from another one are an earlier copy.
    pub added: Generation,
    pub report: CopyReport,
}

/// What a node has last seen. It may be outdated, so no rule for writing depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    /// The node's public WireGuard key for mirrors.
    pub key: String,
    pub state: CopyState,
    pub is_connected: bool,
    /// Whether tasks can mount the volume.
    pub is_serving: bool,
    /// The size of the primary's file system, or of the standby's file.
    pub size: u64,
    pub used_percent: u32,
    /// The percentage of a running copy.
    pub progress: Option<u32>,
    pub fault: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    /// It is new, or is receiving blocks.
    #[default]
    Partial,
    /// Its disk has failed, or its files are gone.
    Broken,
    /// It is a whole file system, but may lack writes.
    Intact,
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorPhase {
    /// Tasks use the plain volume, if there is one, while its files are copied into the mirror.
    Preparing,
    /// Tasks are stopped for the last pass.
    Filling,
    Active,
    /// Tasks use the mirror while its files are copied to a plain volume.
    Emptying,
    /// Tasks are stopped for the last pass.
    Leaving,
    /// The plain volume is complete, and the primary puts it in place.
    Released,
    /// The record stays, so that a returning node cannot revive the mirror.
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handover {
    None,
    /// The tasks stop, and the primary unmounts the volume.
    Stopping,
    /// The standby is asked to take over.
    Promoting,
}

impl Mirror {
    pub fn copies(&self) -> impl Iterator<Item = &MirrorCopy> {
        let mut copies = Vec::new();
        if self.phase != MirrorPhase::Ended {
            copies.push(&self.primary);
            copies.extend(&self.standby);
        }
        copies.into_iter()
    }

    pub fn copy_on(&self, node: &NodeId) -> Option<&MirrorCopy> {
        self.copies().find(|it| it.node == *node)
    }

    /// Returns whether the data is in the mirror, and not in a plain volume.
    pub fn has_data(&self) -> bool {
        matches!(
            self.phase,
            MirrorPhase::Active | MirrorPhase::Emptying | MirrorPhase::Leaving
        )
    }

    pub fn holds_tasks(&self) -> bool {
        matches!(
            self.phase,
            MirrorPhase::Filling | MirrorPhase::Leaving | MirrorPhase::Released
        ) || self.handover == Handover::Stopping
    }

    /// Returns false while the nodes may have acted on a newer record than this one, which a restore has revived.
    pub fn is_confirmed(&self, epoch: u64) -> bool {
        self.phase == MirrorPhase::Ended || (self.generation.epoch == epoch && self.attested.is_empty())
    }
}
