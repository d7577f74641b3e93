//! A stack: the services, networks, secrets and configs that one compose file names, applied as one transaction.
//!
//! The stored spec is what was last deployed, so that the next deploy can tell what changed and what a
//! user scaled by hand since.

use super::{
    Content, Meta, NetworkSpec, PayloadKey, PayloadKind, PayloadSpec, ServiceSpec, StackId, WallTime,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The label by which Docker's client tells what belongs to a stack. A service, network, secret or config that is made with
/// it, and whose name begins with the stack's, belongs to the stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The label in which Docker's client records a service's image as the stack's file names it.
pub const STACK_IMAGE_LABEL: &str = "com.docker.stack.image";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    pub id: StackId,
    pub meta: Meta,
    pub spec: StackSpec,
    /// Counts deploys from 1.
    pub revision: u64,
    /// Earlier deploys, oldest first.
    pub history: Vec<StackRevision>,
}

/// One deploy of a stack, kept so that a rollback can repeat it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackRevision {
    pub number: u64,
    pub deployed_at: WallTime,
    /// With the digests of its images, and without the contents of secrets and configs.
    pub spec: StackSpec,
    /// The versions that the stack's own secrets and configs had when the next deploy replaced this one.
    pub payloads: Vec<PayloadKey>,
    /// One of its services had not run, or was rolled back, when the next deploy replaced it.
    pub failed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackSpec {
    /// Unique among stacks.
    pub name: String,
    /// By the service's name within the file; the stored service is called `<stack>_<name>`.
    pub services: BTreeMap<String, ServiceSpec>,
    /// By the network's name within the file, which is what the services' uses say.
    pub networks: BTreeMap<String, StackNetwork>,
    /// By their names within the file, which is what the services' uses say.
    pub secrets: BTreeMap<String, StackPayload>,
    pub configs: BTreeMap<String, StackPayload>,
}

impl StackSpec {
    /// The secrets or the configs.
    pub fn payloads(&self, kind: PayloadKind) -> &BTreeMap<String, StackPayload> {
        match kind {
            PayloadKind::Secret => &self.secrets,
            PayloadKind::Config => &self.configs,
        }
    }
}

/// A network that a compose file names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StackNetwork {
    /// The stack's own; stored as `<stack>_<name>` unless the spec has a name.
    Own(NetworkSpec),
    /// Made by somebody else: its stored name. It must be there when the stack is deployed.
    External(String),
}

/// A secret or config that a compose file names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StackPayload {
    /// The stack's own; stored as `<stack>_<name>` unless the spec has a name. The content is there in what is deployed, and
    /// absent in what is stored of the stack.
    Own {
        spec: PayloadSpec,
        content: Option<Content>,
    },
    /// Made by somebody else: its stored name. It must be there when the stack is deployed.
    External(String),
}
