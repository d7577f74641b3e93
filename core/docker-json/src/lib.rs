//! Reads and writes Shoal's objects in the JSON of Docker's API, for `shoal inspect` and `shoal-docker`.
//!
//! Each JSON object has one module, with its `write` directly above its `read`. The crate is pure.
//!
//! To add a field:
//! 1. Add its key to `write` and `read` of the object that holds it, such as [`container`]. Both list every
//!    field of the model type, so the compiler points to them. List a new request key in [`schema`].
//! 2. If only one program prints the key, put it in that program's arm of the match on [`Dialect`].
//! 3. Set the field in `golden/full.json`, run `SHOAL_BLESS=1 cargo test -p shoal-cli -p shoal-docker golden`
//!    and review the difference.

// `json!` needs this for Docker's large objects.
#![recursion_limit = "256"]

pub mod container;
mod dialect;
mod fields;
pub mod host_config;
pub mod network;
pub mod node;
pub mod payload;
pub mod schema;
pub mod service;
pub mod task;
#[cfg(test)]
mod tests;
mod value;

pub use dialect::{Dialect, NEVER, with_stack_label};
pub use fields::{Fields, ReadError, is_non_zero};
pub use value::{extend, object_header};
