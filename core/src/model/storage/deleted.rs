//! A volume in a node's trash.

use crate::model::{DataId, PayloadKey, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A deleted volume that its node still keeps. Nodes list these on request; the store has only those that are being brought back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletedVolume {
    /// Random, and unique in the cluster.
    pub id: String,
    pub name: String,
    pub deleted_at: WallTime,
    /// Its disk usage.
    pub size: u64,
    pub is_anonymous: bool,
    /// The stack whose rights govern it. If empty, only administrators see it.
    pub stack: String,
    /// For the anonymous volume of one task, the name under which the task's replica would keep it.
    pub replica_volume: Option<String>,
    /// Its identity, if it had one.
    pub data: Option<DataId>,
    /// See `DataRecord::writers`.
    pub writers: BTreeMap<String, u32>,
    /// The versions of the secrets and configs that its last writers had. Their contents stay on the managers.
    pub payloads: Vec<PayloadKey>,
}
