//! Checks that the cluster supports the options that an older leader would silently drop.

use crate::{connect::Connection, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::ServiceSpec;

/// Fails if one of the specs has such an option and the cluster's entry format lacks it.
pub(super) async fn check(connection: &Connection, specs: &[&ServiceSpec]) -> Result<()> {
    if !specs.iter().any(|spec| v1::VersionResponse::is_needed_for(spec)) {
        return Ok(());
    }
    let version = connection.control().version(v1::VersionRequest {}).await;
    version
        .and_then(|version| {
            specs
                .iter()
                .try_for_each(|spec| version.get_ref().check_service(spec))
        })
        .map_err(rpc_error)
}
