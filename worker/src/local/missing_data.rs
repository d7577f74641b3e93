//! Handlers of the node-local API for volumes and data folders that are missing.

use super::{LocalService, error_status};
use crate::data::ledger::{DataLedger, LedgerError};
use shoal_api::convert::Malformed;
use shoal_api::v1::{self, ErrorCode};
use tonic::Status;

impl LocalService {
    pub(super) async fn resolve_missing_data(
        &self,
        request: v1::MissingDataResolveRequest,
    ) -> Result<v1::MissingDataResolveResponse, Status> {
        let recorded = request
            .recorded
            .map(|id| id.parse::<shoal_core::model::DataId>())
            .transpose();
        let recorded = recorded.map_err(|error| Malformed::new("recorded", error))?;
        let resolved = DataLedger::new(&self.runtime)
            .resolve(&request.name, recorded, request.adopt)
            .await;
        let was_missing = resolved.map_err(|error| to_status(&error))?;
        Ok(v1::MissingDataResolveResponse { was_missing })
    }

    /// Fails if a recorded volume is not in the volumes directory. It can then be neither created nor removed.
    pub(super) async fn check_not_vanished(&self, name: &str) -> Result<(), Status> {
        if self.runtime.volumes().inspect(name).await.is_ok() {
            return Ok(());
        }
        let verified = DataLedger::new(&self.runtime).verify(name, None).await;
        verified.map_err(|error| to_status(&error))
    }
}

fn to_status(error: &LedgerError) -> Status {
    let code = match error {
        LedgerError::Missing { .. }
        | LedgerError::Replaced { .. }
        | LedgerError::Unmounted { .. }
        | LedgerError::Closed { .. } => ErrorCode::InUse,
        LedgerError::Io(_) => ErrorCode::Internal,
    };
    error_status(code, error)
}
