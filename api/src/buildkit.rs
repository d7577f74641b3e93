//! The subset of BuildKit's protocol that its clients need to build images, generated from `proto/buildkit`.
//!
//! Package names, service names and field numbers are BuildKit's. Only `shoal-docker` uses it.

#![allow(
    clippy::allow_attributes,
    clippy::all,
    clippy::pedantic,
    clippy::too_many_lines,
    clippy::allow_attributes_without_reason,
    clippy::excessive_nesting,
    unused_qualifications,
    reason = "generated code"
)]

/// The timestamp type used in these messages.
pub use prost_types::Timestamp;

/// The control service, served by the daemon.
pub mod control {
    tonic::include_proto!("moby.buildkit.v1");
}

/// The gateway service, served by the daemon for clients that drive their own build.
pub mod gateway {
    tonic::include_proto!("moby.buildkit.v1.frontend");
}

/// The file transfer services, served by the client.
pub mod filesync {
    tonic::include_proto!("moby.filesync.v1");
}

/// The secrets service, served by the client.
pub mod secrets {
    tonic::include_proto!("moby.buildkit.secrets.v1");
}

impl std::fmt::Debug for secrets::GetSecretResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GetSecretResponse")
    }
}

impl std::fmt::Debug for filesync::CredentialsResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CredentialsResponse")
    }
}
