//! A fast postcard codec for entries and snapshots, independent of the production protobuf codec.
//!
//! Used only by the simulator; its output never reaches a real disk.

use shoal_core::store::{Entry, StoreExport};
use shoal_machine::{Codec, CodecError};

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PostcardCodec;

impl Codec for PostcardCodec {
    fn encode_entry(&self, entry: &Entry) -> Vec<u8> {
        encode(entry)
    }

    fn decode_entry(&self, bytes: &[u8]) -> Result<Entry, CodecError> {
        decode("entry", bytes)
    }

    fn encode_snapshot(&self, export: &StoreExport) -> Vec<u8> {
        encode(export)
    }

    fn decode_snapshot(&self, bytes: &[u8]) -> Result<StoreExport, CodecError> {
        decode("snapshot", bytes)
    }
}

fn encode<T: serde::Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).expect("postcard can serialize every model type to memory")
}

fn decode<T: serde::de::DeserializeOwned>(kind: &'static str, bytes: &[u8]) -> Result<T, CodecError> {
    postcard::from_bytes(bytes).map_err(|error| CodecError {
        kind,
        reason: error.to_string(),
    })
}
