//! Sends the audit records of this node's sockets to a manager.

use crate::manager_link::ManagerLink;
use shoal_api::{
    audit::MAX_RECORDS,
    v1::{AuditRecord, AuditRecords, audit_client::AuditClient},
};
use std::time::Duration;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};
use tonic::Code;

/// The records that wait in memory while no manager is reachable. A call has two.
const QUEUE_LEN: usize = 8192;
/// The pause before a batch, in which a short call's result joins its start.
const BATCH_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the queue of a task that ends with its last sender.
pub(crate) fn start(link: watch::Receiver<Option<ManagerLink>>) -> mpsc::Sender<AuditRecord> {
    let (sender, mut queue) = mpsc::channel(QUEUE_LEN);
    tokio::spawn(async move {
        while let Some(first) = queue.recv().await {
            sleep(BATCH_DELAY).await;
            let others = std::iter::from_fn(|| queue.try_recv().ok());
            let batch = Vec::from_iter([first].into_iter().chain(others).take(MAX_RECORDS as usize));
            while timeout(CALL_TIMEOUT, send(&link, batch.clone())).await != Ok(true) && !queue.is_closed() {
                sleep(RETRY_DELAY).await;
            }
        }
    });
    sender
}

/// Returns false if another attempt can succeed. A node outside a cluster has no log, and an older manager takes no records.
async fn send(link: &watch::Receiver<Option<ManagerLink>>, records: Vec<AuditRecord>) -> bool {
    let Some(link) = link.borrow().clone() else {
        return true;
    };
    let Ok(channel) = link.channel().await else {
        return false;
    };
    let result = AuditClient::new(channel)
        .report(AuditRecords {
            records,
            warnings: Vec::new(),
        })
        .await;
    result
        .err()
        .is_none_or(|it| matches!(it.code(), Code::Unimplemented | Code::PermissionDenied))
}
