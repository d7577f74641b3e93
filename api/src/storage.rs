//! Encodes and decodes Raft log entries and snapshots.
//!
//! The manager's state machine calls it through its `Codec` trait. Entries and snapshots carry a format
//! version: a reader stops at a newer one instead of dropping unknown data. Encryption and integrity checks
//! belong to the log store.

use crate::{convert::Malformed, v1};
use prost::Message;
use raft::eraftpb::ConfChangeV2;
use shoal_core::{
    model::{RequestId, Timestamp, WallTime},
    store::{Change, DigestCheck, ENTRY_VERSION, Entry, Object, ObjectKey, RequestOutcome, StoreExport},
};

/// The bytes are not a valid entry or snapshot, or use a newer format.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("it is truncated or corrupt")]
    Protobuf(#[source] prost::DecodeError),
    #[error("it is not a membership change")]
    Raft(#[source] prost011::DecodeError),
    #[error("{0}")]
    Malformed(#[source] Malformed),
    #[error("it needs version {min_version} of the format, this is {ENTRY_VERSION}: upgrade this manager")]
    TooNew { min_version: u32 },
}

impl From<Malformed> for StorageError {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}

pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    let change = |change: &Change| {
        let wire = match change {
            Change::Put(object) => v1::stored_change::Change::Put(object.clone().into()),
            Change::Delete(key) => v1::stored_change::Change::Delete(key.clone().into()),
        };
        v1::StoredChange { change: Some(wire) }
    };
    v1::StoredEntry {
        min_version: entry.min_version,
        epoch: entry.epoch,
        term: entry.term,
        planned_after: entry.planned_after,
        at: entry.at.0,
        wall: entry.wall.0,
        request: entry.request.as_ref().map(ToString::to_string),
        changes: entry.changes.iter().map(change).collect(),
        check: entry.check.as_ref().map(|check| v1::DigestCheck {
            index: check.index,
            version: check.version,
            digest: check.digest.to_vec(),
        }),
    }
    .encode_to_vec()
}

/// Decodes an entry. An entry in a newer format is returned without its changes: `apply` rejects it by its
/// `min_version`, and the caller can then report the log index.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, StorageError> {
    let stored = v1::StoredEntry::decode(bytes).map_err(StorageError::Protobuf)?;
    let newer = stored.min_version > ENTRY_VERSION;
    Ok(Entry {
        epoch: stored.epoch,
        min_version: stored.min_version,
        term: stored.term,
        planned_after: stored.planned_after,
        at: Timestamp(stored.at),
        wall: WallTime(stored.wall),
        request: stored.request.as_deref().map(parse_request_id).transpose()?,
        check: stored.check.map(parse_digest_check).transpose()?,
        changes: if newer {
            Vec::new()
        } else {
            stored
                .changes
                .into_iter()
                .map(parse_change)
                .collect::<Result<_, _>>()?
        },
    })
}

fn parse_request_id(text: &str) -> Result<RequestId, Malformed> {
    text.parse().map_err(|e| Malformed::new("request", e))
}

fn parse_digest(bytes: &[u8]) -> Result<[u8; 32], Malformed> {
    if let Ok(digest) = bytes.try_into() {
        return Ok(digest);
    }
    Err(Malformed::new(
        "digest",
        format!("has {} bytes, not 32", bytes.len()),
    ))
}

fn parse_digest_check(check: v1::DigestCheck) -> Result<DigestCheck, Malformed> {
    Ok(DigestCheck {
        index: check.index,
        version: check.version,
        digest: parse_digest(&check.digest)?,
    })
}

fn parse_change(stored: v1::StoredChange) -> Result<Change, Malformed> {
    match stored.change {
        Some(v1::stored_change::Change::Put(object)) => Object::try_from(object).map(Change::Put),
        Some(v1::stored_change::Change::Delete(key)) => ObjectKey::try_from(key).map(Change::Delete),
        None => Err(Malformed::new("changes", "has an entry of an unknown kind")),
    }
}

/// Decodes a membership change, as the Raft library encoded it in its own entry.
pub fn decode_member_change(bytes: &[u8]) -> Result<ConfChangeV2, StorageError> {
    <ConfChangeV2 as prost011::Message>::decode(bytes).map_err(StorageError::Raft)
}

/// Encodes a snapshot. Repeated fields are appended one item at a time, which protobuf allows, to avoid a
/// third copy of the state in memory.
pub fn encode_snapshot(export: &StoreExport) -> Vec<u8> {
    let mut bytes = v1::StoredSnapshot {
        min_version: export.version,
        epoch: export.epoch,
        index: export.index,
        last_effective: export.last_effective,
        now: export.now.0,
        digest_version: export.digest_version,
        digest: export.digest.to_vec(),
        ..v1::StoredSnapshot::default()
    }
    .encode_to_vec();
    for (id, outcome) in &export.requests {
        let request = v1::StoredRequest {
            request: id.to_string(),
            index: outcome.index,
            at: outcome.at.map(|at| at.0),
            created: outcome.created.clone().map(Into::into),
        };
        let requests = vec![request];
        let part = v1::StoredSnapshot {
            requests,
            ..v1::StoredSnapshot::default()
        };
        bytes.extend(part.encode_to_vec());
    }
    for object in &export.objects {
        let objects = vec![object.clone().into()];
        let part = v1::StoredSnapshot {
            objects,
            ..v1::StoredSnapshot::default()
        };
        bytes.extend(part.encode_to_vec());
    }
    bytes
}

pub fn decode_snapshot(bytes: &[u8]) -> Result<StoreExport, StorageError> {
    let stored = v1::StoredSnapshot::decode(bytes).map_err(StorageError::Protobuf)?;
    if stored.min_version > ENTRY_VERSION {
        return Err(StorageError::TooNew {
            min_version: stored.min_version,
        });
    }
    let request = |stored: v1::StoredRequest| -> Result<_, Malformed> {
        let created = stored.created.map(ObjectKey::try_from).transpose()?;
        let outcome = RequestOutcome {
            index: stored.index,
            at: stored.at.map(Timestamp),
            created,
        };
        Ok((parse_request_id(&stored.request)?, outcome))
    };
    Ok(StoreExport {
        epoch: stored.epoch,
        index: stored.index,
        last_effective: stored.last_effective,
        now: Timestamp(stored.now),
        version: stored.min_version,
        digest_version: stored.digest_version,
        digest: parse_digest(&stored.digest)?,
        requests: stored
            .requests
            .into_iter()
            .map(request)
            .collect::<Result<_, _>>()?,
        objects: stored
            .objects
            .into_iter()
            .map(Object::try_from)
            .collect::<Result<_, _>>()?,
    })
}
