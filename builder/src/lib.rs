//! Builds images from Dockerfiles on this node.
//!
//! `shoal-dockerfile` decides what is to be done; here it is done, a stage after the other, with the containers and
//! images of `shoal-agent-runtime`. What a step made is kept under its key and found again by the next build. A build
//! that fails or is given up leaves finished steps, and no container or mount.

mod build;
mod context;
mod copy;
mod fetch;
mod files;
mod fingerprint;
mod git;
mod mounts;
mod network;
mod settings;
mod stage;
mod tree;

pub use build::{BuildEvent, BuildSpec, Builds, Built, Secret};
pub use context::{ContextError, read_context};
pub use files::ContextFiles;
pub use fingerprint::context_key;
pub use network::{StepAddress, StepNetwork};
pub use shoal_dockerfile::Key;
