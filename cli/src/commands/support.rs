//! Checks that the cluster can store a write, because a leader drops the settings that it does not know.

use crate::{connect::Connection, failure::hinted, response::rpc_error};
use anyhow::Result;
use shoal_api::{
    convert::{refusal_details, status},
    v1,
};
use shoal_core::{
    model::ServiceSpec,
    plan::upgrade,
    store::format::{self, PREVIOUS_RELEASE_NAME},
};

/// Returns whether the leader orders stops and restarts, and can plan the change of a service. Both need a finalised upgrade.
pub(super) async fn has_safe_changes(connection: &Connection) -> Result<bool> {
    let version = connection.control().version(v1::VersionRequest {}).await;
    Ok(version.map_err(rpc_error)?.get_ref().entry_format >= format::SAFE_CHANGES)
}

/// Fails if the manager is older than the previous release, or if the cluster's format lacks a setting of these specs.
pub(super) async fn check(connection: &Connection, specs: &[&ServiceSpec]) -> Result<()> {
    // A worker does not answer this call. If the manager is unavailable, the write itself fails.
    let Ok(version) = connection.control().version(v1::VersionRequest {}).await else {
        return Ok(());
    };
    // A manager before the previous release states no format.
    let entry_format = version.get_ref().entry_format;
    if entry_format == 0
        && let Err(refusal) = upgrade::check_release("the manager", entry_format)
    {
        let hint = format!(
            "Until then, use the client of {PREVIOUS_RELEASE_NAME}. A development cluster is upgraded by `shoal dev down` \
             and `shoal dev up`. That restart deletes its anonymous volumes, so save their files with `shoal cp` first."
        );
        return Err(hinted(refusal.message, hint));
    }
    let checked = specs
        .iter()
        .try_for_each(|spec| format::check_service(spec, entry_format));
    checked.map_err(|refusal| rpc_error(status(refusal_details(refusal))))
}
