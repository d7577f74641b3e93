//! Adds the leader's own observations to the list of problems and to verdicts, and serves them.

use crate::{
    access::CallScope,
    driver::{DriverHandle, wall_now},
    leader::acme::route_certificates,
};
use shoal_api::v1::{self, problems_server::Problems};
use shoal_core::{
    report::{
        problems::{self, Observations, Problem},
        verdict::{self, Surroundings},
    },
    store::StoreView,
};
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

/// Maximum number of problems in a response. It keeps the response below the limit for messages.
const MAX_LISTED: usize = 1000;
/// Maximum number of tasks in a list of verdicts, for the same reason.
const MAX_TASK_VERDICTS: usize = 100_000;

/// Returns the cluster's problems. Only the leader's list is complete.
pub async fn list(handle: &DriverHandle) -> Vec<Problem> {
    let members = handle.members().await.ok().flatten().unwrap_or_default();
    let view = handle.view();
    let seen = Observations {
        now: handle.now(),
        wall: wall_now(),
        certificates: route_certificates(&view),
        proxies: handle.proxy_reports.problems(),
        // With several managers, a node may have reported to another since, and a leader with a broken disk hands over.
        conditions: if members.len() == 1 {
            handle.conditions.borrow().clone()
        } else {
            [].into()
        },
        held_by_quotas: handle.held_by_quotas.borrow().clone(),
        silent_managers: members
            .iter()
            .filter(|it| !it.is_responsive)
            .map(|it| it.raft_id)
            .collect(),
    };
    problems::list(&view, &seen)
}

#[derive(Debug)]
pub(crate) struct ProblemsService(pub(crate) DriverHandle);

#[tonic::async_trait]
impl Problems for ProblemsService {
    async fn list_problems(
        &self,
        request: Request<v1::ListProblemsRequest>,
    ) -> Result<Response<v1::ListProblemsResponse>, Status> {
        let mut found = list(&self.0).await;
        if let CallScope::User { name, rights } = CallScope::of(&request) {
            problems::retain_visible(&mut found, &self.0.view(), &name, &rights);
        }
        let omitted = found.len().saturating_sub(MAX_LISTED) as u64;
        let listed = found.into_iter().take(MAX_LISTED).map(|problem| {
            let (object, name) = problem.subject.parts();
            v1::ClusterProblem {
                object: object.to_owned(),
                name: name.to_owned(),
                kind: problem.kind.to_owned(),
                cause: problem.cause,
                next_step: problem.next_step,
            }
        });
        Ok(Response::new(v1::ListProblemsResponse {
            problems: listed.collect(),
            omitted,
        }))
    }

    async fn list_verdicts(
        &self,
        request: Request<v1::ListVerdictsRequest>,
    ) -> Result<Response<v1::ListVerdictsResponse>, Status> {
        let full = self.0.view();
        let around = Surroundings::new(&full, &self.0.proxy_reports.problems(), self.0.now());
        let visible = CallScope::of(&request).view(full.clone());
        let mut verdicts = Vec::new();
        let mut by_stack = BTreeMap::<_, Vec<_>>::new();
        for service in visible.services().filter_map(|service| full.service(&service.id)) {
            let found = verdict::of_service(&around, service);
            by_stack.entry(service.stack.as_ref()).or_default().push(found);
            verdicts.push((service.id.to_string(), found));
        }
        for stack in visible.stacks() {
            let services = by_stack.remove(&Some(&stack.id)).unwrap_or_default();
            verdicts.push((stack.id.to_string(), verdict::of_stack(stack, &services)));
        }
        verdicts.extend(
            visible
                .nodes()
                .map(|node| (node.id.to_string(), verdict::of_node(node))),
        );
        Ok(Response::new(v1::ListVerdictsResponse {
            verdicts: verdicts
                .into_iter()
                .map(|(id, found)| (id, found.into()))
                .collect(),
            tasks: task_verdicts(&visible),
        }))
    }

    async fn await_change(
        &self,
        request: Request<v1::AwaitedChange>,
    ) -> Result<Response<v1::ChangeVerdict>, Status> {
        let scope = CallScope::of(&request);
        let verdict = super::changes::await_verdict(&self.0, &scope, request.into_inner()).await?;
        Ok(Response::new(verdict))
    }
}

fn task_verdicts(view: &StoreView) -> Vec<v1::TaskVerdict> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for task in view.tasks() {
        groups
            .entry(verdict::of_task(task))
            .or_default()
            .push(task.id.to_string());
    }
    let mut room = MAX_TASK_VERDICTS;
    let groups = groups.into_iter().map(|(verdict, mut tasks)| {
        tasks.truncate(room);
        room -= tasks.len();
        v1::TaskVerdict {
            verdict: Some(verdict.into()),
            tasks,
        }
    });
    groups.collect()
}
