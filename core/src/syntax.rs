//! Helpers for parsing user input: text encodings, durations, decimal numbers and typo suggestions.
//!
//! Shared by the compose and Dockerfile parsers, so that both accept the same files and suggest the same
//! corrections.

mod names;
mod suggest;
mod text;
mod units;

pub use names::RestartMode;
pub use suggest::nearest;
pub use text::{CommentStyle, decode, decode_with_comments};
pub use units::{parse_duration, parse_scaled};
