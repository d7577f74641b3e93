//! Carries the gate of a write to the leader, and its review back. `review.proto` describes the protocol.
//!
//! The gate is metadata and the review is appended to the response, so every write has both without fields of its own.

use crate::{
    access::{Route, route},
    audit::recorded_fields,
    convert::Malformed,
    v1,
};
use prost::Message as _;
use std::sync::{Arc, Mutex, PoisonError};
use tonic::metadata::{MetadataMap, MetadataValue};

const GATE: &str = "shoal-gate-bin";

/// The size of gRPC's message prefix: a compression flag and a length.
const FRAME_HEADER_BYTES: usize = 5;

/// The gate that a call has, and the review that its handler has collected. Cheap to clone.
#[derive(Clone, Debug)]
pub struct CallReview {
    pub gate: v1::ReviewGate,
    review: Arc<Mutex<v1::Review>>,
}

/// Returns whether the RPC is one that the leader reviews. Its request and its response are single messages.
pub fn is_reviewed(path: &str) -> bool {
    route(path) == Some(Route::Leader) && recorded_fields(path).is_some()
}

pub fn set_gate(metadata: &mut MetadataMap, gate: &v1::ReviewGate) {
    metadata.insert_bin(GATE, MetadataValue::from_bytes(&gate.encode_to_vec()));
}

/// Returns the review in the body of a response. A leader of the previous release sends none.
pub fn of_body(body: &[u8]) -> Option<v1::Review> {
    v1::ReviewedResponse::decode(body.get(FRAME_HEADER_BYTES..)?)
        .ok()?
        .review
}

impl CallReview {
    /// Returns `None` for a call without a gate.
    pub(crate) fn of(metadata: &MetadataMap) -> Result<Option<Self>, Malformed> {
        let Some(value) = metadata.get_bin(GATE) else {
            return Ok(None);
        };
        let bytes = value.to_bytes().map_err(|error| Malformed::new(GATE, error))?;
        let gate = v1::ReviewGate::decode(bytes).map_err(|error| Malformed::new(GATE, error))?;
        Ok(Some(Self {
            gate,
            review: Arc::default(),
        }))
    }

    /// Adds the review of one of the call's requests.
    pub fn add(&self, review: v1::Review) {
        // Ignoring a poisoned lock is safe: the lists only grow.
        let mut own = self.review.lock().unwrap_or_else(PoisonError::into_inner);
        own.findings.extend(review.findings);
        own.effects.extend(review.effects);
        own.is_plan = review.is_plan;
    }

    pub(crate) fn finish(&self) -> v1::ReviewedResponse {
        let review = std::mem::take(&mut *self.review.lock().unwrap_or_else(PoisonError::into_inner));
        v1::ReviewedResponse { review: Some(review) }
    }
}
