//! `shoal commit`: creates an image from a container's changes on top of its base image.
//!
//! The image is stored on the container's node; other nodes fetch it from there when a task needs it.

use super::{Client, NodeArg, resolve::ContainerResolver};
use crate::{
    complete::{Names, names},
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CommitArgs {
    /// Author (e.g., 'Ada <ada@example.org>')
    #[arg(
        short,
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    author: String,
    /// Apply a Dockerfile instruction to the new image (e.g., 'CMD ["sh"]')
    #[arg(short, long, value_name = "INSTRUCTION")]
    change: Vec<String>,
    /// Commit message
    #[arg(
        short,
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true
    )]
    message: String,
    /// Pause the container during the commit
    #[arg(short, long, value_name = "BOOL", default_value_t = true, num_args = 0..=1, default_missing_value = "true", require_equals = true, action = clap::ArgAction::Set)]
    pause: bool,
    #[command(flatten)]
    node: NodeArg,
    /// Container or task: SERVICE.SLOT, an ID or an ID prefix
    #[arg(value_name = "CONTAINER", add = names(Names::Tasks))]
    container: String,
    /// Name of the new image
    #[arg(
        value_name = "REPOSITORY[:TAG]",
        default_value = "",
        hide_default_value = true
    )]
    reference: String,
}

pub(crate) async fn run(client: &Client, args: CommitArgs) -> Result<()> {
    let resolver = ContainerResolver::new(client, args.node).await?;
    let target = resolver.resolve(&args.container).await?;
    let request = v1::ContainerCommitRequest {
        container: target.container,
        reference: args.reference.clone(),
        author: args.author,
        message: args.message,
        configs: Vec::new(),
        changes: args.change,
        without_pause: !args.pause,
    };
    let image = target.connection.local().container_commit(request).await;
    let id = image.map_err(rpc_error)?.into_inner().id;
    let name = if args.reference.is_empty() {
        &id
    } else {
        &args.reference
    };
    crate::journal::record("image", name, v1::StackAction::Create, &id);
    print(&format!("{id}\n"))
}
