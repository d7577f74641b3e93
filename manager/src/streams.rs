//! Log and exec streams. A client calls this manager, the manager sends a request in the worker's session,
//! and the worker dials back: it opens a new stream to the manager for the data.
//!
//! The dispatcher receives each node's requests from the broker. The gRPC services `Logs`, `Exec` and
//! `Streams` connect the two ends. Nothing is stored: a stream lasts as long as both its ends.

mod attach;
mod broker;
mod exec;
mod log_target;
mod logs;
mod next_start;
mod peer_managers;
#[cfg(test)]
mod tests;

pub use attach::{CallerNode, StreamsService};
pub use broker::{OpenStreamError, StreamBroker};
pub use exec::ExecService;
pub use logs::LogsService;
pub(crate) use peer_managers::PeerManagers;

use shoal_api::{
    convert::{Details, HINT_RETRY, refusal_details, status},
    v1::ErrorCode,
};
use shoal_core::request::rejection::Rejection;
use tonic::Status;

/// Converts a rejection from core to a gRPC status.
fn refusal_status(refusal: Rejection) -> Status {
    status(refusal_details(refusal))
}

impl From<OpenStreamError> for Status {
    fn from(error: OpenStreamError) -> Self {
        status(Details::new(ErrorCode::Unavailable, error.to_string()).with_hint(HINT_RETRY))
    }
}
