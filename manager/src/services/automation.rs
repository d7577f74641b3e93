//! The `Automation` service: controls jobs, starts rebalancing, and explains automatic decisions.

use super::{control::write::parse_request_id, refusal_status, volumes::RpcResult};
use crate::services::author::Author;
use crate::{
    access::CallScope,
    driver::{DriverHandle, wall_now},
    leader::{autoscaler::AutoscaleRunner, supervise},
    routing::NodeRouter,
};
use shoal_api::v1::{self, automation_server::Automation};
use shoal_core::{
    model::Service,
    plan::rebalancer,
    report::explain,
    request::{AutomationChange, Request as Write},
    store::StoreView,
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

#[derive(Debug)]
pub(crate) struct AutomationService {
    handle: DriverHandle,
    autoscaler: AutoscaleRunner,
}

#[tonic::async_trait]
impl Automation for AutomationService {
    async fn change_job(&self, request: Request<v1::ChangeJobRequest>) -> RpcResult<v1::ChangeJobResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let request = request.into_inner();
        let change = AutomationChange::Job {
            reference: request.reference.clone(),
            action: request.action().try_into()?,
        };
        self.propose(author, &scope, change, &request.request_id).await?;
        let job = self
            .read(scope, request.reference, |_, job| job.clone().into())
            .await?;
        Ok(Response::new(v1::ChangeJobResponse { job: Some(job) }))
    }

    async fn rebalance(&self, request: Request<v1::RebalanceRequest>) -> RpcResult<v1::RebalanceResponse> {
        let author = &Author::of(&request)?;
        let scope = CallScope::of(&request);
        let v1::RebalanceRequest {
            reference,
            plan,
            request_id,
        } = request.into_inner();
        let now = self.handle.now();
        if !plan {
            self.propose(
                author,
                &scope,
                AutomationChange::Rebalance { reference },
                &request_id,
            )
            .await?;
            return Ok(Response::new(v1::RebalanceResponse::default()));
        }
        let moves = self
            .read(scope, reference, move |view, service| {
                rebalancer::plan(view, service, now)
            })
            .await?;
        let moves = moves
            .map_err(refusal_status)?
            .into_iter()
            .map(Into::into)
            .collect();
        Ok(Response::new(v1::RebalanceResponse { moves }))
    }

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> RpcResult<v1::ExplainResponse> {
        let scope = CallScope::of(&request);
        let autoscaler = self.autoscaler.clone();
        let now = self.handle.now();
        let lines = self.read(scope, request.into_inner().reference, move |view, service| {
            explain::automation(
                view,
                service,
                autoscaler.explain(&service.id).as_deref(),
                now,
                wall_now(),
            )
        });
        Ok(Response::new(v1::ExplainResponse { lines: lines.await? }))
    }
}

impl AutomationService {
    /// Creates the service, and runs the autoscaler until `shutdown`.
    pub(crate) fn new(handle: DriverHandle, nodes: NodeRouter, shutdown: CancellationToken) -> Self {
        let autoscaler = AutoscaleRunner::new(handle.clone(), nodes);
        tokio::spawn(shutdown.run_until_cancelled_owned(supervise(&handle, autoscaler.clone())));
        Self { handle, autoscaler }
    }

    async fn propose(
        &self,
        author: &Author,
        scope: &CallScope,
        change: AutomationChange,
        id: &str,
    ) -> Result<(), Status> {
        let result = author
            .propose(
                &self.handle,
                scope.write(Write::ChangeAutomation(change)),
                parse_request_id(id)?,
            )
            .await;
        result.map(drop)
    }

    /// Examines a service on a blocking thread, because planning the moves of a large one takes a while.
    async fn read<T: Send + 'static>(
        &self,
        scope: CallScope,
        reference: String,
        examine: impl FnOnce(&StoreView, &Service) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let view = self.handle.view();
        let result =
            tokio::task::spawn_blocking(move || Ok(examine(&view, scope.service(&view, &reference)?))).await;
        result
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(refusal_status)
    }
}
