//! Describes and finalises the upgrade of a cluster.

use super::ControlService;
use shoal_api::v1;
use shoal_core::{data::volumes::anonymous, store::format};
use shoal_core::{
    plan::upgrade,
    request::Request,
    store::{ENTRY_VERSION, StoreView},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;
use tonic::Status;

/// A node takes a moment to examine a volume. The reports count as complete after this long without a new one.
const ADOPTION_PAUSE: Duration = Duration::from_secs(2);
const MAX_ADOPTION_PAUSES: usize = 4;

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
        let tied_services = if previous_entry_format < format::KEPT_DATA {
            self.await_adoption().await
        } else {
            BTreeMap::new()
        };
        Ok(v1::FinalizeUpgradeResponse {
            tied_services,
            previous_entry_format,
            status: Some(self.upgrade_status(&self.handle.view())),
        })
    }
    /// Waits until the nodes have reported the anonymous volumes of their running tasks. Returns the services that these tie
    /// to a node, with its name.
    async fn await_adoption(&self) -> BTreeMap<String, String> {
        let tied = || {
            let view = self.handle.view();
            let services = anonymous::tied_services(&view);
            BTreeMap::from_iter(
                services.map(|(service, node)| (service.spec.name.clone(), node.name().to_owned())),
            )
        };
        let mut found = tied();
        // The store does not show which images declare a volume, so the end of the reports can only be assumed.
        let has_tasks = self.handle.view().tasks().next().is_some();
        for _ in (0..MAX_ADOPTION_PAUSES).take_while(|_| has_tasks) {
            sleep(ADOPTION_PAUSE).await;
            if std::mem::replace(&mut found, tied()) == found {
                break;
            }
        }
        found
    }
}
