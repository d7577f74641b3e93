//! Lists the node's deleted volumes, brings one back, and deletes them for good.

use super::volumes::to_status;
use super::{LocalService, error_status};
use crate::data::trash::{Trash, UndeleteError};
use shoal_api::v1::{self, ErrorCode};
use shoal_core::data::trash::DEFAULT_PERIOD;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// How long to wait for the cluster's period. It is only shown, so a node without a manager assumes the default.
const PERIOD_TIMEOUT: Duration = Duration::from_secs(2);

impl LocalService {
    pub(super) async fn list_trash(&self) -> v1::TrashListResponse {
        let volumes = Trash::new(&self.runtime).list(true).await;
        let period = if volumes.is_empty() {
            DEFAULT_PERIOD
        } else {
            self.trash_period().await
        };
        v1::TrashListResponse {
            volumes: volumes.into_iter().map(Into::into).collect(),
            period_ns: u64::try_from(period.as_nanos()).unwrap_or(u64::MAX),
        }
    }

    pub(super) async fn restore_from_trash(&self, id: &str) -> Result<v1::TrashRestoreResponse, Status> {
        let trash = Trash::new(&self.runtime);
        let restore = async {
            let volume = trash.find(id, None)?;
            trash.undelete(&volume, &volume.name).await
        };
        restore.await.map_err(|error| match &error {
            UndeleteError::NotFound(_) => error_status(ErrorCode::NotFound, &error),
            UndeleteError::Exists(_) => error_status(ErrorCode::Conflict, &error),
            UndeleteError::Volume(error) => to_status(error),
            UndeleteError::Ledger(_) => error_status(ErrorCode::Internal, &error),
        })?;
        Ok(v1::TrashRestoreResponse {})
    }

    /// Deletes the volumes in the trash that have this name or id. Returns their ids.
    pub(super) async fn purge(&self, reference: &str) -> Result<Vec<String>, Status> {
        let trash = Trash::new(&self.runtime);
        let mut volumes = trash.list(false).await;
        volumes.retain(|volume| volume.is_named(reference));
        for volume in &volumes {
            trash.purge(volume).await.map_err(|error| to_status(&error))?;
        }
        Ok(volumes.into_iter().map(|volume| volume.id).collect())
    }

    pub(super) async fn trash_period(&self) -> Duration {
        let worker = self.worker.borrow().clone();
        let ask = async {
            timeout(PERIOD_TIMEOUT, worker?.storage.needs.trash_period())
                .await
                .ok()?
                .ok()?
        };
        ask.await.unwrap_or(DEFAULT_PERIOD)
    }
}
