//! Parses Dockerfiles and plans their stages and steps, following BuildKit's rules.
//!
//! The crate does no I/O: the caller passes the Dockerfile, the ignore file, the build arguments and the base
//! images' settings. Parsing never panics and is bounded in file size, instruction count, nesting and value
//! size. Errors name the file, the line and the fix.

mod action;
mod command;
mod contexts;
mod error;
mod evaluation;
mod expand;
mod glob;
mod heredoc;
mod history;
mod ignore;
mod instruction;
mod key;
mod lines;
mod mode;
mod mount;
mod parse;
mod path;
mod plan;
mod platform;
mod repository;
mod settings;
mod words;

#[cfg(test)]
mod buildkit_tests;
#[cfg(test)]
mod tests;

pub use action::{Action, AddedFile, Copy, CopyOptions, MakeDirectory, Run, Script, Step};
pub use contexts::{NamedContext, short_name};
pub use error::Error;
pub use evaluation::Evaluation;
pub use expand::{MAX_NESTING, MAX_VALUE_BYTES};
pub use glob::{MAX_PATTERN_CHARS, PathPattern};
pub use ignore::{IgnorePatterns, MAX_PATTERNS};
pub use key::{FileContent, FileEntry, Key};
pub use lines::{MAX_FILE_BYTES, MAX_INSTRUCTIONS};
pub use mode::ModeChange;
pub use mount::{CacheSharing, Mount, MountKind};
pub use parse::{Dockerfile, parse};
pub use plan::{Options, Plan, Source};
pub use platform::Platform;
pub use repository::Repository;
pub use settings::{HealthCheck, ImageSettings, StageSettings};
