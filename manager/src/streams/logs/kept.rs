//! Adds the logs that nodes keep of a service's earlier tasks to a request, and says which of them are missing.

use super::{LogReader, Origin};
use crate::{node_history, routing::NodeRouter};
use shoal_api::v1::{self, logs_response::Response};
use shoal_core::{
    model::{Node, NodeId, NodeState, Service, WallTime, calendar::format_utc},
    store::StoreView,
};
use std::collections::BTreeMap;

/// The number of earlier logs of a service that a request for only the last lines reads. A crash loop leaves thousands.
const MAX_TAILED_LOGS: usize = 10;

impl LogReader {
    /// Adds the logs of a service's earlier tasks, and of the earlier services of its name.
    pub(super) async fn add_kept_logs(&mut self, router: &NodeRouter, view: &StoreView, service: &Service) {
        let name = service
            .stack
            .as_ref()
            .and_then(|id| view.stack(id))
            .map(|stack| v1::StackService {
                stack: stack.spec.name.clone(),
                service: service.spec.name.clone(),
            });
        self.add_from_nodes(router, view, Some(service), Vec::from_iter(name))
            .await;
    }

    /// Adds the logs of the services of these names that no longer exist. Returns their number.
    pub(super) async fn add_removed_logs(
        &mut self,
        router: &NodeRouter,
        view: &StoreView,
        names: Vec<v1::StackService>,
    ) -> usize {
        self.add_from_nodes(router, view, None, names).await
    }

    async fn add_from_nodes(
        &mut self,
        router: &NodeRouter,
        view: &StoreView,
        service: Option<&Service>,
        names: Vec<v1::StackService>,
    ) -> usize {
        let options = &self.options;
        if options.tail == Some(0) {
            return 0;
        }
        let is_tail =
            options.tail.is_some() && options.grep.is_none() && options.since.or(options.until).is_none();
        let request = v1::NodeHistoryRequest {
            services: Vec::from_iter(service.map(|service| service.id.to_string())),
            since: options.since,
            until: options.until,
            logs: true,
            names,
        };
        let has_task = |id: &NodeId| {
            service
                .into_iter()
                .flat_map(|service| view.tasks_of_service(&service.id))
                .any(|task| task.node.as_ref() == Some(id))
        };
        // A standalone container never changes its node.
        let nodes = view
            .nodes()
            .filter(|node| service.is_none_or(|service| service.spec.own.is_none()) || has_task(&node.id));
        let mut logs = Vec::new();
        for (node, response) in node_history::ask(router, nodes.cloned().collect(), &request).await {
            let missing = match &response {
                // The requests for the present services report the gaps.
                _ if service.is_none() => None,
                Ok(found) => found.deleted_until.zip(service).map(|(time, service)| {
                    format!(
                        "some lines of {} until {} were deleted",
                        service.spec.name,
                        format_utc(WallTime(time))
                    )
                }),
                // Its tasks report that.
                Err(_) if has_task(&node.id) && node.status.state != NodeState::Ready => None,
                Err(reason) => Some(format!(
                    "{reason}, so any lines of earlier tasks there are missing"
                )),
            };
            if let Some(message) = missing
                && !is_tail
            {
                self.notify(node.name(), message).await;
            }
            logs.extend(
                response
                    .unwrap_or_default()
                    .logs
                    .into_iter()
                    .map(|log| (node.clone(), log)),
            );
        }
        logs.retain(|(_, log)| match service {
            Some(service) => {
                let task = log.id.parse().ok().and_then(|id| view.task(&id));
                task.is_none_or(|task| task.service != service.id)
            }
            None => view.service_by_name(&log.service_name).is_none(),
        });
        logs.sort_by_key(|(_, log)| log.last_write);
        let mut counts = BTreeMap::<_, usize>::new();
        logs.reverse();
        logs.retain(|(_, log)| {
            let count = counts.entry(log.service_name.clone()).or_default();
            *count += 1;
            !is_tail || *count <= MAX_TAILED_LOGS
        });
        let count = logs.len();
        for (node, mut log) in logs.into_iter().rev() {
            if let Some(service) = service {
                log.service_name.clone_from(&service.spec.name);
            }
            self.add_kept_log(view, &node, log);
        }
        count
    }

    fn add_kept_log(&mut self, view: &StoreView, node: &Node, log: v1::KeptLog) {
        let Some(slot) = log.slot.clone().and_then(|slot| slot.try_into().ok()) else {
            return;
        };
        let head = v1::TaskLines {
            task: log.id,
            service_name: log.service_name,
            slot: log.slot,
            node: node.id.to_string(),
            node_name: node.name().to_owned(),
            ..v1::TaskLines::default()
        };
        self.add_log(
            view,
            Origin {
                node: node.id.clone(),
                slot,
                task: None,
            },
            head,
        );
    }

    async fn notify(&self, node: &str, message: String) {
        let notice = v1::LogNotice {
            task: String::new(),
            node: node.to_owned(),
            message,
        };
        let response = v1::LogsResponse {
            response: Some(Response::Notice(notice)),
        };
        // The client may have disconnected.
        drop(self.output.send(Ok(response)).await);
    }
}
