//! `shoal service promote`: continues an update whose canaries are healthy.

use super::{Client, WaitArgs, update::get_service};
use crate::{
    commands::request_id,
    complete::{Names, names},
    output::print,
    progress::Wait,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::report::verdict::{Goal, Target};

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
    let service = get_service(&connection, &args.service).await?;
    let request = v1::PromoteRequest {
        reference: service.id.to_string(),
        request_id: request_id(),
    };
    connection.routing().promote(request).await.map_err(rpc_error)?;
    print(&format!("{}\n", args.service))?;
    let target = Target {
        revision: Some(service.revision),
        ..Target::of(&service, Goal::Ready)
    };
    args.wait
        .apply(Wait::of_targets(vec![target]))
        .follow(&connection)
        .await
}
