//! Builds images from Dockerfiles on this node.
//!
//! `shoal-dockerfile` plans the build. This crate executes the plan stage by stage, using the containers of
//! `shoal-agent-runtime` and the store of `shoal-images`. Each step's result is cached under its key. A failed
//! or cancelled build keeps its finished steps and leaves no container or mount behind.

mod attributes;
mod build;
mod cache_mount;
mod confinement;
mod context;
mod copy;
mod copy_tree;
mod fetch;
mod files;
mod fingerprint;
mod git;
mod mount_points;
mod mounts;
mod network;
mod remote;
mod selection;
mod settings;
mod spec;
mod stage;
mod tree;

pub use build::ImageBuilder;
pub use cache_mount::CACHE_MOUNT_LABEL;
pub use context::{ContextError, read_context, unpack_context};
pub use files::ContextFiles;
pub use fingerprint::context_key;
pub use network::{StepAddress, StepNetwork};
pub use remote::fetch_context;
pub use shoal_dockerfile::{Key, NamedContext};
pub use spec::{BuildEvent, BuildSpec, BuiltImage, Secret, StepProgress};
