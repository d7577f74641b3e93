//! Sends the audit records of this node's sockets to a manager.

use crate::manager_link::ManagerLink;
use shoal_api::{
    audit::MAX_RECORDS,
    v1::{AuditRecord, AuditRecords, audit_client::AuditClient},
};
use std::time::Duration;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, timeout},
};
use tonic::Code;

/// The records that wait in memory while no manager is reachable. A call has two.
const QUEUE_LEN: usize = 8192;
/// The pause before a batch, in which a short call's result joins its start.
const BATCH_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A node must be able to leave a cluster whose managers are gone.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to the task that sends the records. The task ends with its last handle.
#[derive(Clone, Debug)]
pub(crate) struct AuditSender {
    pub(crate) records: mpsc::Sender<AuditRecord>,
    /// The task drops each of these once its queue is empty.
    flushes: mpsc::Sender<oneshot::Sender<()>>,
}

impl AuditSender {
    pub(crate) fn start(link: watch::Receiver<Option<ManagerLink>>) -> Self {
        let (records, mut queue) = mpsc::channel(QUEUE_LEN);
        let (flushes, mut waiting) = mpsc::channel(1);
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    biased;
                    Some(first) = queue.recv() => send_batch(&link, first, &mut queue).await,
                    Some(_flush) = waiting.recv() => {}
                    else => return,
                }
            }
        });
        Self { records, flushes }
    }

    /// Waits briefly until a manager has the queued records.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        drop(
            timeout(FLUSH_TIMEOUT, async {
                (self.flushes.send(done).await, flushed.await)
            })
            .await,
        );
    }
}

async fn send_batch(
    link: &watch::Receiver<Option<ManagerLink>>,
    first: AuditRecord,
    queue: &mut mpsc::Receiver<AuditRecord>,
) {
    sleep(BATCH_DELAY).await;
    let others = std::iter::from_fn(|| queue.try_recv().ok());
    let batch = Vec::from_iter([first].into_iter().chain(others).take(MAX_RECORDS as usize));
    while timeout(CALL_TIMEOUT, send(link, batch.clone())).await != Ok(true) && !queue.is_closed() {
        sleep(RETRY_DELAY).await;
    }
}

/// Returns false if another attempt can succeed. A node outside a cluster has no log.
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
    result.err().is_none_or(|it| it.code() == Code::PermissionDenied)
}
