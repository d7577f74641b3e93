//! `shoal plugin rm`.
//!
//! Removes the plugin's service. The nodes keep their records of its volumes, and no data is deleted.

use super::{canonical_name, find_installed};
use crate::{
    commands::{multi::for_each_name, request_id, service::list_services},
    connect::Connection,
    progress::wait_for_removal,
    response::rpc_error,
};
use anyhow::{Result, ensure};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Remove the plugin even if services use it
    #[arg(short, long)]
    force: bool,
    /// Plugin names
    #[arg(required = true, value_name = "PLUGIN")]
    plugins: Vec<String>,
}

pub(super) async fn run(connection: &Connection, args: RmArgs) -> Result<()> {
    for_each_name(&args.plugins, async |name| {
        let id = find_installed(connection, name).await?.service.id.to_string();
        let users = users(connection, canonical_name(name)).await?.join(", ");
        ensure!(
            args.force || users.is_empty(),
            "plugin {name:?} is in use by {users}; remove those services first, or give --force"
        );
        let request = v1::RemoveServiceRequest {
            reference: id.clone(),
            request_id: request_id(),
        };
        connection
            .control()
            .remove_service(request)
            .await
            .map_err(rpc_error)?;
        wait_for_removal(connection, vec![id]).await
    })
    .await
}

/// Returns the names of the services whose mounts name the plugin.
async fn users(connection: &Connection, plugin: &str) -> Result<Vec<String>> {
    let services = list_services(connection, String::new()).await?.into_iter();
    let specs = services.map(|summary| summary.service.spec);
    let users = specs.filter(|spec| spec.task.container.volume_plugins().contains(plugin));
    Ok(users.map(|spec| spec.name).collect())
}
