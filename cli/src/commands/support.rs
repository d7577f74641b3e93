//! Checks that the cluster supports the options whose loss in an older leader would weaken a container's confinement.

use crate::{connect::Connection, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::ServiceSpec;

/// Fails if one of the specs has such an option and the cluster's entry format lacks it.
pub(super) async fn check(connection: &Connection, specs: &[&ServiceSpec]) -> Result<()> {
    if !specs.iter().any(|spec| spec.task.container.has_private_users()) {
        return Ok(());
    }
    let version = connection.control().version(v1::VersionRequest {}).await;
    version
        .and_then(|version| version.get_ref().check_user_namespaces())
        .map_err(rpc_error)
}
