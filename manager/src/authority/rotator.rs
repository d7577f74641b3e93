//! Advances a rotation of the root CA whenever the nodes have confirmed its phase.

use crate::{driver::DriverHandle, leader::LeaderTask, node_events::NodeEvents};
use shoal_core::{
    plan::trust::awaited_nodes,
    request::{Request, TrustChange},
};
use std::time::Duration;

/// Each check reads all nodes, so it does not run for every confirmation.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct RootRotator(pub(crate) DriverHandle);

impl LeaderTask for RootRotator {
    const NAME: &'static str = "root-rotation";

    async fn lead(&self, _: u64) {
        let mut events = NodeEvents::new(self.0.clone());
        loop {
            let is_due = awaited_nodes(&self.0.view()).map(|it| it.is_empty());
            let has_succeeded = is_due != Some(true)
                || self
                    .0
                    .propose_unattended(Request::ChangeTrust(TrustChange::Advance), None)
                    .await
                    .is_ok();
            self.0.metrics().record_task(Self::NAME, has_succeeded);
            tokio::time::sleep(CHECK_INTERVAL).await;
            if is_due.is_none() {
                events.next().await;
            }
        }
    }
}
