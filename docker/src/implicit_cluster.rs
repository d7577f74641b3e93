//! Lets Docker clients run containers on a node that is in no cluster, as Docker does without a swarm.
//!
//! Shoal stores containers and networks in a cluster, so creating the first one bootstraps an implicit
//! single-node cluster. It listens on loopback and is marked with a label. Docker clients do not see it as a
//! swarm, and may create or join a real cluster as long as the implicit one has no containers.

use crate::{calls::App, error::ApiError, shoald::request_id};
use http::StatusCode;
use shoal_api::v1;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Label that marks an implicit cluster.
const IMPLICIT_LABEL: &str = "shoal.alone";

/// A free loopback port, so that no other host can reach the manager.
const LISTEN: &str = "127.0.0.1:0";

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
        listen_address: LISTEN.to_owned(),
        ..v1::InitRequest::default()
    };
    app.shoald.bootstrap().init(rpc).await?;
    let mut control = app.shoald.control();
    let response = control.get_cluster(v1::GetClusterRequest {}).await?.into_inner();
    let cluster = response.cluster.unwrap_or_default();
    let mut spec = cluster.spec.unwrap_or_default();
    spec.labels.insert(IMPLICIT_LABEL.to_owned(), String::new());
    let rpc = v1::UpdateClusterRequest {
        version: cluster.meta.unwrap_or_default().version,
        spec: Some(spec),
        request_id: request_id(),
    };
    control.update_cluster(rpc).await?;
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
    spec.is_some_and(|spec| spec.labels.contains_key(IMPLICIT_LABEL))
}

/// Returns whether this node is in an implicit cluster.
pub(crate) async fn is_active(app: &App) -> Result<bool, ApiError> {
    let rpc = app.shoald.control().get_cluster(v1::GetClusterRequest {}).await;
    match rpc {
        Ok(response) => Ok(is_implicit(&response.into_inner())),
        Err(status) if status.code() == tonic::Code::Unavailable => Ok(false),
        Err(status) => Err(status.into()),
    }
}

/// Leaves the implicit cluster, if any, so that the node can create or join another. Fails if containers
/// exist.
pub(crate) async fn leave(app: &App) -> Result<(), ApiError> {
    if !is_active(app).await? {
        return Ok(());
    }
    let containers = crate::containers::list_standalone(app).await?.len();
    if containers > 0 {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!(
                "this node has {containers} containers that would be lost in another cluster: remove \
                 them first"
            ),
        ));
    }
    let rpc = v1::LeaveRequest { force: true };
    app.shoald.bootstrap().leave(rpc).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_marks_implicit_cluster() {
        let cluster = |label: &str| v1::GetClusterResponse {
            cluster: Some(v1::Cluster {
                spec: Some(v1::ClusterSpec {
                    labels: [(label.to_owned(), String::new())].into(),
                    ..v1::ClusterSpec::default()
                }),
                ..v1::Cluster::default()
            }),
            ..v1::GetClusterResponse::default()
        };
        assert!(is_implicit(&cluster(IMPLICIT_LABEL)));
        assert!(!is_implicit(&cluster("team")));
    }
}
