//! Parsers for user input: Docker's short syntax, enum names, durations, numbers and text encodings.
//!
//! The CLI, the Compose loader and the Docker API share these parsers. A parser returns a typed error.
//! Anything that the three callers handle differently is left to them, such as relative paths, unknown
//! options and the wording of messages. The golden files in `core/tests/short_syntax` list those differences.

pub mod backup;
mod device;
mod names;
mod port;
mod restart;
pub mod route;
mod security;
mod suggest;
mod text;
mod tmpfs;
mod units;
mod volume;
mod words;

pub use device::{DeviceRef, is_device_permissions, parse_device};
pub use port::{PortError, PortFields, parse_host_address, parse_port_range, parse_protocol};
pub use restart::{RestartError, RestartMode, parse_restart};
pub use security::{SecurityOpt, parse_security_opt};
pub use suggest::nearest;
pub use text::{CommentStyle, decode, decode_with_comments};
pub use tmpfs::{UnsupportedTmpfsOption, parse_tmpfs, tmpfs_mount};
pub use units::{human_duration, parse_duration, parse_duration_lossy, parse_scaled};
pub use volume::{VolumeFields, VolumeOptions};
pub use words::{UnclosedQuote, WordStyle, Words, split_words};
