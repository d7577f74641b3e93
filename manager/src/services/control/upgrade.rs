//! Describes and finalises the upgrade of a cluster.

use super::ControlService;
use shoal_api::v1;
use shoal_core::{
    plan::upgrade,
    request::Request,
    store::{ENTRY_VERSION, StoreView},
};
use tonic::Status;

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
        message: v1::FinalizeUpgradeRequest,
    ) -> Result<v1::FinalizeUpgradeResponse, Status> {
        let previous_entry_format = self.handle.view().version();
        self.propose(Request::FinalizeUpgrade, &message.request_id)
            .await?;
        Ok(v1::FinalizeUpgradeResponse {
            previous_entry_format,
            status: Some(self.upgrade_status(&self.handle.view())),
        })
    }
}
