//! The `History` service: merges what the audit log, the cluster's events and the nodes know about services into a timeline.

mod changes;
mod events;
mod stored_records;

use super::{refusal_status, volumes::RpcResult};
use crate::{access::CallScope, audit::AuditLog, driver::DriverHandle, node_history, routing::NodeRouter};
use shoal_api::{
    convert::Malformed,
    v1::{self, get_timeline_request::Target, history_server::History},
};
use shoal_core::{
    model::{NodeId, Service, WallTime, calendar::format_utc},
    store::{StoreView, resolve},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};
use tonic::{Request, Response, Status};

const MAX_ENTRIES: usize = 1000;

#[derive(Debug)]
pub(crate) struct HistoryService {
    pub(crate) handle: DriverHandle,
    pub(crate) nodes: NodeRouter,
    pub(crate) audit: AuditLog,
}

/// A timeline that is being collected.
struct Timeline {
    /// By id.
    services: BTreeMap<String, Arc<Service>>,
    /// The name of their stack, and whether the timeline is that of the whole stack.
    stack: Option<String>,
    is_whole_stack: bool,
    /// Wall times.
    range: RangeInclusive<i64>,
    /// The nodes whose outages concern the services.
    nodes: BTreeSet<NodeId>,
    response: v1::GetTimelineResponse,
}

#[tonic::async_trait]
impl History for HistoryService {
    async fn get_timeline(
        &self,
        request: Request<v1::GetTimelineRequest>,
    ) -> RpcResult<v1::GetTimelineResponse> {
        let view = CallScope::of(&request).view(self.handle.view());
        let request = request.into_inner();
        let mut timeline = Timeline::new(&view, &request)?;
        let query = v1::NodeHistoryRequest {
            names: Vec::new(),
            services: timeline.services.keys().cloned().collect(),
            since: request.since,
            until: request.until,
            logs: false,
        };
        let (reports, records) = tokio::join!(
            node_history::ask(&self.nodes, view.nodes().cloned().collect(), &query),
            changes::read(&self.audit, &timeline)
        );
        for (node, report) in reports {
            timeline.add_report(&node, report);
        }
        changes::add(&mut timeline, records);
        events::add(&mut timeline, &self.handle);
        Ok(Response::new(timeline.finish()))
    }
}

impl Timeline {
    fn new(view: &StoreView, request: &v1::GetTimelineRequest) -> Result<Self, Status> {
        let (services, stack) = match &request.target {
            Some(Target::Service(reference)) => {
                let service = resolve::service(view, reference).map_err(refusal_status)?;
                (
                    vec![service],
                    service.stack.as_ref().and_then(|id| view.stack(id)),
                )
            }
            Some(Target::Stack(reference)) => {
                let stack = resolve::stack(view, reference).map_err(refusal_status)?;
                (view.services_of_stack(&stack.id).collect(), Some(stack))
            }
            None => return Err(Malformed::new("target", "expected a service or a stack").into()),
        };
        if request
            .since
            .zip(request.until)
            .is_some_and(|(since, until)| since > until)
        {
            return Err(Malformed::new("until", "expected a time after that of since").into());
        }
        let tasks = services
            .iter()
            .flat_map(|service| view.tasks_of_service(&service.id));
        Ok(Self {
            nodes: tasks.filter_map(|task| task.node.clone()).collect(),
            services: services
                .into_iter()
                .map(|service| (service.id.to_string(), Arc::clone(service)))
                .collect(),
            stack: stack.map(|stack| stack.spec.name.clone()),
            is_whole_stack: matches!(request.target, Some(Target::Stack(_))),
            range: request.since.unwrap_or(i64::MIN)..=request.until.unwrap_or(i64::MAX),
            response: v1::GetTimelineResponse::default(),
        })
    }

    /// Returns the wall time at which the oldest of the services was created.
    fn created_at(&self) -> i64 {
        let times = self.services.values().map(|service| service.meta.created_at.0);
        times.min().unwrap_or(i64::MAX)
    }

    fn add_report(&mut self, node: &shoal_core::model::Node, report: Result<v1::NodeHistoryResponse, &str>) {
        let name = node.name();
        let report = report.unwrap_or_else(|reason| {
            self.warn(format!("the entries of node {name} are missing: {reason}"));
            v1::NodeHistoryResponse::default()
        });
        if let Some(time) = report.deleted_until {
            self.warn(format!(
                "node {name} has deleted its entries until {}",
                format_utc(WallTime(time))
            ));
        }
        for entry in report.entries {
            let Some(service) = self.services.get(&entry.service) else {
                continue;
            };
            self.nodes
                .extend((!entry.task.is_empty()).then(|| node.id.clone()));
            self.response.entries.push(v1::TimelineEntry {
                service: service.spec.name.clone(),
                node: name.to_owned(),
                // Only the audit log knows these.
                user: String::new(),
                commit: String::new(),
                ..entry
            });
        }
    }

    fn warn(&mut self, warning: String) {
        self.response.warnings.push(warning);
    }

    fn finish(mut self) -> v1::GetTimelineResponse {
        let entries = &mut self.response.entries;
        entries.retain(|entry| self.range.contains(&entry.wall));
        entries.sort_by_key(|entry| entry.wall);
        if entries.drain(..entries.len().saturating_sub(MAX_ENTRIES)).count() > 0 {
            self.warn(format!(
                "only the newest {MAX_ENTRIES} entries are shown: choose an earlier end for the others"
            ));
        }
        self.response
    }
}
