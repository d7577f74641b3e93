//! Conversions between core's model types and the protobuf messages in `v1`.
//!
//! Converting to protobuf cannot fail. Converting from protobuf can, and the error names the field by its
//! path. The result is always a valid value of its type; semantic checks of a spec belong to
//! `shoal_core::request::validate`.
//!
//! Each struct has one `wire_struct!` that lists its fields; see `macros.rs`. `wire.rs` converts the fields'
//! types, and `codecs.rs` has the exceptions that a field can choose.

#[macro_use]
mod macros;

mod automation;
mod backup;
mod batch;
mod cluster;
mod codecs;
mod container;
mod devices;
mod dispatch;
mod error;
mod mirror;
mod network;
mod node;
mod object;
mod payload;
mod raft;
mod routing;
mod service;
mod stack;
mod standalone;
mod tables;
mod task;
#[cfg(test)]
mod tests;
mod update;
mod user;
mod verdict;
mod wire;

pub use batch::snapshot_batches;
pub use dispatch::{AssignmentsJoiner, reports_from_wire, split_assignments};
pub use error::{Details, HINT_RETRY, error_details, malformed_details, refusal_details, status};
pub use object::events_from_wire;
pub use raft::{raft_envelope, raft_message};

use wire::{DecodeError, Wire, decode};

/// A message that cannot be converted to its model type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {reason}")]
pub struct Malformed {
    /// The path of the field (`spec.task.container.image`).
    pub field: String,
    pub reason: String,
}

impl Malformed {
    pub fn new(field: impl Into<String>, reason: impl ToString) -> Self {
        Self {
            field: field.into(),
            reason: reason.to_string(),
        }
    }

    /// Prefixes the field path with the enclosing message's `field`.
    #[must_use]
    pub(crate) fn within(mut self, field: &str) -> Self {
        let needs_dot = !self.field.is_empty() && !self.field.starts_with('[');
        let dot = if needs_dot { "." } else { "" };
        self.field = format!("{field}{dot}{}", self.field);
        self
    }
}
