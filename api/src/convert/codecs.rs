//! Exceptions to a field's usual conversion, chosen in `wire_struct!` with `with`.
//!
//! A codec is any value with `encode` and `decode` methods. Whether a default is written or omitted is part
//! of the stored format, so a field's codec must not change once it has been released.

use super::{Malformed, Wire};
use shoal_core::store::format::{labels::Labelled, sentences::Recoverable};
use std::convert::Infallible;

/// Converts with `Wire`. Used for fields without `with`; an absent message is then an error.
pub(super) struct Plain;

impl Plain {
    pub(super) fn encode<T: Wire<W>, W>(self, value: T) -> W {
        value.into_wire()
    }

    pub(super) fn decode<T: Wire<W>, W>(self, wire: W) -> Result<T, T::Error> {
        T::from_wire(wire)
    }
}

/// Omits the default value, and reads an absent field as the default. Use it when adding a message or enum
/// field to a stored type: objects that leave the new field at its default then encode as before.
pub(super) struct OmitDefault;

impl OmitDefault {
    pub(super) fn encode<T: Wire<W> + Default + PartialEq, W>(self, value: T) -> Option<W> {
        (value != T::default()).then(|| value.into_wire())
    }

    pub(super) fn decode<T: Wire<W> + Default, W>(self, wire: Option<W>) -> Result<T, T::Error> {
        OrDefault.decode(wire)
    }
}

/// Always writes the field, and reads an absent field as the default.
pub(super) struct OrDefault;

impl OrDefault {
    pub(super) fn encode<T: Wire<W>, W>(self, value: T) -> Option<W> {
        Some(value.into_wire())
    }

    pub(super) fn decode<T: Wire<W> + Default, W>(self, wire: Option<W>) -> Result<T, T::Error> {
        wire.map_or_else(|| Ok(T::default()), T::from_wire)
    }
}

/// Always writes the field, and reads an absent field as the given value.
pub(super) struct Or<T>(pub(super) T);

impl<T> Or<T> {
    pub(super) fn encode<W>(self, value: T) -> Option<W>
    where
        T: Wire<W>,
    {
        Some(value.into_wire())
    }

    pub(super) fn decode<W>(self, wire: Option<W>) -> Result<T, T::Error>
    where
        T: Wire<W>,
    {
        wire.map_or(Ok(self.0), T::from_wire)
    }
}

/// Reads an enum's `UNSPECIFIED` as the default.
pub(super) struct UnspecifiedIsDefault;

impl UnspecifiedIsDefault {
    pub(super) fn encode<T: Wire<i32>>(self, value: T) -> i32 {
        value.into_wire()
    }

    pub(super) fn decode<T: Wire<i32> + Default>(self, number: i32) -> Result<T, T::Error> {
        OrDefault.decode((number != 0).then_some(number))
    }
}

/// Encodes `None` as an enum's `UNSPECIFIED`. A value that only a newer sender knows is also read as `None`.
pub(super) struct UnknownIsNone;

impl UnknownIsNone {
    pub(super) fn encode<T: Wire<i32>>(self, value: Option<T>) -> i32 {
        value.map_or(0, T::into_wire)
    }

    pub(super) fn decode<T: Wire<i32>>(self, number: i32) -> Result<Option<T>, Infallible> {
        Ok(T::from_wire(number).ok())
    }
}

/// Encodes `None` as an empty `bytes` field.
pub(super) struct EmptyIsNone;

impl EmptyIsNone {
    pub(super) fn encode<T: Wire<Vec<u8>>>(self, value: Option<T>) -> Vec<u8> {
        value.map(T::into_wire).unwrap_or_default()
    }

    pub(super) fn decode<T: Wire<Vec<u8>>>(self, bytes: Vec<u8>) -> Result<Option<T>, T::Error> {
        (!bytes.is_empty()).then(|| T::from_wire(bytes)).transpose()
    }
}

/// Decodes a number that is too large for the model's type as the given maximum. Validation then rejects it
/// with a message that names the field's real limit.
pub(super) struct Saturating<T>(pub(super) T);

impl<T: Into<u32> + TryFrom<u32>> Saturating<T> {
    pub(super) fn encode(self, value: Option<T>) -> Option<u32> {
        value.map(Into::into)
    }

    pub(super) fn decode(self, number: Option<u32>) -> Result<Option<T>, Malformed> {
        Ok(number.map(|number| T::try_from(number).unwrap_or(self.0)))
    }
}

/// Converts a whole struct whose modes are labels in the message.
pub(super) struct InLabels;

impl InLabels {
    pub(super) fn encode<T: Labelled>(mut value: T) -> T {
        value.encode_labels();
        value
    }

    pub(super) fn decode<T: Labelled>(mut value: T) -> T {
        value.decode_labels();
        value
    }
}

/// Converts a whole struct with fields that the previous release sends only as a part of a text.
pub(super) struct InSentences;

impl InSentences {
    pub(super) fn encode<T>(value: T) -> T {
        value
    }

    pub(super) fn decode<T: Recoverable>(mut value: T) -> T {
        value.recover();
        value
    }
}
