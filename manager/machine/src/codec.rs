//! The serialization interface for entries and snapshots.
//!
//! `ProtobufCodec` implements it for real managers and `PostcardCodec` for the simulator. The state machine
//! treats the bytes as opaque.

use shoal_core::store::{Entry, StoreExport};
use std::fmt;

/// An error decoding an entry or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} cannot be read: {reason}")]
pub struct CodecError {
    /// `entry` or `snapshot`.
    pub kind: &'static str,
    pub reason: String,
}

/// Encodes and decodes entries and snapshots. Every value must round-trip unchanged.
pub trait Codec: fmt::Debug + Send {
    fn encode_entry(&self, entry: &Entry) -> Vec<u8>;
    fn decode_entry(&self, bytes: &[u8]) -> Result<Entry, CodecError>;
    fn encode_snapshot(&self, export: &StoreExport) -> Vec<u8>;
    fn decode_snapshot(&self, bytes: &[u8]) -> Result<StoreExport, CodecError>;
}
