//! The protobuf codec that real managers use for their log and snapshots.
//!
//! A thin adapter from `shoal_api::storage` to the `Codec` trait.

use crate::{Codec, CodecError};
use shoal_api::storage::{self, StorageError};
use shoal_core::store::{Entry, StoreExport};

#[derive(Clone, Copy, Debug, Default)]
pub struct ProtobufCodec;

fn codec_error(kind: &'static str) -> impl FnOnce(StorageError) -> CodecError {
    move |error| CodecError {
        kind,
        reason: error.to_string(),
    }
}

impl Codec for ProtobufCodec {
    fn encode_entry(&self, entry: &Entry) -> Vec<u8> {
        storage::encode_entry(entry)
    }

    fn decode_entry(&self, bytes: &[u8]) -> Result<Entry, CodecError> {
        storage::decode_entry(bytes).map_err(codec_error("entry"))
    }

    fn encode_snapshot(&self, export: &StoreExport) -> Vec<u8> {
        storage::encode_snapshot(export)
    }

    fn decode_snapshot(&self, bytes: &[u8]) -> Result<StoreExport, CodecError> {
        storage::decode_snapshot(bytes).map_err(codec_error("snapshot"))
    }
}
