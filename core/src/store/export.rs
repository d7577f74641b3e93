//! Exports and imports the store as plain data, for snapshots.
//!
//! The codec in `api` encodes the export. Importing verifies the digest, so a damaged snapshot is rejected
//! instead of served.

use super::{
    Store,
    digest::{DIGEST_VERSION, HashSum},
    entry::RequestOutcome,
    object::Object,
    view::{Header, StoreView},
};
use crate::model::{RequestId, Timestamp};
use serde::{Deserialize, Serialize};

/// The full contents of a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreExport {
    pub epoch: u64,
    /// The Raft index of the last entry seen.
    pub index: u64,
    /// The Raft index of the last entry that took effect.
    pub last_effective: u64,
    pub now: Timestamp,
    /// `StoreView::version`: the entry format that a member needs to import this.
    pub version: u32,
    pub digest_version: u32,
    pub digest: [u8; 32],
    pub requests: Vec<(RequestId, RequestOutcome)>,
    pub objects: Vec<Object>,
}

/// An error from importing a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    #[error(
        "the snapshot at index {index} has the wrong digest: expected {}, found {}",
        short(.expected), short(.found)
    )]
    DigestDiffers {
        index: u64,
        expected: [u8; 32],
        found: [u8; 32],
    },
}

fn short(digest: &[u8; 32]) -> String {
    digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

impl StoreView {
    /// Exports this state, whose digest is `digest`.
    pub fn export(&self, digest: [u8; 32]) -> StoreExport {
        StoreExport {
            epoch: self.epoch(),
            index: self.index(),
            last_effective: self.last_effective_index(),
            now: self.now(),
            version: self.version(),
            digest_version: DIGEST_VERSION,
            digest,
            requests: self
                .request_outcomes()
                .map(|(id, outcome)| (id.clone(), outcome.clone()))
                .collect(),
            objects: self.objects().collect(),
        }
    }
}

impl Store {
    pub fn export(&self) -> StoreExport {
        self.view.export(self.digest())
    }

    /// Imports a snapshot. The digest is verified if it has the same `DIGEST_VERSION`.
    pub fn import(export: StoreExport) -> Result<Self, ImportError> {
        let header = Header {
            epoch: export.epoch,
            index: export.index,
            last_effective: export.last_effective,
            now: export.now,
            version: export.version,
        };
        let mut view = StoreView {
            header,
            ..StoreView::default()
        };
        for object in export.objects {
            view.put(object);
        }
        for (request, outcome) in export.requests {
            view.insert_request(request, outcome);
        }
        let store = Self {
            sum: HashSum::of(&view),
            view,
        };
        let found = store.digest();
        if export.digest_version == DIGEST_VERSION && found != export.digest {
            return Err(ImportError::DigestDiffers {
                index: export.index,
                expected: export.digest,
                found,
            });
        }
        Ok(store)
    }
}
