//! The `Audit` service, and the replication of records to the other managers.

use super::{AuditLog, AuditMember, RESULTS, merge::Selection};
use futures::future::join_all;
use shoal_api::{
    audit::MAX_RECORDS,
    convert::Malformed,
    v1::{
        AuditQuery, AuditRecord, AuditRecords, CopyAuditResponse, audit_client::AuditClient,
        audit_server::Audit,
    },
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::{Request, Response, Status, transport::Channel};

type RpcResult<T> = Result<Response<T>, Status>;

/// The timeout for connecting to another manager, and for sending it a batch.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for searching a manager's files.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The pause after a batch, during which the next one accumulates.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum number of batches that wait for one manager.
const PEER_QUEUE_LEN: usize = 32;

#[tonic::async_trait]
impl Audit for AuditLog {
    async fn list(&self, request: Request<AuditQuery>) -> RpcResult<AuditRecords> {
        let query = request.into_inner();
        if !query.result.is_empty() && !RESULTS.contains(&query.result.as_str()) {
            return Err(Malformed::new("result", format!("expected one of {}", RESULTS.join(", "))).into());
        }
        let mut addresses = self.member.addresses.all();
        addresses.entry(self.member.raft_id).or_default();
        let reads = addresses
            .iter()
            .map(|(id, address)| timeout(READ_TIMEOUT, self.read_from(*id, address, query.clone())));
        let logs = join_all(Vec::from_iter(reads)).await;
        let mut selection = Selection::new(query);
        let mut warnings = Vec::new();
        for (address, log) in addresses.values().zip(logs) {
            match log
                .unwrap_or_else(|_| Err(Status::unavailable("timed out")))
                .map(Response::into_inner)
            {
                Ok(log) => {
                    log.records.into_iter().for_each(|record| selection.add(record));
                    warnings.extend(
                        log.warnings
                            .iter()
                            .map(|warning| format!("manager {address}: {warning}")),
                    );
                }
                Err(error) => warnings.push(format!(
                    "cannot read the log of manager {address}: {}",
                    error.message()
                )),
            }
        }
        Ok(Response::new(AuditRecords {
            records: selection.finish(),
            warnings,
        }))
    }

    async fn read(&self, request: Request<AuditQuery>) -> RpcResult<AuditRecords> {
        Ok(Response::new(self.files.read(request.into_inner()).await?))
    }

    async fn report(&self, request: Request<AuditRecords>) -> RpcResult<CopyAuditResponse> {
        let node = crate::access::caller_node(request.extensions())
            .ok_or_else(|| Status::permission_denied("expected a node"))?;
        let records = request.get_ref().records.iter().take(MAX_RECORDS as usize);
        records.for_each(|it| self.append_reported(&node, it));
        Ok(Response::new(CopyAuditResponse {}))
    }

    async fn copy(&self, request: Request<AuditRecords>) -> RpcResult<CopyAuditResponse> {
        request
            .into_inner()
            .records
            .into_iter()
            .for_each(|record| self.files.append(record));
        Ok(Response::new(CopyAuditResponse {}))
    }
}

impl AuditLog {
    async fn read_from(&self, raft_id: u64, address: &str, query: AuditQuery) -> RpcResult<AuditRecords> {
        if raft_id == self.member.raft_id {
            return self.read(Request::new(query)).await;
        }
        let client = connect(&self.member, address).await;
        client
            .ok_or_else(|| Status::unavailable("it is unreachable"))?
            .read(query)
            .await
    }
}

/// Sends this manager's records to the others. One that is unreachable misses them and delays no other.
pub(super) async fn replicate(member: Arc<AuditMember>, mut queue: mpsc::Receiver<AuditRecord>) {
    let mut peers = BTreeMap::new();
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, MAX_RECORDS as usize).await > 0 {
        let mut addresses = member.addresses.all();
        addresses.remove(&member.raft_id);
        peers.retain(|known, _| addresses.values().any(|address| address == known));
        for address in addresses.into_values() {
            let peer = peers.entry(address.clone()).or_insert_with(|| {
                let (sender, batches) = mpsc::channel(PEER_QUEUE_LEN);
                tokio::spawn(send_batches(Arc::clone(&member), address, batches));
                sender
            });
            drop(peer.try_send(batch.clone()));
        }
        batch.clear();
        sleep(BATCH_INTERVAL).await;
    }
}

async fn send_batches(
    member: Arc<AuditMember>,
    address: String,
    mut batches: mpsc::Receiver<Vec<AuditRecord>>,
) {
    let mut client = None;
    while let Some(records) = batches.recv().await {
        if client.is_none() {
            client = connect(&member, &address).await;
        }
        let Some(connected) = &mut client else { continue };
        if timeout(
            PEER_TIMEOUT,
            connected.copy(AuditRecords {
                records,
                warnings: Vec::new(),
            }),
        )
        .await
        .is_err()
        {
            client = None;
        }
    }
}

async fn connect(member: &AuditMember, address: &str) -> Option<AuditClient<Channel>> {
    let connection = timeout(PEER_TIMEOUT, member.managers.connect_to(address))
        .await
        .ok()?
        .ok()?;
    Some(AuditClient::new(connection.channel))
}
