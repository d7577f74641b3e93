//! Errors from connecting to managers.
//!
//! The messages name each address that was tried and why it failed.

use super::CONNECT_TIMEOUT;
use rustls::CertificateError;
use std::{error::Error, io};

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

    /// Returns each address whose certificate this client has refused, with the reason.
    pub fn certificate_errors(&self) -> impl Iterator<Item = (&str, &CertificateError)> {
        let failures = if let Self::None(failures) = self {
            failures
        } else {
            std::slice::from_ref(self)
        };
        failures.iter().filter_map(|failure| {
            let rustls::Error::InvalidCertificate(reason) = find_tls_error(failure)? else {
                return None;
            };
            Some((failure.address()?, reason))
        })
    }

    /// Returns whether a manager's certificate is from a root that this client does not have.
    pub fn is_other_root(&self) -> bool {
        self.certificate_errors().any(|(_, reason)| {
            matches!(
                reason,
                CertificateError::UnknownIssuer | CertificateError::BadSignature
            )
        })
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

/// Finds the TLS error in an error's source chain.
fn find_tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        // `io::Error::source` skips the wrapped error, so check that explicitly.
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let found = inner.and_then(|inner| inner.downcast_ref());
        if let Some(found) = found.or_else(|| error.downcast_ref()) {
            return Some(found);
        }
        next = error.source();
    }
    None
}

fn join_messages(failures: &[CallError]) -> String {
    let reasons: Vec<String> = failures.iter().map(CallError::full_message).collect();
    reasons.join("; ")
}
