//! The name of a named volume or data folder, and its record on one node. See `volumes::identity`.

use crate::model::DataId;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::Path};

/// Maximum number of services in a [`DataRecord`]. Records are replicated and must stay small.
pub const MAX_DATA_WRITERS: usize = 8;

/// The number of released identities that a node remembers: as many as it can report.
pub const MAX_RELEASED_DATA: usize = crate::model::MAX_NODE_VOLUMES + crate::model::MAX_HOST_PATHS;

/// The name of data on a node. Stored objects and messages have it as text, in which only a folder's begins with a slash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataName<'a> {
    Volume(&'a str),
    /// The absolute path of a folder on the node.
    Folder(&'a str),
}

impl<'a> DataName<'a> {
    pub fn parse(text: &'a str) -> Self {
        if text.starts_with('/') {
            Self::Folder(text)
        } else {
            Self::Volume(text)
        }
    }

    pub fn as_str(self) -> &'a str {
        match self {
            Self::Volume(text) | Self::Folder(text) => text,
        }
    }

    pub fn is_volume(self) -> bool {
        matches!(self, Self::Volume(_))
    }

    pub fn is_folder(self) -> bool {
        matches!(self, Self::Folder(_))
    }

    /// Returns the path of a folder.
    pub fn folder(self) -> Option<&'a Path> {
        match self {
            Self::Volume(_) => None,
            Self::Folder(path) => Some(Path::new(path)),
        }
    }

    /// Returns the word for the data in messages.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Volume(_) => "volume",
            Self::Folder(_) => "folder",
        }
    }

    /// Returns whether `other` is this data, or a folder inside it.
    pub fn contains(self, other: DataName<'_>) -> bool {
        match (self, other) {
            (Self::Folder(outer), DataName::Folder(inner)) => Path::new(inner).starts_with(outer),
            _ => self == other,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRecord {
    pub id: DataId,
    /// Whether the node cannot find the data at the moment.
    pub missing: bool,
    /// Whether the node has ever seen a file in it.
    pub filled: bool,
    /// The names of the services that have mounted it writable, each with its lowest replica number, or 0 if the
    /// service is global. Unlike `Service::volume_nodes`, this outlives the service and the node's membership.
    pub writers: BTreeMap<String, u32>,
    /// Set for a replica's anonymous volume, once a task has mounted this copy.
    #[serde(default)]
    pub owner: Option<crate::model::VolumeOwner>,
    /// The folder in which the node has recognised the files of a database server, relative to the data.
    #[serde(default)]
    pub database: Option<String>,
}

impl DataRecord {
    /// Returns the record of new data.
    pub fn new(id: DataId) -> Self {
        Self {
            id,
            missing: false,
            filled: false,
            writers: BTreeMap::new(),
            owner: None,
            database: None,
        }
    }
}
