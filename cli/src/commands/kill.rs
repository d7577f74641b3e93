//! `shoal kill`: sends a signal to the main process of containers.
//!
//! If a service's task exits as a result, the restart policy decides whether it is replaced.

use super::{Client, NodeArg, multi::for_each_name, resolve::ContainerResolver};
use crate::complete::{Names, names};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KillArgs {
    /// Signal to send, by name or number
    #[arg(short, long, value_name = "SIGNAL", default_value = "KILL")]
    signal: String,
    #[command(flatten)]
    node: NodeArg,
    /// Containers or tasks: SERVICE.SLOT, an ID or an ID prefix
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Tasks))]
    pub(super) containers: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: KillArgs) -> Result<()> {
    let resolver = ContainerResolver::new(client, args.node).await?;
    for_each_name(&args.containers, async |name| {
        resolver.resolve(name).await?.kill(&args.signal).await
    })
    .await
}
