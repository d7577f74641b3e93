//! The read side of the control service: objects with related names and counts.
//!
//! Every response comes from one view of the store. Lists are sent in batches that are built on demand.

use super::network::{has_address, stack_networks};
use super::{ControlService, refusal_status};
use crate::{access::CallScope, services::redact_cluster};
use shoal_api::{
    batch::{BatchItem, Batches},
    identity::JoinToken,
    v1,
};
use shoal_core::{
    model::{DesiredState, Node, NodeId, Resources, RevisionKey, Service, Stack, Task, TaskState, Timestamp},
    plan::dispatcher::Position,
    report::explain,
    store::{StoreView, resolve},
};
use shoal_machine::MemberProgress;
use std::sync::Arc;
use tokio_stream::Stream;
use tonic::Status;

pub(super) fn service_summary(view: &StoreView, service: &Service) -> v1::ServiceSummary {
    let (running, desired) = explain::counts(view, service);
    let stack = service.stack.as_ref().and_then(|id| view.stack(id));
    let previous = service.previous_spec.as_ref().and_then(|previous| {
        view.revision(&RevisionKey {
            service: service.id.clone(),
            number: previous.revision,
        })
    });
    v1::ServiceSummary {
        previous: previous.map(|revision| revision.as_ref().clone().into()),
        service: Some(service.clone().into()),
        running,
        desired,
        stack_name: stack.map(|stack| stack.spec.name.clone()).unwrap_or_default(),
        completed: explain::completed(view, service),
    }
}

pub(super) fn stack_summary(view: &StoreView, stack: &Stack) -> v1::StackSummary {
    v1::StackSummary {
        id: stack.id.to_string(),
        name: stack.spec.name.clone(),
        services: u32::try_from(view.services_of_stack(&stack.id).count()).unwrap_or(u32::MAX),
        meta: Some(
            shoal_core::model::Meta {
                updated_at: stack.deploy_time(),
                ..stack.meta
            }
            .into(),
        ),
        revision: stack.revision,
        networks: u32::try_from(stack_networks(view, &stack.id).count()).unwrap_or(u32::MAX),
    }
}

fn is_current(task: &Task) -> bool {
    task.desired <= DesiredState::Running || !task.status.state.is_terminal()
}

/// The context, besides the view, for building task and node summaries.
pub(super) struct SummaryContext {
    now: Timestamp,
    leader: Option<u64>,
    /// The node that received the call.
    receiving: NodeId,
    /// The leader's view of the managers; `None` if it was not requested or is unavailable.
    members: Option<Vec<MemberProgress>>,
}

impl SummaryContext {
    pub(super) fn task(&self, view: &StoreView, task: &Task) -> v1::TaskSummary {
        let revision = view.revision(&task.revision_key());
        let service = view.service(&task.service);
        v1::TaskSummary {
            task: Some(task.clone().into()),
            service_name: service
                .map(|service| service.spec.name.clone())
                .unwrap_or_default(),
            node_name: task
                .node
                .as_ref()
                .map(|id| node_name(view, id))
                .unwrap_or_default(),
            image: revision
                .map(|it| it.task.container.image.clone())
                .unwrap_or_default(),
            ports: revision
                .map(|it| it.ports.iter().cloned().map(Into::into).collect())
                .unwrap_or_default(),
            now: self.now.0,
            job: service.is_some_and(|service| service.spec.mode.is_job()),
            revision: None,
        }
    }

    pub(super) fn node(&self, view: &StoreView, node: &Node) -> v1::NodeSummary {
        let mut reserved = Resources::default();
        let mut running_tasks = 0;
        for task in view.tasks_on_node(&node.id).filter(|task| is_current(task)) {
            running_tasks += u32::from(task.status.state == TaskState::Running);
            if let Some(revision) = view.revision(&task.revision_key()) {
                reserved.cpu.0 = reserved.cpu.0.saturating_add(revision.task.reservations.cpu.0);
                reserved.memory.0 = reserved
                    .memory
                    .0
                    .saturating_add(revision.task.reservations.memory.0);
            }
        }
        v1::NodeSummary {
            node: Some(node.clone().into()),
            leader: node
                .manager
                .as_ref()
                .is_some_and(|m| Some(m.raft_id) == self.leader),
            self_: node.id == self.receiving,
            running_tasks,
            reserved: Some(reserved.into()),
            reachability: self.reachability(node).into(),
            voter: self.member(node).is_some_and(|member| member.is_voter),
        }
    }

    fn member(&self, node: &Node) -> Option<&MemberProgress> {
        let raft_id = node.manager.as_ref()?.raft_id;
        self.members
            .as_ref()?
            .iter()
            .find(|member| member.raft_id == raft_id)
    }

    fn reachability(&self, node: &Node) -> v1::ManagerReachability {
        use v1::ManagerReachability as R;
        match (&node.manager, &self.members) {
            (None, _) => R::Unspecified,
            (Some(_), None) => R::Unknown,
            (Some(_), Some(_)) if self.member(node).is_some_and(|member| member.is_responsive) => {
                R::Reachable
            }
            (Some(_), Some(_)) => R::Unreachable,
        }
    }
}

impl ControlService {
    pub(super) fn summaries(&self) -> SummaryContext {
        SummaryContext {
            now: self.handle.now(),
            leader: self.handle.leader().borrow().leader,
            receiving: self.info.node.clone(),
            members: None,
        }
    }

    pub(super) async fn node_summaries(&self, receiving: &NodeId) -> SummaryContext {
        SummaryContext {
            receiving: receiving.clone(),
            members: self.handle.members().await.ok().flatten(),
            ..self.summaries()
        }
    }

    pub(super) fn explain_service(
        &self,
        scope: &CallScope,
        reference: &str,
    ) -> Result<v1::ServiceWhyResponse, Status> {
        let view = self.handle.view();
        let service = scope.service(&view, reference).map_err(refusal_status)?;
        let explanation = explain::service(&view, service, self.handle.now());
        let reason = |reason: explain::WaitReason| v1::Reason {
            task: reason.task.map(|id| id.to_string()),
            slot: reason.slot.map(Into::into),
            node: reason.node.map(|id| id.to_string()),
            code: reason.code.to_owned(),
            owner: reason
                .owner
                .map(|owner| format!("{owner:?}").to_lowercase())
                .unwrap_or_default(),
            age_ns: u64::try_from(reason.age.as_nanos()).unwrap_or(u64::MAX),
            detail: reason.detail,
        };
        Ok(v1::ServiceWhyResponse {
            id: service.id.to_string(),
            name: service.spec.name.clone(),
            running: explanation.running,
            desired: explanation.desired,
            summary: explanation.summary,
            reasons: explanation.reasons.into_iter().map(reason).collect(),
        })
    }

    /// Returns the tasks that match a list request. Their summaries are built later, batch by batch.
    pub(super) fn matching_tasks(
        view: &StoreView,
        message: &v1::ListTasksRequest,
        node: &str,
    ) -> Result<Vec<Arc<Task>>, Status> {
        let is_empty = String::is_empty;
        let service = Some(&message.service).filter(|it| !is_empty(it));
        let service = service
            .map(|it| resolve::service(view, it))
            .transpose()
            .map_err(refusal_status)?;
        let stack = Some(&message.stack).filter(|it| !is_empty(it));
        let stack = stack
            .map(|it| resolve::stack(view, it))
            .transpose()
            .map_err(refusal_status)?;
        let network = Some(&message.network).filter(|it| !is_empty(it));
        let network = network
            .map(|it| resolve::network(view, it))
            .transpose()
            .map_err(refusal_status)?;
        let node = Some(node).filter(|it| !it.is_empty());
        let node = node
            .map(|it| resolve::node(view, it))
            .transpose()
            .map_err(refusal_status)?;
        let in_stack = |task: &Task| {
            let owner = view
                .service(&task.service)
                .and_then(|service| service.stack.as_ref());
            stack.is_none_or(|stack| owner == Some(&stack.id))
        };
        let is_match = |task: &&Arc<Task>| {
            service.is_none_or(|service| task.service == service.id)
                && node.is_none_or(|node| task.node.as_ref() == Some(&node.id))
                && in_stack(task)
                && network.is_none_or(|network| has_address(task, &network.id))
                && (!message.current_only || is_current(task))
        };
        Ok(match (service, node) {
            (Some(service), _) => view
                .tasks_of_service(&service.id)
                .filter(is_match)
                .cloned()
                .collect(),
            (None, Some(node)) => view.tasks_on_node(&node.id).filter(is_match).cloned().collect(),
            (None, None) => view.tasks().filter(is_match).cloned().collect(),
        })
    }

    pub(super) fn cluster(&self, omits_tokens: bool) -> Result<v1::GetClusterResponse, Status> {
        let (view, digest) = self.handle.digest();
        let Some(cluster) = view.cluster() else {
            return Err(Status::unavailable("the cluster is still being initialized"));
        };
        let status = &cluster.status;
        let token = |secret: &str| match JoinToken::new(&status.root_certificate, secret) {
            Ok(token) if !omits_tokens => token.to_string(),
            _ => String::new(),
        };
        let worker = token(&status.join_tokens.worker);
        let manager = token(&status.join_tokens.manager);
        let managers = view.nodes().filter(|node| node.manager.is_some()).count();
        Ok(v1::GetClusterResponse {
            cluster: Some(redact_cluster(cluster).into()),
            position: Some(Position::of(&view).into()),
            worker_join_token: worker,
            manager_join_token: manager,
            nodes: u32::try_from(view.node_count()).unwrap_or(u32::MAX),
            managers: u32::try_from(managers).unwrap_or(u32::MAX),
            digest: hex::encode(digest),
            upgrade: Some(self.upgrade_status(&view)),
        })
    }
}

fn node_name(view: &StoreView, id: &NodeId) -> String {
    let description = view.node(id).and_then(|node| node.description.as_ref());
    description.map(|it| it.hostname.clone()).unwrap_or_default()
}

/// Streams a list in batches, each with the view's position. An empty list still yields one response.
pub(in crate::services) fn stream_list<Item, Answer>(
    view: &StoreView,
    items: impl Iterator<Item = Item> + Send + 'static,
    to_response: impl Fn(Vec<Item>, Option<v1::Position>) -> Answer + Send + 'static,
) -> impl Stream<Item = Result<Answer, Status>> + Send + 'static
where
    Item: BatchItem + Send + 'static,
    Answer: Send + 'static,
{
    let position: Option<v1::Position> = Some(Position::of(view).into());
    let mut batches = Batches::new(items).peekable();
    let empty = batches.peek().is_none().then(Vec::new);
    tokio_stream::iter(
        empty
            .into_iter()
            .chain(batches)
            .map(move |batch| Ok(to_response(batch, position))),
    )
}
