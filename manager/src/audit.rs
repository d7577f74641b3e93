//! The audit log: who made which call, when, and with which result.
//!
//! The manager that receives a call records it before and after it runs, and copies the records to the other managers.
//! They do not pass through Raft, so refusals and calls to a node are also recorded without a quorum.

mod call;
mod describe;
mod files;
mod merge;
mod service;
mod socket;

use crate::{driver::DriverHandle, transport::ManagerAddresses};
pub(crate) use call::AuditedCall;
pub(crate) use describe::reads_request;
use files::AuditFiles;
use shoal_api::{call::Managers, v1::AuditRecord};
use shoal_core::model::NodeId;
pub use socket::audit_socket_call;
use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The results of a call. A later record of the same call has a result that is later in this list.
const RESULTS: [&str; 4] = [UNKNOWN, OK, FAILED, DENIED];
const UNKNOWN: &str = "unknown";
const OK: &str = "ok";
const FAILED: &str = "failed";
const DENIED: &str = "denied";

/// Maximum number of records that wait for the disk, or for the other managers.
const QUEUE_LEN: usize = 16_384;

/// Maximum number of a user's refusals that are recorded in `REFUSAL_PERIOD`. Unauthenticated callers count as one user.
const MAX_REFUSALS: u32 = 60;
const REFUSAL_PERIOD: Duration = Duration::from_secs(60);

/// This manager and its links to the others.
#[derive(Debug)]
pub(crate) struct AuditMember {
    pub(crate) node: NodeId,
    pub(crate) raft_id: u64,
    pub(crate) handle: DriverHandle,
    pub(crate) managers: Managers,
    pub(crate) addresses: ManagerAddresses,
}

/// A manager's audit log. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct AuditLog {
    member: Arc<AuditMember>,
    files: AuditFiles,
    copies: mpsc::Sender<AuditRecord>,
    /// The start of the current period, and each user's refusals in it.
    refusals: Arc<Mutex<(Instant, BTreeMap<String, u32>)>>,
}

impl AuditLog {
    /// Starts the writer and the replication. Both end when the last clone is dropped.
    pub(crate) fn start(dir: PathBuf, member: AuditMember) -> io::Result<Self> {
        let member = Arc::new(member);
        let (copies, queue) = mpsc::channel(QUEUE_LEN);
        tokio::spawn(service::replicate(Arc::clone(&member), queue));
        let refusals = Arc::new(Mutex::new((Instant::now(), BTreeMap::new())));
        Ok(Self {
            member,
            files: AuditFiles::start(dir)?,
            copies,
            refusals,
        })
    }

    fn append(&self, record: AuditRecord) {
        self.files.append(record.clone());
        // Without a copy, the record is still listed while this manager is reachable.
        drop(self.copies.try_send(record));
    }

    fn append_refusal(&self, mut record: AuditRecord) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.0.elapsed() >= REFUSAL_PERIOD {
            *refusals = (Instant::now(), BTreeMap::new());
        }
        let count = refusals.1.entry(record.user.clone()).or_default();
        *count = count.saturating_add(1);
        if *count == MAX_REFUSALS {
            record
                .details
                .push_str(" (further refusals are omitted for up to a minute)");
        }
        if *count <= MAX_REFUSALS {
            self.append(record);
        }
    }
}
