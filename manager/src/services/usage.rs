//! The `Usage` service: asks the nodes for their samples and adds them up. The manager keeps none of them.

use super::{refusal_status, volumes::RpcResult};
use crate::{
    access::CallScope,
    driver::{DriverHandle, wall_now},
    routing::NodeRouter,
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use shoal_api::{
    convert::{Details, status},
    usage::{COARSE, FINE, Resolution},
    v1::{self, ErrorCode, get_usage_history_request::Target, usage_server::Usage},
};
use shoal_core::{
    model::{Node, NodeId, NodeState, ServiceId, Task, TaskState},
    store::{StoreView, resolve},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

/// A node that takes longer is reported as missing.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct UsageService {
    handle: DriverHandle,
    nodes: NodeRouter,
}

#[tonic::async_trait]
impl Usage for UsageService {
    async fn get_usage(&self, request: Request<v1::GetUsageRequest>) -> RpcResult<v1::GetUsageResponse> {
        let view = CallScope::of(&request).view(self.handle.view());
        let request = request.into_inner();
        let mut calls = FuturesUnordered::new();
        let mut by_node = started_tasks(&view, &request.service)?;
        let host = request.hosts;
        if host {
            for node in view.nodes() {
                by_node.entry(&node.id).or_default();
            }
        }
        for (node, tasks) in by_node {
            let Some(node) = view.node(node) else { continue };
            let mut client = self.nodes.client(&node.id);
            calls.push(async move {
                (
                    node,
                    tasks,
                    self.ask(node, client.node_usage(v1::NodeUsageRequest { host }))
                        .await,
                )
            });
        }
        let mut response = v1::GetUsageResponse::default();
        while let Some((node, tasks, reported)) = calls.next().await {
            match reported {
                Some(reported) => add_tasks(&mut response, &node.id, &tasks, &reported),
                None => response.missing_nodes.push(node.name().to_owned()),
            }
            if request.totals_only {
                response.tasks.clear();
            }
        }
        response.missing_nodes.sort();
        Ok(Response::new(response))
    }

    async fn get_usage_history(
        &self,
        request: Request<v1::GetUsageHistoryRequest>,
    ) -> RpcResult<v1::GetUsageHistoryResponse> {
        let view = CallScope::of(&request).view(self.handle.view());
        let request = request.into_inner();
        let resolution = resolution(request.seconds)?;
        let services = target_services(&view, request.target)?;
        let query = v1::NodeUsageHistoryRequest {
            services: services.iter().map(ToString::to_string).collect(),
            coarse: resolution.step_seconds == COARSE.step_seconds,
            peaks: request.peaks,
        };
        let mut calls = FuturesUnordered::new();
        for node in nodes_with_history(&view, &services) {
            let mut client = self.nodes.client(&node.id);
            let query = query.clone();
            calls.push(async move { (node, self.ask(node, client.node_usage_history(query)).await) });
        }
        let now = wall_now().0 / 1_000_000_000;
        let mut points = Vec::new();
        let mut missing_nodes = Vec::new();
        while let Some((node, reported)) = calls.next().await {
            match reported {
                Some(reported) => add_points(&mut points, &reported.points, resolution, now),
                None => missing_nodes.push(node.name().to_owned()),
            }
        }
        points.reverse();
        missing_nodes.sort();
        Ok(Response::new(v1::GetUsageHistoryResponse {
            points,
            step_seconds: resolution.step_seconds,
            missing_nodes,
        }))
    }
}

impl UsageService {
    pub(crate) fn new(handle: DriverHandle, nodes: NodeRouter) -> Self {
        Self { handle, nodes }
    }

    /// Makes a call to a node. Returns `None` if the node is down, slow, or too old to know the call.
    async fn ask<T>(&self, node: &Node, call: impl Future<Output = RpcResult<T>>) -> Option<T> {
        if node.status.state == NodeState::Down {
            return None;
        }
        let response = timeout(NODE_TIMEOUT, call).await;
        let response = response.inspect_err(|_| self.nodes.disconnect(&node.id)).ok()?;
        response.ok().map(Response::into_inner)
    }
}

/// Returns the tasks that have a process, by node. An empty reference selects all services.
fn started_tasks<'a>(
    view: &'a StoreView,
    service: &str,
) -> Result<BTreeMap<&'a NodeId, Vec<&'a Task>>, Status> {
    let tasks: Vec<_> = match service {
        "" => view.tasks().collect(),
        _ => view
            .tasks_of_service(&resolve::service(view, service).map_err(refusal_status)?.id)
            .collect(),
    };
    let mut by_node = BTreeMap::<_, Vec<&Task>>::new();
    for task in tasks {
        if let (Some(node), TaskState::Starting | TaskState::Running) = (&task.node, task.status.state) {
            by_node.entry(node).or_default().push(task);
        }
    }
    Ok(by_node)
}

/// Adds the usage of `tasks`. The node also reports tasks that the caller may not see.
fn add_tasks(
    response: &mut v1::GetUsageResponse,
    node: &NodeId,
    tasks: &[&Task],
    reported: &v1::NodeUsageResponse,
) {
    response
        .hosts
        .extend(reported.host.map(|it| (node.to_string(), it)));
    for task in tasks {
        let Some(usage) = reported.tasks.get(task.id.as_str()) else {
            continue;
        };
        for total in [
            response.tasks.entry(task.id.to_string()).or_default(),
            response.services.entry(task.service.to_string()).or_default(),
            response.nodes.entry(node.to_string()).or_default(),
        ] {
            total.cpus += usage.cpus;
            total.memory_bytes = total.memory_bytes.saturating_add(usage.memory_bytes);
        }
    }
}

fn resolution(seconds: u32) -> Result<Resolution, Status> {
    let seconds = if seconds == 0 { FINE.seconds() } else { seconds };
    let Some(Resolution { step_seconds, .. }) = [FINE, COARSE].into_iter().find(|it| seconds <= it.seconds())
    else {
        let message = format!("expected at most {} seconds, found {seconds}", COARSE.seconds());
        return Err(status(Details::new(ErrorCode::Invalid, message)));
    };
    Ok(Resolution {
        step_seconds,
        points: seconds.div_ceil(step_seconds),
    })
}

fn target_services(view: &StoreView, target: Option<Target>) -> Result<Vec<ServiceId>, Status> {
    match target {
        Some(Target::Service(reference)) => Ok(vec![
            resolve::service(view, &reference)
                .map_err(refusal_status)?
                .id
                .clone(),
        ]),
        Some(Target::Stack(reference)) => {
            let stack = resolve::stack(view, &reference).map_err(refusal_status)?;
            Ok(view
                .services_of_stack(&stack.id)
                .map(|service| service.id.clone())
                .collect())
        }
        None => Err(status(Details::new(
            ErrorCode::Invalid,
            "expected a service or a stack, found neither",
        ))),
    }
}

/// Returns the nodes that may have run the services' tasks or proxied their requests. A node that is down counts only
/// while it has such a task, or it would be reported as missing from every graph.
fn nodes_with_history<'a>(view: &'a StoreView, services: &[ServiceId]) -> Vec<&'a Arc<Node>> {
    let tasks = services.iter().flat_map(|service| view.tasks_of_service(service));
    let used: BTreeSet<_> = tasks.filter_map(|task| task.node.as_ref()).collect();
    view.nodes()
        .filter(|node| node.status.state != NodeState::Down || used.contains(&node.id))
        .collect()
}

/// Adds one node's points to the totals. Both are newest first.
fn add_points(totals: &mut Vec<v1::UsagePoint>, points: &[v1::UsagePoint], resolution: Resolution, now: i64) {
    let step = i64::from(resolution.step_seconds);
    let length = points.len().clamp(totals.len(), resolution.points as usize);
    totals.resize(length, v1::UsagePoint::default());
    for ((total, point), age) in totals.iter_mut().zip(points).zip(0..) {
        total.time = (now / step - age) * step;
        total.cpus += point.cpus;
        total.memory_bytes = total.memory_bytes.saturating_add(point.memory_bytes);
        total.requests_per_second += point.requests_per_second;
        total.errors_per_second += point.errors_per_second;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_the_finest_resolution_that_covers_the_time() {
        let found = [0, 1, 1800, 1801, 86400, 86401]
            .map(|seconds| resolution(seconds).ok().map(|it| (it.step_seconds, it.points)));
        assert_eq!(
            found,
            [
                Some((5, 360)),
                Some((5, 1)),
                Some((5, 360)),
                Some((300, 7)),
                Some((300, 288)),
                None
            ]
        );
    }

    #[test]
    fn aligns_histories_of_different_lengths_at_the_present() {
        let mut totals = Vec::new();
        for (memory_bytes, length) in [(1, 2), (10, 1000), (100, 0), (u64::MAX, 1)] {
            let points = vec![
                v1::UsagePoint {
                    memory_bytes,
                    ..v1::UsagePoint::default()
                };
                length
            ];
            add_points(&mut totals, &points, resolution(15).unwrap(), 1003);
        }
        let found: Vec<_> = totals
            .iter()
            .map(|point| (point.time, point.memory_bytes))
            .collect();
        assert_eq!(found, [(1000, u64::MAX), (995, 11), (990, 10)]);
    }
}
