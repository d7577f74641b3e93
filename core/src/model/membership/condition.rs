//! The faults of a node that still sends heartbeats, but cannot run tasks properly.

use crate::model::NodeProblem;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeCondition {
    DiskFailed,
    DiskFrozen,
    DiskFull,
    DataPathDead,
}

impl NodeCondition {
    pub const ALL: [Self; 4] = [
        Self::DiskFailed,
        Self::DiskFrozen,
        Self::DiskFull,
        Self::DataPathDead,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::DiskFailed => "disk-failed",
            Self::DiskFrozen => "disk-frozen",
            Self::DiskFull => "disk-full",
            Self::DataPathDead => "data-path-dead",
        }
    }

    /// Describes the condition of the node `host`.
    pub fn problem(self, host: &str) -> NodeProblem {
        let (what, remedy) = match self {
            Self::DiskFailed => (
                "the disk of the state directory is read-only or returns I/O errors",
                format!("read `dmesg` on {host}, and repair or replace the disk"),
            ),
            Self::DiskFrozen => (
                "the disk of the state directory does not respond",
                format!("read `dmesg` on {host}, and check the connection to its storage"),
            ),
            Self::DiskFull => (
                "the disk of the state directory is full, or has no free inodes",
                format!(
                    "check `shoal system df -v --node {host}`, and run `shoal system prune --node {host}`"
                ),
            ),
            Self::DataPathDead => (
                "container traffic reaches no other node",
                format!("allow UDP between {host} and the other nodes, and run `shoal network verify`"),
            ),
        };
        NodeProblem {
            what: what.to_owned(),
            remedy,
            condition: Some(self),
            ..NodeProblem::default()
        }
    }
}
