//! Reads and rotates the key that unlocks managers.
//!
//! This is the only client response that contains the key; `redact_cluster` removes it from all others.

use super::ControlService;
use crate::services::author::Author;
use shoal_api::v1;
use shoal_core::request::Request;
use tonic::Status;

impl ControlService {
    pub(super) fn unlock_key(&self) -> Result<v1::GetUnlockKeyResponse, Status> {
        let view = self.handle.view();
        let Some(cluster) = view.cluster() else {
            return Err(Status::unavailable("the cluster is still being initialized"));
        };
        Ok(v1::GetUnlockKeyResponse {
            unlock_key: cluster.status.unlock_key.clone(),
        })
    }

    pub(super) async fn replace_unlock_key(
        &self,
        author: &Author,
        message: v1::RotateUnlockKeyRequest,
    ) -> Result<v1::RotateUnlockKeyResponse, Status> {
        self.propose(author, Request::RotateUnlockKey, &message.request_id)
            .await?;
        Ok(v1::RotateUnlockKeyResponse {})
    }
}
