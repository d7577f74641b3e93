//! Builds images from Dockerfiles on this node.
//!
//! `shoal-dockerfile` plans the build. This crate executes the plan stage by stage, using the containers of
//! `shoal-agent-runtime` and the store of `shoal-images`. Each step's result is cached under its key. A failed
//! or cancelled build keeps its finished steps and leaves no container or mount behind.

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

pub use build::{BuildEvent, BuildSpec, BuiltImage, ImageBuilder, Secret};
pub use context::{ContextError, read_context};
pub use files::ContextFiles;
pub use fingerprint::context_key;
pub use network::{StepAddress, StepNetwork};
pub use shoal_dockerfile::Key;
