//! Describes and finalises the upgrade of a cluster.

use super::ControlService;
use crate::services::author::Author;
use shoal_api::v1;
use shoal_core::{data::volumes::anonymous, store::format};
use shoal_core::{
    model::{Node, NodeState},
    plan::upgrade,
    request::Request,
    store::{ENTRY_VERSION, StoreView},
};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// How long the finalisation waits for the nodes to examine their anonymous volumes.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(20);

impl ControlService {
    pub(super) fn upgrade_status(&self, view: &StoreView) -> v1::UpgradeStatus {
        let remaining = upgrade::finalizes_at(view).map(|at| at.since(self.handle.now()));
        v1::UpgradeStatus {
            entry_format: view.version(),
            newest_entry_format: ENTRY_VERSION,
            outdated_nodes: upgrade::outdated_nodes(view)
                .map(|it| it.name().to_owned())
                .collect(),
            finalizes_in_seconds: remaining.map(|it| it.as_secs()),
        }
    }

    pub(super) async fn finalize(
        &self,
        author: &Author,
        message: v1::FinalizeUpgradeRequest,
    ) -> Result<v1::FinalizeUpgradeResponse, Status> {
        let before = self.handle.view();
        self.propose(author, Request::FinalizeUpgrade, &message.request_id)
            .await?;
        let mut response = v1::FinalizeUpgradeResponse {
            previous_entry_format: before.version(),
            ..Default::default()
        };
        if before.version() < format::KEPT_DATA {
            // The response names the nodes that are too slow.
            drop(timeout(ADOPTION_TIMEOUT, self.await_adoption(&before)).await);
            let view = self.handle.view();
            let tied = anonymous::tied_services(&view);
            response.tied_services = tied
                .map(|(service, node)| (service.spec.name.clone(), node.name().to_owned()))
                .collect();
            let awaited = anonymous::awaited_nodes(&before, &view);
            response.unreported_nodes = awaited.map(|node| node.name().to_owned()).collect();
        }
        response.status = Some(self.upgrade_status(&self.handle.view()));
        Ok(response)
    }

    /// Waits until each node that is able to has reported the anonymous volumes of its running tasks.
    async fn await_adoption(&self, before: &StoreView) {
        let can_report = |node: &Node| {
            node.status.state == NodeState::Ready
                && node
                    .description
                    .as_ref()
                    .is_some_and(|it| it.model_version >= format::KEPT_DATA)
        };
        let is_pending = |view: StoreView| anonymous::awaited_nodes(before, &view).any(can_report);
        let mut applied = self.handle.applied();
        while is_pending(self.handle.view()) && applied.changed().await.is_ok() {}
    }
}
