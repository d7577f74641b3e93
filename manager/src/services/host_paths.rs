//! `HostPaths`: answers a worker that lacks the source of a bind mount.
//!
//! The leader has the other nodes report the task's paths, waits until their descriptions are stored, and lets
//! `shoal_core::host_paths` decide. The orchestrator moves the task by the same rule.

use crate::{access::caller_node, driver::Handle, routing::Nodes};
use futures::{StreamExt as _, stream};
use shoal_api::{
    convert::{Details, HINT_RETRY, Malformed, status},
    v1::{self, ErrorCode, HostPathAction, host_paths_server::HostPaths},
};
use shoal_core::{
    host_paths,
    model::{HostPath, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS, NodeId, Task, TaskId},
    store::StoreView,
};
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

/// Nodes asked for one task. Those that have not reported its paths yet come first.
const MAX_ASKED: usize = 64;

/// Nodes asked at a time: each costs a connection that the node has to open.
const CONCURRENCY: usize = 16;

/// Time limit for one node's answer, and for the answers to reach the store.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The entry format since which descriptions of nodes have bind sources.
const HOST_PATHS: u32 = 12;

#[derive(Debug)]
pub(crate) struct HostPathsService {
    handle: Handle,
    nodes: Nodes,
}

/// Whether each path exists on a node, in the order of the paths.
type Answer = (NodeId, Vec<bool>);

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
            status(Details::of(ErrorCode::NotFound, message))
        })?;
        if view.version() >= HOST_PATHS {
            self.survey(&view, task).await?;
        }
        let view = self.handle.view();
        let elsewhere = view.task(&id).and_then(|task| host_paths::misplaced(&view, task));
        Ok(Response::new(v1::LocateHostPathsResponse {
            elsewhere: elsewhere.unwrap_or_default(),
        }))
    }
}

impl HostPathsService {
    pub(crate) fn new(handle: Handle, nodes: Nodes) -> Self {
        Self { handle, nodes }
    }

    /// Brings the states of the task's paths up to date in the store, for its own node and the alternatives.
    async fn survey(&self, view: &StoreView, task: &Task) -> Result<(), Status> {
        if view.node_count() == 1 {
            return Ok(());
        }
        // Nodes that are down count with their last report.
        let mut nodes = host_paths::alternatives(view, task);
        let mut paths = host_paths::of_task(view, task);
        paths.retain(|path| path.len() <= MAX_HOST_PATH_BYTES);
        nodes.sort_by_key(|id| {
            let node = view.node(id);
            node.is_some_and(|node| paths.iter().all(|path| host_paths::state(node, path).is_some()))
        });
        nodes.truncate(MAX_ASKED);
        nodes.extend(task.node.clone());
        let answers: Vec<Answer> = stream::iter(nodes)
            .map(|node| self.ask(node, &paths))
            .buffer_unordered(CONCURRENCY)
            .filter_map(std::future::ready)
            .collect()
            .await;
        let mut applied = self.handle.applied();
        let stored = async {
            while !are_stored(&self.handle.view(), &paths, &answers) && applied.changed().await.is_ok() {}
        };
        timeout(TIMEOUT, stored).await.map_err(|_elapsed| {
            let message = "the nodes' reports of the bound paths are not stored yet";
            status(Details::of(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
        })
    }

    /// Returns `None` for a node that is too slow or too old.
    async fn ask(&self, node: NodeId, paths: &[String]) -> Option<Answer> {
        let request = v1::HostPathsInspectRequest {
            paths: paths.to_vec(),
            action: HostPathAction::Report.into(),
        };
        let mut local = self.nodes.client(&node);
        let answer = timeout(TIMEOUT, local.host_paths_inspect(request)).await;
        let found = answer.ok()?.ok()?.into_inner().paths;
        let exists = found.iter().map(|path| path.state() != v1::HostPath::Missing);
        Some((node, exists.collect()))
    }
}

/// A node whose list is full of held folders reports no further path.
fn are_stored(view: &StoreView, paths: &[String], answers: &[Answer]) -> bool {
    answers.iter().all(|(id, exist)| {
        let Some(described) = view.node(id).and_then(|node| node.description.as_ref()) else {
            return true;
        };
        let reported = &described.host_paths;
        paths
            .iter()
            .zip(exist)
            .all(|(path, exists)| match reported.get(path) {
                Some(state) => (*state != HostPath::Missing) == *exists,
                None => reported.len() >= MAX_HOST_PATHS,
            })
    })
}
