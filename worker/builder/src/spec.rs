//! The inputs, progress events and result of a build.

use bytes::Bytes;
use shoal_agent_runtime::Limits;
use shoal_dockerfile::NamedContext;
use shoal_images::image::{Credential, Digest, Reference};
use std::collections::BTreeMap;
use zeroize::Zeroizing;

/// The inputs and options of a build.
#[derive(Clone, Debug, Default)]
pub struct BuildSpec {
    /// Name of the Dockerfile, for error messages.
    pub file: String,
    pub dockerfile: Vec<u8>,
    /// The `--build-arg` values by name.
    pub arguments: BTreeMap<String, String>,
    /// Name or index of the target stage. Defaults to the last one.
    pub target: Option<String>,
    /// Whether to ignore the build cache.
    pub no_cache: bool,
    pub names: Vec<Reference>,
    /// Credentials by registry, for pulling base images.
    pub logins: Vec<(String, Credential)>,
    /// Additional image labels, which override those of the Dockerfile.
    pub labels: BTreeMap<String, String>,
    /// Default network of RUN steps: `host`, `none`, or empty for egress only.
    pub network: String,
    /// The target platform. Empty means the node's own.
    pub platform: String,
    /// Whether to pull base images even if they are present.
    pub pull: bool,
    /// Secrets for `RUN --mount=type=secret`, by ID.
    pub secrets: BTreeMap<String, Secret>,
    /// Additional (host name, address) entries for RUN steps.
    pub hosts: Vec<(String, String)>,
    /// Size of `/dev/shm` in RUN steps. Defaults to 64 MiB, as in Docker.
    pub shm_bytes: Option<u64>,
    /// Resource limits of RUN steps.
    pub limits: Limits,
    /// Names of the stages that ignore the build cache.
    pub no_cache_stages: Vec<String>,
    /// The `--build-context` values by name.
    pub contexts: BTreeMap<String, NamedContext>,
    /// The directory of the uploaded files that holds the main context. Empty if they all belong to it.
    pub context_directory: String,
    /// Whether to build every stage up to the target and report each one's image.
    pub all_stages: bool,
    /// Whether to store the result as build cache, which hides it from the image list.
    pub is_intermediate: bool,
    /// The stack to which an operator's build is confined.
    pub stack: Option<String>,
}

/// A build secret. Zeroed on drop and redacted in `Debug` output.
#[derive(Clone)]
pub struct Secret(pub(crate) Zeroizing<Vec<u8>>);

impl From<Vec<u8>> for Secret {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret")
    }
}

/// A progress event of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildEvent {
    /// A status line for the user.
    Status(String),
    /// The start of a step, or its reuse from the cache.
    Step(StepProgress),
    /// The image id of a finished stage other than the target. Sent only with `all_stages`.
    StageImage(Digest),
    /// Standard output of a RUN step.
    Stdout(Bytes),
    /// Standard error of a RUN step.
    Stderr(Bytes),
}

/// A step, as it is reported to the user. Displays as a status line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepProgress {
    /// Name of the stage.
    pub stage: String,
    /// The first line of the instruction.
    pub instruction: String,
    /// The instruction's position, from 1, among the `total` that the build executes.
    pub number: u32,
    pub total: u32,
    pub cached: bool,
}

impl std::fmt::Display for StepProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let suffix = if self.cached { " (cached)" } else { "" };
        write!(f, "[{}] {}{suffix}", self.stage, self.instruction)
    }
}

/// The result of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuiltImage {
    /// Docker's image id.
    pub id: Digest,
    /// The manifest's digest.
    pub digest: Digest,
}
