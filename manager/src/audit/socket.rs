//! Records the calls that a node serves on its own sockets. The node queues the records, and reports them to a manager.

use super::{
    AuditLog, RESULTS,
    call::{AuditedCall, Destination},
    describe,
};
use crate::access::{peek_message, peer};
use bytes::Bytes;
use http::{Request, Response};
use shoal_api::{audit::recorded_fields, identity::CLOCK_TOLERANCE, v1::AuditRecord};
use shoal_core::{
    model::{NodeId, WallTime},
    store::StoreView,
};
use tokio::sync::mpsc;
use tonic::{body::Body, service::Routes};
use tower::ServiceExt as _;

/// Serves a call, and queues its records if its RPC is audited. The call waits for `recorded` after its first record.
pub async fn audit_socket_call(
    routes: Routes,
    mut request: Request<Body>,
    queue: mpsc::Sender<AuditRecord>,
    recorded: impl Future<Output = ()>,
) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let mut call = None;
    // The Docker API reports events beside the calls that cause them.
    if recorded_fields(&path).is_some() && !path.ends_with("/EventRecord") {
        let message = if describe::reads_request(&path) {
            peek_message(request.body_mut()).await
        } else {
            Bytes::new()
        };
        call.insert(
            AuditedCall::new(
                Destination::Queue(queue),
                &StoreView::default(),
                &path,
                &peer(&request),
                &message,
            )
            .with_metadata(&StoreView::default(), request.headers()),
        )
        .begin();
        recorded.await;
    }
    let Ok(response) = routes.oneshot(request).await;
    match call {
        Some(call) => call.finish(response).await,
        None => response,
    }
}

impl AuditLog {
    /// Appends a node's record under that node's name, so that it can neither replace nor imitate another's.
    pub(super) fn append_reported(&self, node: &NodeId, record: &AuditRecord) {
        let view = self.member.handle.view();
        let now = crate::driver::wall_now();
        let uid = record
            .user
            .strip_prefix("socket:")
            .filter(|it| it.parse::<u32>().is_ok())
            .unwrap_or_default();
        let user = match record.user.strip_prefix("docker:") {
            Some(name) => describe::sanitize(&format!("docker:{:.64}", name.replace('@', " at "))),
            None => format!("socket:{uid:.10}"),
        };
        self.append(AuditRecord {
            address: describe::sanitize(&format!("{:.45}", record.address)),
            id: describe::sanitize(&format!("{node}-{:.16}", record.id)),
            // A time in the future would keep the record among the newest.
            wall: if WallTime(record.wall).since(now) > CLOCK_TOLERANCE {
                now.0
            } else {
                record.wall
            },
            user: format!("{user}@{}", describe::node_name(&view, node)),
            call: describe::sanitize(&format!("{:.64}", record.call)),
            object: describe::sanitize(
                &describe::name_of_id(&view, &record.object).unwrap_or_else(|| record.object.clone()),
            ),
            result: RESULTS
                .into_iter()
                .find(|it| *it == record.result)
                .unwrap_or(super::UNKNOWN)
                .to_owned(),
            details: describe::sanitize(&record.details),
            is_plan: false,
            services: Default::default(),
            manager: describe::node_name(&view, &self.member.node),
            ..AuditRecord::default()
        });
    }
}
