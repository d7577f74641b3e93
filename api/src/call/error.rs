//! Errors from connecting to managers.
//!
//! The messages name each address that was tried and why it failed.

use super::CONNECT_TIMEOUT;

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("no address of a manager is known")]
    NoAddress,
    #[error("expected host:port of a manager, found {0:?}")]
    Address(String),
    #[error("cannot connect to the manager at {address}")]
    Connect {
        address: String,
        #[source]
        source: tonic::transport::Error,
    },
    #[error("the manager at {address} did not answer within {} s", CONNECT_TIMEOUT.as_secs())]
    TimedOut { address: String },
    #[error("no manager could be reached: {}", join_messages(.0))]
    None(Vec<Self>),
}

impl CallError {
    /// Combines the failures for all `addresses`. An address without a recorded failure has timed out.
    pub(super) fn from_failures(addresses: Vec<String>, mut failures: Vec<Self>) -> Self {
        let failed: Vec<_> = failures
            .iter()
            .filter_map(Self::address)
            .map(str::to_owned)
            .collect();
        let timed_out = addresses.into_iter().filter(|address| !failed.contains(address));
        failures.extend(timed_out.map(|address| Self::TimedOut { address }));
        match failures.len() {
            0 => Self::NoAddress,
            1 => failures.remove(0),
            _ => Self::None(failures),
        }
    }

    /// Returns the message followed by its chain of sources.
    pub fn full_message(&self) -> String {
        shoal_core::error_chain(self)
    }

    fn address(&self) -> Option<&str> {
        match self {
            Self::Address(address) | Self::Connect { address, .. } | Self::TimedOut { address } => {
                Some(address)
            }
            Self::NoAddress | Self::None(_) => None,
        }
    }
}

fn join_messages(failures: &[CallError]) -> String {
    let reasons: Vec<String> = failures.iter().map(CallError::full_message).collect();
    reasons.join("; ")
}
