//! Payloads: secrets and configs, small files that the cluster stores and delivers to the tasks that use
//! them.
//!
//! Versions are immutable and an update creates the next one. Service revisions refer to specific versions,
//! so a rollback restores the old content. `PayloadContent` does not print its bytes, so they never appear in
//! logs or errors.

use crate::model::{Labels, Meta, PayloadId, StackId, WallTime};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, sync::Arc};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PayloadKind {
    /// Encrypted on managers' disks, held only in memory on the nodes that use it, and never returned to
    /// clients.
    Secret,
    Config,
}

impl PayloadKind {
    /// Returns the user-facing name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Secret => "secret",
            Self::Config => "config",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload {
    pub id: PayloadId,
    pub meta: Meta,
    pub spec: PayloadSpec,
    /// The number of its newest version.
    pub version: u64,
    /// The stack that owns it.
    pub stack: Option<StackId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayloadSpec {
    pub kind: PayloadKind,
    /// Unique among the payloads of its kind.
    pub name: String,
    pub labels: Labels,
    /// Whether the content is a template, expanded for each task.
    pub template: bool,
}

impl PayloadSpec {
    /// The label of a secret that the cluster has generated.
    pub const GENERATED: &str = "shoal.generated";

    /// Returns whether only a request that names it may remove it, because nobody else has its content.
    pub fn is_generated(&self) -> bool {
        self.labels.contains_key(Self::GENERATED)
    }
}

/// Identifies one version of a payload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PayloadKey {
    pub payload: PayloadId,
    /// The version number, starting at 1.
    pub number: u64,
}

/// One version. Its content never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayloadVersion {
    pub key: PayloadKey,
    pub meta: Meta,
    pub content: PayloadContent,
    /// The spec's `template` flag when this version was created.
    pub template: bool,
    /// Set for a generated secret that data depends on.
    #[serde(default)]
    pub kept: Option<KeptSecret>,
    /// Whether a user has set this content of a secret by its name, and not with a deploy. Rollbacks keep it.
    #[serde(default)]
    pub is_rotation: bool,
}

/// The reason why the managers keep a version of a generated secret, even after it was replaced or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSecret {
    /// The spec with which the secret can be created again.
    pub spec: PayloadSpec,
    /// The volumes and folders whose writers had this version. `*` stands for any text.
    pub data: BTreeSet<String>,
    /// The identities that this data had. Other data that later takes one of its names does not depend on the version.
    pub identities: BTreeSet<crate::model::DataId>,
    /// Since when only a volume in a node's trash can need the version.
    pub idle_since: Option<WallTime>,
}

/// The bytes of a payload. They are never printed, and clones share them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayloadContent(Arc<[u8]>);

impl PayloadContent {
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for PayloadContent {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for PayloadContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Content({} bytes)", self.0.len())
    }
}

/// A payload mounted as a file in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayloadUse {
    pub kind: PayloadKind,
    /// The payload's name; in a stack, its name in the compose file.
    pub source: String,
    /// An absolute path in the container, or [`Self::VARIABLE_PREFIX`] and the name of an environment variable.
    pub target: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}

impl PayloadUse {
    pub const VARIABLE_PREFIX: &str = "env:";

    /// Returns the environment variable that gets the content, if no file does.
    pub fn variable(&self) -> Option<&str> {
        self.target.strip_prefix(Self::VARIABLE_PREFIX)
    }
}
