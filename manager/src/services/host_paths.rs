//! The `HostPaths` service, for a worker that lacks the source of a bind mount.
//!
//! The leader asks the other nodes to report the task's paths, waits until their descriptions are stored, and
//! lets `shoal_core::data::host_paths` decide. The orchestrator moves the task by the same rule.

use crate::{access::caller_node, driver::DriverHandle, routing::NodeRouter};
use futures::{StreamExt as _, stream};
use shoal_api::{
    convert::{Details, HINT_RETRY, Malformed, status},
    v1::{self, ErrorCode, HostPathAction, host_paths_server::HostPaths},
};
use shoal_core::{
    data::host_paths,
    model::{HostPath, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS, NodeId, Task, TaskId},
    store::{StoreView, node_scope::is_node_scoped},
};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

/// Maximum number of nodes queried for one task. Nodes that have not reported its paths come first.
const MAX_NODES_QUERIED: usize = 64;

/// Maximum number of concurrent queries. Each requires the node to open a connection.
const CONCURRENCY: usize = 16;

/// The timeout for one node's response, and for the reports to reach the store.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct HostPathsService {
    handle: DriverHandle,
    nodes: NodeRouter,
}

/// Whether each path exists on a node, in path order.
type PathReport = (NodeId, Vec<bool>);

#[tonic::async_trait]
impl HostPaths for HostPathsService {
    async fn locate(
        &self,
        request: Request<v1::LocateHostPathsRequest>,
    ) -> Result<Response<v1::LocateHostPathsResponse>, Status> {
        let id = request.get_ref().task.parse();
        let id: TaskId = id.map_err(|error| Malformed::new("task", error))?;
        let view = self.handle.view();
        let caller = caller_node(request.extensions());
        let task = view
            .task(&id)
            .filter(|task| caller.is_some() && task.node == caller);
        let task = task.ok_or_else(|| {
            let message = format!("task {id} is not assigned to the calling node");
            status(Details::new(ErrorCode::NotFound, message))
        })?;
        // A worker must not probe other nodes for paths of its own choice.
        if !is_node_scoped(&view, task) {
            self.refresh_paths(&view, task).await?;
        }
        let view = self.handle.view();
        let elsewhere = view.task(&id).and_then(|task| host_paths::misplaced(&view, task));
        Ok(Response::new(v1::LocateHostPathsResponse {
            elsewhere: elsewhere.unwrap_or_default(),
        }))
    }
}

impl HostPathsService {
    pub(crate) fn new(handle: DriverHandle, nodes: NodeRouter) -> Self {
        Self { handle, nodes }
    }

    /// Asks the task's node, and the other nodes that could run the task, whether its bind sources exist.
    /// Waits until their answers are in the store.
    async fn refresh_paths(&self, view: &StoreView, task: &Task) -> Result<(), Status> {
        if view.node_count() == 1 {
            return Ok(());
        }
        // Nodes that are down cannot respond, so their last stored report applies.
        let mut nodes = host_paths::alternatives(view, task);
        let mut paths = host_paths::task_paths(view, task);
        paths.retain(|path| path.len() <= MAX_HOST_PATH_BYTES);
        nodes.sort_by_key(|id| {
            let node = view.node(id);
            node.is_some_and(|node| paths.iter().all(|path| host_paths::state(node, path).is_some()))
        });
        nodes.truncate(MAX_NODES_QUERIED);
        nodes.extend(task.node.clone());
        self.refresh(nodes, paths).await
    }

    /// Has the active nodes report these paths. Tasks can be placed without the reports, so a failure is only logged.
    pub(crate) async fn refresh_everywhere(&self, mut paths: Vec<String>) {
        let view = self.handle.view();
        paths.retain(|path| path.len() <= MAX_HOST_PATH_BYTES);
        paths.truncate(MAX_HOST_PATHS);
        if paths.is_empty() || view.node_count() == 1 {
            return;
        }
        let nodes = view
            .nodes()
            .filter(|node| node.is_active())
            .take(MAX_NODES_QUERIED);
        let nodes = nodes.map(|node| node.id.clone()).collect();
        if let Err(status) = self.refresh(nodes, paths).await {
            tracing::warn!(
                error = status.message(),
                "cannot locate the bind sources of a stack"
            );
        }
    }

    async fn refresh(&self, nodes: Vec<NodeId>, paths: Vec<String>) -> Result<(), Status> {
        let reports: Vec<PathReport> = stream::iter(nodes)
            .map(|node| self.query_node(node, &paths))
            .buffer_unordered(CONCURRENCY)
            .filter_map(std::future::ready)
            .collect()
            .await;
        let mut applied = self.handle.applied();
        let stored = async {
            while !are_stored(&self.handle.view(), &paths, &reports) && applied.changed().await.is_ok() {}
        };
        timeout(TIMEOUT, stored).await.map_err(|_elapsed| {
            let message = "the nodes' reports of the bound paths are not stored yet";
            status(Details::new(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
        })
    }

    /// Asks one node which of the paths exist. Returns `None` if it times out or its version lacks the call.
    async fn query_node(&self, node: NodeId, paths: &[String]) -> Option<PathReport> {
        let request = v1::HostPathsInspectRequest {
            paths: paths.to_vec(),
            action: HostPathAction::Report.into(),
            ..Default::default()
        };
        let mut local = self.nodes.client(&node);
        let response = timeout(TIMEOUT, local.host_paths_inspect(request)).await;
        let found = response.ok()?.ok()?.into_inner().paths;
        let exists = found.iter().map(|path| path.state() != v1::HostPath::Missing);
        Some((node, exists.collect()))
    }
}

/// Returns whether the node descriptions in the store match all reports. A missing path is accepted if the
/// node already lists `MAX_HOST_PATHS` others, since it cannot add more.
fn are_stored(view: &StoreView, paths: &[String], reports: &[PathReport]) -> bool {
    reports.iter().all(|(id, exist)| {
        let Some(description) = view.node(id).and_then(|node| node.description.as_ref()) else {
            return true;
        };
        let reported = &description.host_paths;
        paths
            .iter()
            .zip(exist)
            .all(|(path, exists)| match reported.get(path) {
                Some(state) => (*state != HostPath::Missing) == *exists,
                None => reported.len() >= MAX_HOST_PATHS,
            })
    })
}
