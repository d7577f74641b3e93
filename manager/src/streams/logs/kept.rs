//! Adds the logs that nodes keep of a service's earlier tasks to a request, and says which of them are missing.

use super::{LogReader, Origin};
use crate::{node_history, routing::NodeRouter};
use shoal_api::v1::{self, logs_response::Response};
use shoal_core::{
    model::{Node, NodeId, NodeState, Service, WallTime, calendar::format_utc},
    store::StoreView,
};

/// The number of earlier logs that a request for only the last lines reads. A crash loop leaves thousands.
const MAX_TAILED_LOGS: usize = 10;

impl LogReader {
    pub(super) async fn add_kept_logs(&mut self, router: &NodeRouter, view: &StoreView, service: &Service) {
        let options = &self.options;
        if options.tail == Some(0) {
            return;
        }
        let is_tail =
            options.tail.is_some() && options.grep.is_none() && options.since.or(options.until).is_none();
        let request = v1::NodeHistoryRequest {
            services: vec![service.id.to_string()],
            since: options.since,
            until: options.until,
            logs: true,
        };
        let has_task = |id: &NodeId| {
            view.tasks_of_service(&service.id)
                .any(|task| task.node.as_ref() == Some(id))
        };
        // A standalone container never changes its node.
        let nodes = view
            .nodes()
            .filter(|node| service.spec.own.is_none() || has_task(&node.id));
        let mut logs = Vec::new();
        for (node, response) in node_history::ask(router, nodes.cloned().collect(), &request).await {
            let missing = match &response {
                Ok(found) => found.deleted_until.map(|time| {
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
        logs.retain(|(_, log)| log.id.parse().ok().and_then(|id| view.task(&id)).is_none());
        logs.sort_by_key(|(_, log)| log.last_write);
        let skipped = if is_tail {
            logs.len().saturating_sub(MAX_TAILED_LOGS)
        } else {
            0
        };
        for (node, log) in logs.into_iter().skip(skipped) {
            self.add_kept_log(view, service, &node, log);
        }
    }

    fn add_kept_log(&mut self, view: &StoreView, service: &Service, node: &Node, log: v1::KeptLog) {
        let Some(slot) = log.slot.clone().and_then(|slot| slot.try_into().ok()) else {
            return;
        };
        let head = v1::TaskLines {
            task: log.id,
            service_name: service.spec.name.clone(),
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
