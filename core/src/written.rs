//! How people write things down: files in any encoding, durations and numbers, words with a letter wrong.
//!
//! Shared by the readers of compose files and of Dockerfiles, so that both take the same files and correct the same
//! mistakes.

mod suggest;
mod text;
mod units;

pub use suggest::nearest;
pub use text::{Comments, decode, decode_with_comments};
pub use units::{parse_duration, scaled};
