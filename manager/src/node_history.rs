//! Asks nodes what they remember of services. Any node may have run one, since the store forgets old tasks.

use crate::routing::NodeRouter;
use futures::future::join_all;
use shoal_api::v1;
use shoal_core::model::{Node, NodeState};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns each node's response, or why it has given none.
pub(crate) async fn ask(
    router: &NodeRouter,
    nodes: Vec<Arc<Node>>,
    request: &v1::NodeHistoryRequest,
) -> Vec<(Arc<Node>, Result<v1::NodeHistoryResponse, &'static str>)> {
    let nodes = nodes.into_iter().filter(|node| node.description.is_some());
    let calls = nodes.map(|node| async move {
        if node.status.state == NodeState::Down {
            return (node, Err("it is down"));
        }
        let response = match timeout(
            NODE_TIMEOUT,
            router.client(&node.id).node_history(request.clone()),
        )
        .await
        {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(_)) | Err(_) => Err("it does not respond"),
        };
        (node, response)
    });
    join_all(Vec::from_iter(calls)).await
}
