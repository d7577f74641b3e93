//! Converts Compose files to a `StackSpec`, with diagnostics that point to a file and line.
//!
//! This crate does no I/O and reads neither the clock nor the environment: the caller passes in texts and
//! variables, and supplies referenced files through [`Files`]. Every key of the specification is either
//! applied or reported with a reason. Loading never panics and is bounded in bytes, depth, aliases and nodes.

mod backups;
mod chain;
mod check;
mod dotenv;
mod interpolate;
mod keys;
mod links;
mod load;
mod merge;
mod networks;
mod numbers;
mod parse;
mod paths;
mod payloads;
mod reader;
mod render;
mod report;
mod service;
mod targets;
mod traefik;
mod tree;
mod volumes;
mod volumes_from;

#[cfg(test)]
mod tests;

pub use dotenv::{EnvFileError, parse as parse_env_file};
pub use load::{
    DEFAULT_FILES, FileError, Files, Loaded, OVERRIDE_FILES, Options, SourceFile, files_from_variables, load,
};
pub use parse::{MAX_ALIASED_BYTES, MAX_DEPTH, MAX_FILE_BYTES, MAX_NODES};
pub use payloads::SecretSource;
pub use report::{Diagnostic, Severity};
pub use service::{
    Build, BuildContext, BuildSecret,
    pull_policy::PullPolicy,
    watch::{WatchAction, WatchRule},
};
pub use targets::Target;
