//! Waits until the proxies apply a stack's maintenance, or its end.

use crate::routing::NodeRouter;
use futures::future::join_all;
use shoal_api::v1;
use shoal_core::{
    model::NodeState,
    routing::routes,
    store::{StoreView, resolve},
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The feed of the proxies' configuration pauses for up to a second.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the names of the nodes that serve routes, and do not confirm the stack's state in `view` in time.
pub(super) async fn unconfirmed(view: &StoreView, router: &NodeRouter, reference: &str) -> Vec<String> {
    // Without routes, no proxy runs.
    let (Ok(stack), Some(_)) = (resolve::stack(view, reference), routes::all(view).next()) else {
        return Vec::new();
    };
    let wanted = stack.maintenance.as_ref().map(|maintenance| maintenance.since.0);
    let nodes = routes::serving_nodes(view);
    let checks = nodes
        .iter()
        .filter_map(|id| view.node(id))
        .map(|node| async move {
            let confirmed = async {
                loop {
                    let response = router
                        .client(&node.id)
                        .closed_stacks(v1::ClosedStacksRequest {})
                        .await;
                    if response
                        .is_ok_and(|closed| closed.get_ref().stacks.get(&stack.spec.name).copied() == wanted)
                    {
                        return;
                    }
                    sleep(POLL_INTERVAL).await;
                }
            };
            let has_confirmed =
                node.status.state != NodeState::Down && timeout(CONFIRM_TIMEOUT, confirmed).await.is_ok();
            (!has_confirmed).then(|| node.name().to_owned())
        });
    join_all(Vec::from_iter(checks))
        .await
        .into_iter()
        .flatten()
        .collect()
}
