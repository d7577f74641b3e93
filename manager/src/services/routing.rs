//! The `Routing` service: lists routes, promotes canaries, and exchanges configuration and reports with the proxies.
//!
//! Reports stay in the leader's memory. Nodes repeat their totals, so a new leader has them within a second.

mod feed;
mod maintenance;

use super::{control::write::parse_request_id, volumes::RpcResult, write_error_status};
use crate::services::author::Author;
use crate::{
    access::{CallScope, caller_node},
    driver::{DriverHandle, proxy_reports::NodeReport},
    leader::acme::route_certificates,
    routing::NodeRouter,
};
use feed::ConfigFeed;
use shoal_api::{
    limits::STREAM_CHUNKS,
    v1::{self, routing_server::Routing},
};
use shoal_core::{
    model::{NodeId, Timestamp, UpdateState},
    plan::{autoscaler, canary},
    report::{explain, problems, verdict},
    request::{Request as Write, RoutingChange},
    routing::routes,
    store::StoreView,
};
use std::{collections::BTreeMap, sync::Arc, time::Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

#[derive(Debug)]
pub(crate) struct RoutingService {
    handle: DriverHandle,
    nodes: NodeRouter,
    feed: Arc<ConfigFeed>,
    shutdown: CancellationToken,
}

#[tonic::async_trait]
impl Routing for RoutingService {
    async fn list_routes(
        &self,
        request: Request<v1::ListRoutesRequest>,
    ) -> RpcResult<v1::ListRoutesResponse> {
        let view = self.handle.view();
        let certificates = &route_certificates(&view);
        let scope = CallScope::of(&request);
        let judge = |host: &str| {
            verdict::of_certificate(certificates.get(host)?, crate::driver::wall_now()).map(Into::into)
        };
        let visible = scope.view(view.clone());
        let routes = visible.routed_services().flat_map(|service| {
            let (running, desired) = explain::counts(&view, service);
            let stack = service.stack.as_ref().and_then(|id| view.stack(id));
            let in_maintenance = stack.is_some_and(|stack| stack.maintenance.is_some());
            routes::of_service(service)
                .iter()
                .map(move |route| v1::RouteSummary {
                    route: Some(route.clone().into()),
                    service: service.spec.name.clone(),
                    running_tasks: running,
                    desired_tasks: desired,
                    in_maintenance,
                    certificate_verdict: judge(&route.host),
                    certificate: certificates.get(route.host.as_str()).cloned().map(Into::into),
                })
        });
        Ok(Response::new(v1::ListRoutesResponse {
            routes: routes.collect(),
            dashboard: routes::dashboard_host(&view).map(|host| v1::RouteSummary {
                route: Some(routes::dashboard_route(host).into()),
                certificate_verdict: judge(host),
                certificate: certificates.get(host).cloned().map(Into::into),
                ..v1::RouteSummary::default()
            }),
            settings: view.cluster().map(|cluster| cluster.spec.routing.clone().into()),
            problems: match &scope {
                CallScope::User { name, rights } => {
                    let mut found = problems::of_routes(&view, &self.handle.proxy_reports.problems());
                    problems::retain_visible(&mut found, &view, name, rights);
                    found.into_iter().map(|it| it.cause).collect()
                }
                CallScope::All => self.problems(&view),
                CallScope::Node(_) => Vec::new(),
            },
        }))
    }

    async fn retry_orders(
        &self,
        request: Request<v1::RetryOrdersRequest>,
    ) -> RpcResult<v1::RetryOrdersResponse> {
        let author = &Author::of(&request)?;
        let v1::RetryOrdersRequest { host, request_id } = request.into_inner();
        self.propose(author, RoutingChange::Retry { host }, &request_id)
            .await?;
        Ok(Response::new(v1::RetryOrdersResponse {}))
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RetryOrdersRequest>,
    ) -> RpcResult<v1::RetryOrdersResponse> {
        let author = &Author::of(&request)?;
        let v1::RetryOrdersRequest { host, request_id } = request.into_inner();
        self.propose(
            author,
            RoutingChange::Renew {
                host: host.unwrap_or_default(),
            },
            &request_id,
        )
        .await?;
        Ok(Response::new(v1::RetryOrdersResponse {}))
    }

    async fn promote(&self, request: Request<v1::PromoteRequest>) -> RpcResult<v1::PromoteResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let v1::PromoteRequest {
            reference,
            request_id,
        } = request.into_inner();
        let write = scope.write(Write::ChangeRouting(RoutingChange::Promote { reference }));
        author
            .propose(&self.handle, write, parse_request_id(&request_id)?)
            .await?;
        Ok(Response::new(v1::PromoteResponse {}))
    }

    async fn set_maintenance(
        &self,
        request: Request<v1::SetMaintenanceRequest>,
    ) -> RpcResult<v1::SetMaintenanceResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let request = request.into_inner();
        let write = scope.write(Write::ChangeRouting(RoutingChange::Maintain {
            reference: request.reference.clone(),
            maintenance: request.maintenance.map(TryInto::try_into).transpose()?,
        }));
        let written = author
            .propose(&self.handle, write, parse_request_id(&request.request_id)?)
            .await;
        written?;
        Ok(Response::new(v1::SetMaintenanceResponse {
            unconfirmed_nodes: maintenance::unconfirmed(&self.handle.view(), &self.nodes, &request.reference)
                .await,
        }))
    }

    type FollowProxyConfigStream = ReceiverStream<Result<v1::ProxyConfigChange, Status>>;

    async fn follow_proxy_config(
        &self,
        request: Request<v1::FollowProxyConfigRequest>,
    ) -> RpcResult<Self::FollowProxyConfigStream> {
        let node = node_of(&request)?;
        let feed = Arc::clone(&self.feed);
        let shutdown = self.shutdown.clone();
        let (output, changes) = mpsc::channel(STREAM_CHUNKS);
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = output.closed() => {}
                _ = feed.send(&node, &output) => {}
            }
        });
        Ok(Response::new(changes.into()))
    }

    async fn report_proxy(&self, request: Request<v1::ProxyReport>) -> RpcResult<v1::ReportProxyResponse> {
        for failure in self.record(node_of(&request)?, request.get_ref()) {
            let failure = Write::ChangeRouting(failure);
            self.handle
                .propose_unattended(failure, None)
                .await
                .map_err(write_error_status)?;
        }
        let view = self.handle.view();
        let waiting = request.get_ref().waiting.iter().take(routes::MAX_ROUTES);
        for change in
            Vec::from_iter(waiting.filter_map(|id| autoscaler::wake(view.service(&id.parse().ok()?)?)))
        {
            // The node repeats its report while requests wait.
            drop(
                self.handle
                    .propose_unattended(Write::ChangeAutomation(change), None)
                    .await,
            );
        }
        Ok(Response::new(v1::ReportProxyResponse {}))
    }
}

impl RoutingService {
    pub(crate) fn new(handle: DriverHandle, nodes: NodeRouter, shutdown: CancellationToken) -> Self {
        let feed = Arc::new(ConfigFeed::new(handle.clone()));
        let running = Arc::clone(&feed);
        tokio::spawn(
            shutdown
                .clone()
                .run_until_cancelled_owned(async move { running.run().await }),
        );
        Self {
            handle,
            nodes,
            feed,
            shutdown,
        }
    }

    async fn propose(&self, author: &Author, change: RoutingChange, id: &str) -> Result<(), Status> {
        let result = author
            .propose(&self.handle, Write::ChangeRouting(change), parse_request_id(id)?)
            .await;
        result.map(drop)
    }

    /// Stores a report, and returns the failures of canaries that the new totals show.
    fn record(&self, node: NodeId, report: &v1::ProxyReport) -> Vec<RoutingChange> {
        let add =
            |sum: (u64, u64), more: &(u64, u64)| (sum.0.saturating_add(more.0), sum.1.saturating_add(more.1));
        let mut canaries = BTreeMap::new();
        for count in report.canaries.iter().take(routes::MAX_ROUTES) {
            if let Ok(service) = count.service.parse() {
                let sum = canaries.entry((service, Timestamp(count.since))).or_default();
                *sum = add(*sum, &(count.requests, count.errors));
            }
        }
        let updates: Vec<_> = canaries.keys().cloned().collect();
        let view = self.handle.view();
        let mut reports = self.handle.proxy_reports.current();
        reports.insert(
            node,
            NodeReport {
                received: Instant::now(),
                problems: report.problems(),
                canaries,
            },
        );
        let failures = updates.into_iter().filter_map(|key| {
            let service = view.service(&key.0)?;
            service
                .update
                .as_ref()
                .filter(|it| it.state == UpdateState::Updating)?;
            let (requests, errors) = reports
                .values()
                .filter_map(|it| it.canaries.get(&key))
                .fold((0, 0), add);
            let reason = canary::judge(service, requests, errors)?;
            Some(RoutingChange::FailCanary {
                service: key.0,
                since: key.1,
                reason,
            })
        });
        failures.collect()
    }

    fn problems(&self, view: &StoreView) -> Vec<String> {
        let mut nodes = routes::serving_nodes(view);
        let reports = self.handle.proxy_reports.current();
        if nodes.is_empty() {
            return vec!["no node matches the constraints of --route-nodes".to_owned()];
        }
        nodes.extend(routes::dashboard_nodes(view));
        let problems = nodes.iter().filter_map(|id| {
            let node = view.node(id)?;
            let description = node.description.as_ref()?;
            let found = problems::of_proxy(view, node, &reports.get(id)?.problems);
            let problem = Vec::from_iter(found.into_iter().map(|problem| problem.description)).join("; ");
            (!problem.is_empty()).then(|| format!("node {}: {problem}", description.hostname))
        });
        let broken = routes::all(view).filter(|(_, route)| routes::lacks_auth_service(view, route));
        problems
            .chain(broken.map(|(_, route)| format!("route {route}: its authentication service is missing")))
            .collect()
    }
}

fn node_of<T>(request: &Request<T>) -> Result<NodeId, Status> {
    caller_node(request.extensions())
        .ok_or_else(|| Status::permission_denied("expected a node's certificate"))
}
