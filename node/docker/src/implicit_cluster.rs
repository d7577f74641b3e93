//! Lets Docker clients run containers on a node that is in no cluster, as Docker does without a swarm.
//!
//! Shoal stores containers and networks in a cluster, so creating the first one bootstraps an implicit
//! single-node cluster. Docker clients do not see it as a swarm. `shoald` keeps its containers when the node
//! creates or joins a real cluster.

use crate::{calls::App, error::ApiError};
use shoal_api::v1;
use shoal_core::model::ClusterSpec;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for a new cluster. It normally has a leader and a node session within a second.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Bootstraps an implicit cluster unless the node is already in a cluster.
pub(crate) async fn ensure(app: &App) -> Result<(), ApiError> {
    // Serializes concurrent requests so that only one bootstraps.
    let _guard = app.bootstrap_lock.lock().await;
    if !app.shoald.status().await?.cluster_id.is_empty() {
        return Ok(());
    }
    let rpc = v1::InitRequest {
        implicit: true,
        ..v1::InitRequest::default()
    };
    app.shoald.bootstrap().init(rpc).await?;
    wait_until_ready(app).await
}

/// Waits until the node is ready in its new cluster, which subsequent requests rely on.
pub(crate) async fn wait_until_ready(app: &App) -> Result<(), ApiError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while !app.shoald.status().await?.ready && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether the cluster is an implicit one.
pub(crate) fn is_implicit(response: &v1::GetClusterResponse) -> bool {
    let spec = response
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.spec.as_ref());
    spec.is_some_and(|spec| ClusterSpec::try_from(spec.clone()).is_ok_and(|spec| spec.is_implicit))
}
