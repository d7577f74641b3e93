//! A client for this node's own manager, with the privileges of the local socket.
//!
//! Used before the node leaves and after it joins. The manager forwards requests to the leader as needed.

use super::RolesError;
use crate::router::ManagerRoute;
use shoal_api::v1::{self, control_client::ControlClient};
use shoal_core::model::{IdGen, RequestId, WallTime};
use shoal_manager::access::Peer;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Request, Status};

pub(super) struct LocalManager(ControlClient<Routes>);

impl LocalManager {
    /// Returns `None` if no manager is running.
    pub(super) fn from_route(route: &watch::Sender<ManagerRoute>) -> Option<Self> {
        route.borrow().manager().map(ControlClient::new).map(Self)
    }

    /// Returns this node's record from the leader.
    pub(super) async fn node(&mut self) -> Result<v1::NodeSummary, Status> {
        let request = v1::GetNodeRequest {
            reference: "self".to_owned(),
        };
        let response = self.0.get_node(local_request(request)).await?.into_inner();
        response
            .node
            .ok_or_else(|| Status::internal("the manager sent no node"))
    }

    /// Demotes this node to a worker. Unless `force` is set, this fails if the cluster would lose quorum.
    pub(super) async fn demote(&mut self, force: bool) -> Result<(), RolesError> {
        let node = self
            .node()
            .await
            .map_err(RolesError::refused)?
            .node
            .unwrap_or_default();
        let mut spec = node.spec.unwrap_or_default();
        spec.role = v1::Role::Worker.into();
        let request = v1::UpdateNodeRequest {
            reference: node.id,
            version: node.meta.unwrap_or_default().version,
            spec: Some(spec),
            request_id: new_request_id(),
            force,
        };
        self.0
            .update_node(local_request(request))
            .await
            .map_err(RolesError::refused)?;
        Ok(())
    }
}

fn local_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(Peer::Socket { uid: None });
    request
}

/// Returns a new ID that makes a write safe to retry.
pub(crate) fn new_request_id() -> String {
    let now = WallTime(crate::renewal::now());
    RequestId::mint_at(&mut IdGen::new(rand::random()), now).to_string()
}
