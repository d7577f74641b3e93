//! The node's network: whether it is as it should be, and another key for it.
//!
//! Only passes on what the network itself finds and does.

use super::LocalService;
use crate::network::NetworkCare;
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode};
use tonic::Status;

impl LocalService {
    pub(super) async fn verify_network(&self) -> Result<v1::NetworkVerifyResponse, Status> {
        let (findings, problems) = self.care()?.verify().await.map_err(failed)?;
        let problems = problems.into_iter().map(|problem| v1::NodeProblem {
            what: problem.description,
            remedy: problem.remedy,
        });
        Ok(v1::NetworkVerifyResponse {
            differences: findings.differences,
            problems: problems.collect(),
            addresses: findings.addresses.iter().map(ToString::to_string).collect(),
        })
    }

    pub(super) async fn change_network_key(&self) -> Result<v1::NetworkKeyChangeResponse, Status> {
        let key = self.care()?.change_key().await.map_err(failed)?;
        Ok(v1::NetworkKeyChangeResponse { key: key.0.to_vec() })
    }

    fn care(&self) -> Result<NetworkCare, Status> {
        let care = self.worker.borrow().as_ref().map(|worker| worker.care.clone());
        care.ok_or_else(|| {
            let message = "this node is not a member of a cluster, and has no network";
            status(Details::of(ErrorCode::Unavailable, message.to_owned()))
        })
    }
}

fn failed(why: String) -> Status {
    status(Details::of(ErrorCode::Unavailable, why))
}
