//! Answers the managers' questions about the services' history, and about the maintenance that the proxy applies.

use super::LocalService;
use shoal_api::v1;
use tonic::Status;

impl LocalService {
    pub(super) async fn read_history(
        &self,
        request: v1::NodeHistoryRequest,
    ) -> Result<v1::NodeHistoryResponse, Status> {
        let board = self.worker.borrow().as_ref().map(|worker| worker.board.clone());
        let board = board.ok_or_else(|| Status::unavailable("the worker is not running"))?;
        let is_requested = |service: &str| request.services.iter().any(|id| id == service);
        let tasks = board
            .all()
            .into_iter()
            .filter(|posted| is_requested(posted.task.service.as_str()));
        let current = tasks.map(|posted| posted.container).collect();
        let response = board.history().read(request, current).await;
        response.ok_or_else(|| Status::unavailable("its disk is too slow"))
    }

    pub(super) async fn read_closed_stacks(&self) -> Result<v1::ClosedStacksResponse, Status> {
        let proxy = self
            .worker
            .borrow()
            .as_ref()
            .map(|worker| worker.proxy_metrics.clone());
        let proxy = proxy.ok_or_else(|| Status::unavailable("the worker is not running"))?;
        let status = Some(proxy.status(false).await).filter(|status| status.is_serving);
        let stacks = status
            .ok_or_else(|| Status::unavailable("the proxy is not running"))?
            .closed
            .into_iter();
        Ok(v1::ClosedStacksResponse {
            stacks: stacks.map(|(name, since)| (name, since.0)).collect(),
        })
    }
}
