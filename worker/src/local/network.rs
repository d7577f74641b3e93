//! Network maintenance calls: verifying the node's network and rotating its key.
//!
//! Both are delegated to the network itself.

use super::LocalService;
use crate::network::{NetworkAdmin, node_problem};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode};
use tonic::Status;

impl LocalService {
    pub(super) async fn verify_network(&self) -> Result<v1::NetworkVerifyResponse, Status> {
        let (findings, problems) = self.network_admin()?.verify().await.map_err(unavailable)?;
        let problems = problems.iter().map(|problem| node_problem(problem).into());
        Ok(v1::NetworkVerifyResponse {
            differences: findings.differences,
            problems: problems.collect(),
            addresses: findings.addresses.iter().map(ToString::to_string).collect(),
        })
    }

    pub(super) async fn change_network_key(&self) -> Result<v1::NetworkKeyChangeResponse, Status> {
        let key = self.network_admin()?.change_key().await.map_err(unavailable)?;
        Ok(v1::NetworkKeyChangeResponse { key: key.0.to_vec() })
    }

    fn network_admin(&self) -> Result<NetworkAdmin, Status> {
        let admin = self
            .worker
            .borrow()
            .as_ref()
            .map(|worker| worker.network_admin.clone());
        admin.ok_or_else(|| {
            let message = "this node is not a member of a cluster, and has no network";
            status(Details::new(ErrorCode::Unavailable, message.to_owned()))
        })
    }
}

fn unavailable(reason: String) -> Status {
    status(Details::new(ErrorCode::Unavailable, reason))
}
