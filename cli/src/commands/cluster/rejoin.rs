//! `shoal cluster rejoin`: connects a surviving node to its restored cluster. Its tasks keep running.

use super::{Client, join::parse_manager_address};
use crate::{output::print, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RejoinArgs {
    /// A join token of the restored cluster; needed if the root CA was rotated after the backup
    #[arg(long)]
    token: Option<String>,
    /// Addresses of the restored cluster's managers; one reachable manager is enough
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = parse_manager_address)]
    managers: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RejoinArgs) -> Result<()> {
    let request = v1::RejoinRequest {
        managers: args.managers,
        token: args.token.unwrap_or_default(),
    };
    let response = client.connect().await?.bootstrap().rejoin(request).await;
    let rejoined = response.map_err(rpc_error)?.into_inner();
    let role = match rejoined.role() {
        v1::Role::Manager => "manager",
        v1::Role::Worker | v1::Role::Unspecified => "worker",
    };
    print(&format!(
        "This node ({}) rejoined cluster {} as a {role}.\n",
        rejoined.node_id, rejoined.cluster_id
    ))
}
