//! A stack: the services, networks, secrets and configs of one compose file, applied in one transaction.
//!
//! The stored spec is the last one deployed, so the next deploy can distinguish changes in the file from
//! manual scaling.

use crate::model::{
    Maintenance, Meta, NetworkSpec, PayloadContent, PayloadKey, PayloadKind, PayloadSpec, ServiceId,
    ServiceSpec, StackBackups, StackId, WallTime,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The label by which Docker's client identifies a stack's objects. A service, network, secret or config
/// created with it belongs to the stack if its name starts with the stack's name.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The label in which Docker's client records a service's image as written in the compose file.
pub const STACK_IMAGE_LABEL: &str = "com.docker.stack.image";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    pub id: StackId,
    pub meta: Meta,
    pub spec: StackSpec,
    /// The number of the current deploy, starting at 1.
    pub revision: u64,
    /// Earlier deploys, oldest first.
    pub history: Vec<StackRevision>,
    /// The revision with which the current deploy left each of its services.
    #[serde(default)]
    pub deployed: BTreeMap<ServiceId, u64>,
    #[serde(default)]
    pub maintenance: Option<Maintenance>,
    /// The time of the current deploy, if the stack has changed since. Read it with [`Self::deploy_time`].
    #[serde(default)]
    pub deployed_at: Option<WallTime>,
    #[serde(default)]
    pub origin: Option<crate::model::ProjectOrigin>,
}

impl Stack {
    /// Returns the time of the current deploy.
    pub fn deploy_time(&self) -> WallTime {
        self.deployed_at.unwrap_or(self.meta.updated_at)
    }
}

/// One deploy of a stack, kept so that a rollback can repeat it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackRevision {
    pub number: u64,
    pub deployed_at: WallTime,
    /// The deployed spec, with image digests and without the contents of secrets and configs.
    pub spec: StackSpec,
    /// The versions that the stack's own secrets and configs had when the next deploy replaced this one.
    pub payloads: Vec<PayloadKey>,
    /// Whether one of its services had not run, or had been rolled back, when the next deploy replaced it.
    pub failed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackSpec {
    /// Unique among stacks.
    pub name: String,
    /// Services by their name in the compose file. The stored service is named `<stack>_<name>`.
    pub services: BTreeMap<String, ServiceSpec>,
    /// Networks by their name in the compose file, which the services refer to.
    pub networks: BTreeMap<String, StackNetwork>,
    /// Secrets by their name in the compose file, which the services refer to.
    pub secrets: BTreeMap<String, StackPayload>,
    pub configs: BTreeMap<String, StackPayload>,
    #[serde(default)]
    pub backups: StackBackups,
    /// The volumes that the file declares as external. No task creates them.
    #[serde(default)]
    pub external_volumes: BTreeSet<String>,
}

impl StackSpec {
    /// Returns the secrets or the configs.
    pub fn payloads(&self, kind: PayloadKind) -> &BTreeMap<String, StackPayload> {
        match kind {
            PayloadKind::Secret => &self.secrets,
            PayloadKind::Config => &self.configs,
        }
    }
}

/// A network declared in a compose file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "a stack has few networks, and most are its own"
)]
pub enum StackNetwork {
    /// Owned by the stack, and stored as `<stack>_<name>` unless the spec has a name.
    Own(NetworkSpec),
    /// The name of an external network, which must exist when the stack is deployed.
    External(String),
}

/// A secret or config declared in a compose file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StackPayload {
    /// Owned by the stack, and stored as `<stack>_<name>` unless the spec has a name. `content` is set in a
    /// deploy request and cleared in the stored stack.
    Own {
        spec: PayloadSpec,
        content: Option<PayloadContent>,
    },
    /// The name of an external secret or config, which must exist when the stack is deployed.
    External(String),
}
