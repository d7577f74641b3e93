//! `shoal stack ps`.
//!
//! The same list as `service ps`, for all services of the stack.

use super::Client;
use crate::{
    commands::service::{TaskListArgs, list_tasks},
    complete::{Names, names},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PsArgs {
    /// Stack name
    #[arg(add = names(Names::Stacks))]
    stack: String,
    #[command(flatten)]
    show: TaskListArgs,
}

pub(crate) async fn run(client: &Client, args: PsArgs) -> Result<()> {
    args.show.check()?;
    let connection = client.connect().await?;
    let request = v1::ListTasksRequest {
        stack: args.stack,
        ..v1::ListTasksRequest::default()
    };
    args.show
        .show(&connection, list_tasks(&connection, request).await?)
        .await
}
