//! `shoal service logs SERVICE|TASK`.
//!
//! Like `shoal logs`, but prefixes each line with its task and node.

use super::Client;
use crate::{
    commands::logs::{LogOptions, PrefixOptions, show},
    complete::{Names, names},
};
use anyhow::Result;
use shoal_api::v1::{self, logs_request::Of};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LogsArgs {
    /// Do not prefix lines with their task and node
    #[arg(long)]
    raw: bool,
    /// Do not include task IDs in the output
    #[arg(long)]
    no_task_ids: bool,
    /// Do not truncate IDs
    #[arg(long)]
    no_trunc: bool,
    /// Show node IDs instead of names
    #[arg(long)]
    no_resolve: bool,
    #[command(flatten)]
    options: LogOptions,
    /// Service name or ID, or task ID
    #[arg(value_name = "SERVICE|TASK")]
    #[arg(add = names(Names::Services))]
    pub(crate) reference: String,
}

pub(crate) async fn run(client: &Client, args: LogsArgs) -> Result<()> {
    let prefix = PrefixOptions {
        raw: args.raw,
        no_task_ids: args.no_task_ids,
        no_trunc: args.no_trunc,
        no_resolve: args.no_resolve,
        compose_stack_bytes: None,
    };
    args.options.check()?;
    let connection = client.connect().await?;
    let request = v1::GetServiceRequest {
        reference: args.reference.clone(),
    };
    let source = match connection.control().get_service(request).await {
        Ok(_) => Of::Service(args.reference),
        Err(status) if status.code() == tonic::Code::NotFound => {
            let task = v1::GetTaskRequest {
                reference: args.reference.clone(),
            };
            // If it is neither, the nodes may have the logs of a removed service.
            match connection.control().get_task(task).await {
                Ok(_) => Of::Task(args.reference),
                Err(_) => Of::Service(args.reference),
            }
        }
        Err(status) => return Err(crate::response::rpc_error(status)),
    };
    show(client, source, &args.options, prefix).await
}
