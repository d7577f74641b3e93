//! The run directory of a container: the versioned protocol between `shoald`, `shoal-shim` and `shoal-spawn`.
//!
//! Defines everything that must outlive the daemon: the directory layout, the messages on the shim's socket,
//! the exit record and the requests to `shoal-spawn`. A new daemon must work with shims of an older version,
//! so every format starts with a version number.

pub mod conf;
pub mod crash;
pub mod exit;
#[cfg(feature = "json")]
pub mod id_range;
pub mod layout;
pub mod log;
pub mod message;
pub mod pid;
#[cfg(feature = "json")]
pub mod process;
mod record;
pub mod report;
#[cfg(feature = "json")]
pub mod request;

pub use record::RecordError;

/// Version of the run directory format. Socket messages are versioned by [`message::PROTOCOL`].
pub const VERSION: u32 = 1;
