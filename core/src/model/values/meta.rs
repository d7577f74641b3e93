//! Metadata common to all stored objects.
//!
//! An object's version is the Raft index of the entry that last wrote it. An update carries the version it is
//! based on, and is rejected if the object was edited since. A change of its status alone is no edit.

use crate::model::time::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// User-defined key-value pairs.
pub type Labels = BTreeMap<String, String>;

/// The Raft index of the entry that last wrote an object; 0 before it was ever stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version(pub u64);

/// An object's version and timestamps. The store sets them when it applies an entry; the planner never does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    pub version: Version,
    pub created_at: WallTime,
    pub updated_at: WallTime,
}
