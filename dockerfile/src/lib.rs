//! Dockerfiles in, a plan of stages and their steps out; every error names file, line and what to write instead.
//!
//! Called by whoever builds images. Nothing here reads a file, a clock or the environment: the caller passes the bytes
//! of the Dockerfile and of the ignore file, the build arguments, and what the base images say about themselves.
//! The rules are BuildKit's. Reading never panics and is bounded in bytes, instructions, nesting and sizes of values.

mod action;
mod command;
mod error;
mod evaluation;
mod expand;
mod glob;
mod heredoc;
mod ignore;
mod instruction;
mod key;
mod lines;
mod mode;
mod mount;
mod parse;
mod path;
mod plan;
mod repository;
mod settings;
mod words;

#[cfg(test)]
mod tests;

pub use action::{Action, AddedFile, Copy, CopyOptions, MakeDirectory, Run, Script, Step};
pub use error::Error;
pub use evaluation::Evaluation;
pub use expand::{MAX_NESTING, MAX_VALUE_BYTES};
pub use glob::{MAX_PATTERN_CHARS, PathPattern};
pub use ignore::{Ignore, MAX_PATTERNS};
pub use key::{FileContent, FileEntry, Key};
pub use lines::{MAX_FILE_BYTES, MAX_INSTRUCTIONS};
pub use mode::ModeChange;
pub use mount::{CacheSharing, Mount, MountKind};
pub use parse::{Dockerfile, parse};
pub use plan::{Options, Plan, Platform, Source};
pub use repository::Repository;
pub use settings::{HealthCheck, ImageSettings, StageSettings};
