//! `shoal top`: shows the cluster live, or lists the processes of a container, using `ps` on its node.
//!
//! PIDs are those of the host, not of the container's namespace.

mod draw;
mod feeds;
mod live;
mod pager;
mod screen;
mod state;
mod table;
#[cfg(test)]
mod tests;

use super::{Client, NodeArg, resolve::ContainerResolver};
use crate::{
    complete::{Names, names},
    failure::usage,
    output::print,
    response::rpc_error,
    view::process,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    node: NodeArg,
    /// Container or task: SERVICE.SLOT, an ID or an ID prefix (default: a live view of the cluster)
    #[arg(value_name = "CONTAINER", add = names(Names::Tasks))]
    pub(super) container: Option<String>,
    /// Options for ps(1), such as `aux` or `-o pid,comm` [default: -ef]
    #[arg(
        value_name = "PS OPTIONS",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    options: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: TopArgs) -> Result<()> {
    let Some(container) = args.container else {
        if args.node.name().is_some() {
            return Err(usage(
                "--node needs a container; in the live view, press n for the nodes",
            ));
        }
        return Box::pin(live::run(client)).await;
    };
    let target = ContainerResolver::new(client, args.node)
        .await?
        .resolve(&container)
        .await?;
    let request = v1::ContainerTopRequest {
        container: target.container,
        ps_options: args.options,
    };
    let table = target.connection.local().container_top(request).await;
    print(&process::table(&table.map_err(rpc_error)?.into_inner()))
}
