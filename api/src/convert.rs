//! Conversions between core's model types and the protobuf messages in `v1`.
//!
//! Converting to protobuf cannot fail. Converting from protobuf can, and the error names the field by its
//! path. The result is always a valid value of its type; semantic checks of a spec belong to
//! `shoal_core::validate`.

mod batch;
mod cluster;
mod container;
mod devices;
mod dispatch;
mod error;
mod network;
mod node;
mod object;
mod payload;
mod raft;
mod service;
mod stack;
mod standalone;
mod tables;
mod task;
#[cfg(test)]
mod tests;
mod user;

pub use batch::snapshot_batches;
pub use dispatch::{AssignmentsJoiner, reports_from_wire, split_assignments};
pub use error::{Details, HINT_RETRY, error_details, malformed_details, refusal_details, status};
pub use object::events_from_wire;
pub use raft::{raft_envelope, raft_message};

use std::time::Duration;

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
        self.field = if self.field.is_empty() {
            field.to_owned()
        } else {
            format!("{field}.{}", self.field)
        };
        self
    }
}

/// Implements conversions in both directions between two enums with the same variant names.
macro_rules! same_variants {
    ($core:ty, $wire:ty, $($variant:ident),+ $(,)?) => {
        impl From<$core> for $wire {
            fn from(value: $core) -> Self {
                match value {
                    $(<$core>::$variant => Self::$variant,)+
                }
            }
        }

        impl TryFrom<$wire> for $core {
            type Error = crate::convert::Malformed;

            fn try_from(value: $wire) -> Result<Self, Self::Error> {
                match value {
                    $(<$wire>::$variant => Ok(Self::$variant),)+
                    <$wire>::Unspecified => Err(crate::convert::Malformed::new("", "is not set")),
                }
            }
        }
    };
}
use same_variants;

/// Converts a protobuf enum number to core's enum.
fn parse_enum<Wire, Core>(number: i32, field: &str) -> Result<Core, Malformed>
where
    Wire: TryFrom<i32> + TryInto<Core, Error = Malformed>,
{
    let Ok(wire) = Wire::try_from(number) else {
        return Err(Malformed::new(
            field,
            format!("unknown value {number}: the sender is newer"),
        ));
    };
    wire.try_into().map_err(|e| e.within(field))
}

/// Like `parse_enum`, but an absent field, as written by older versions, yields the default.
fn parse_enum_or_default<Wire, Core>(number: Option<i32>, field: &str) -> Result<Core, Malformed>
where
    Wire: TryFrom<i32> + TryInto<Core, Error = Malformed>,
    Core: Default,
{
    number.map_or_else(
        || Ok(Core::default()),
        |number| parse_enum::<Wire, _>(number, field),
    )
}

/// Converts a required message field.
fn required<Wire, Core>(value: Option<Wire>, field: &str) -> Result<Core, Malformed>
where
    Wire: TryInto<Core, Error = Malformed>,
{
    value
        .ok_or_else(|| Malformed::new(field, "is missing"))?
        .try_into()
        .map_err(|e| e.within(field))
}

/// Converts an optional message field.
fn optional<Wire, Core>(value: Option<Wire>, field: &str) -> Result<Option<Core>, Malformed>
where
    Wire: TryInto<Core, Error = Malformed>,
{
    value
        .map(|value| value.try_into().map_err(|e: Malformed| e.within(field)))
        .transpose()
}

/// Converts a repeated field.
fn repeated<Wire, Core>(values: Vec<Wire>, field: &str) -> Result<Vec<Core>, Malformed>
where
    Wire: TryInto<Core, Error = Malformed>,
{
    values
        .into_iter()
        .enumerate()
        .map(|(index, value)| {
            value
                .try_into()
                .map_err(|e| e.within(&format!("{field}[{index}]")))
        })
        .collect()
}

/// Parses a string field, such as an ID.
fn parse_field<T: std::str::FromStr<Err: ToString>>(text: &str, field: &str) -> Result<T, Malformed> {
    text.parse().map_err(|e: T::Err| Malformed::new(field, e))
}

fn parse_optional<T>(text: Option<&str>, field: &str) -> Result<Option<T>, Malformed>
where
    T: std::str::FromStr<Err: ToString>,
{
    text.map(|text| parse_field(text, field)).transpose()
}

/// Parses a repeated string field, such as addresses or subnets.
fn parse_list<T>(list: &[String], field: &str) -> Result<Vec<T>, Malformed>
where
    T: std::str::FromStr<Err: ToString>,
{
    let one = |(index, text): (usize, &String)| parse_field(text, &format!("{field}[{index}]"));
    list.iter().enumerate().map(one).collect()
}

fn to_strings<T: ToString>(list: &[T]) -> Vec<String> {
    list.iter().map(ToString::to_string).collect()
}

/// Converts to nanoseconds, saturating at about 584 years, which no valid spec reaches.
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
