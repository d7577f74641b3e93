//! The manager's gRPC services, one per file. Each is a struct that holds a driver handle.
//!
//! A service converts the request, calls the handle and converts the result; it makes no decisions. Requests
//! are authorized before they get here.

pub(crate) mod addresses;
pub(crate) mod alerts;
mod author;
pub(crate) mod automation;
mod backups;
pub mod ca;
pub(crate) mod cluster_backups;
pub(crate) mod containers;
pub mod control;
pub mod dispatcher;
mod events;
pub(crate) mod history;
pub(crate) mod host_paths;
pub(crate) mod images;
pub mod members;
pub(crate) mod needs;
pub(crate) mod node_changes;
pub(crate) mod payloads;
pub(crate) mod routing;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
pub(crate) mod usage;
pub(crate) mod users;
pub(crate) mod volumes;
pub mod watch;

use crate::driver::WriteError;
use shoal_api::{
    convert::{Details, HINT_RETRY, refusal_details, status},
    v1::ErrorCode,
};
use shoal_core::{
    model::{Cluster, ClusterStatus, PayloadContent, PayloadVersion},
    request::rejection::Rejection,
    store::Object,
};
use shoal_machine::{ProposeError, ReadError};
use std::sync::Arc;
use tonic::Status;

fn refusal_status(refusal: Rejection) -> Status {
    status(refusal_details(refusal))
}

fn write_error_status(error: WriteError) -> Status {
    use ErrorCode as E;
    let text = error.to_string();
    let (code, hint) = match error {
        WriteError::Propose(ProposeError::Refused(refusal)) => return refusal_status(refusal),
        WriteError::Propose(ProposeError::Members(_)) => (E::InUse, ""),
        WriteError::Propose(ProposeError::NotLeader { .. }) => (E::NotLeader, "ask the leader"),
        WriteError::Propose(ProposeError::OutcomeUnknown) => (
            E::OutcomeUnknown,
            "retry with the same request id: it is applied at most once",
        ),
        WriteError::Propose(ProposeError::Busy { .. }) => (E::Busy, HINT_RETRY),
        WriteError::Propose(ProposeError::DiskFull) | WriteError::DiskFull(_) => (
            E::Disk,
            "make room on that disk: the manager resumes automatically, and no acknowledged write is \
             lost",
        ),
        WriteError::Propose(ProposeError::Stopping) | WriteError::Stopped => (E::Unavailable, HINT_RETRY),
    };
    status(Details::new(code, text).with_hint(hint))
}

pub(crate) fn read_error_status(error: &ReadError) -> Status {
    status(Details::new(ErrorCode::Unavailable, error.to_string()).with_hint(HINT_RETRY))
}

fn invalid(message: String) -> Status {
    status(Details::new(ErrorCode::Invalid, message))
}

/// Returns the cluster without the secrets that only managers may see: the root key, the unlock key, the
/// ACME account, the receivers of alerts and the join secrets.
fn redact_cluster(cluster: &Cluster) -> Cluster {
    let mut trust = cluster.status.trust.clone();
    trust.tickets.clear();
    trust.rotation.iter_mut().for_each(|it| it.sealed_key.clear());
    Cluster {
        status: ClusterStatus {
            sealed_root_key: Vec::new(),
            unlock_key: String::new(),
            acme_account: None,
            trust,
            alerts: [].into(),
            join_tokens: shoal_core::model::JoinTokens::default(),
            ..cluster.status.clone()
        },
        ..cluster.clone()
    }
}

/// Returns the object with everything removed that clients may not see.
fn redact(object: Object) -> Object {
    match object {
        Object::Cluster(cluster) => Object::Cluster(Arc::new(redact_cluster(&cluster))),
        Object::Node(_)
        | Object::Service(_)
        | Object::Revision(_)
        | Object::Task(_)
        | Object::Stack(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::User(_)
        | Object::ClusterVolume(_)
        | Object::VolumeOperation(_) => object,
        Object::BackupStore(store) => store.redacted().into(),
        Object::HostCertificate(certificate) => certificate.redacted().into(),
        Object::PayloadVersion(version) => Object::PayloadVersion(Arc::new(PayloadVersion {
            content: PayloadContent::default(),
            ..PayloadVersion::clone(&version)
        })),
    }
}
