//! `shoal service promote`: continues an update whose canaries are healthy.

use super::{Client, WaitArgs, update::get_service};
use crate::{
    commands::request_id,
    complete::{Names, names},
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
}

pub(crate) async fn run(client: &Client, args: PromoteArgs) -> Result<()> {
    let connection = client.connect().await?;
    let id = get_service(&connection, &args.service).await?.id.to_string();
    let request = v1::PromoteRequest {
        reference: id.clone(),
        request_id: request_id(),
    };
    connection.routing().promote(request).await.map_err(rpc_error)?;
    print(&format!("{}\n", args.service))?;
    args.wait.wait(&connection, vec![id]).await
}
