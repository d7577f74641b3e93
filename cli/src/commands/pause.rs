//! `shoal pause` and `shoal unpause`: freeze and resume all processes in containers.
//!
//! A paused task counts as running and is not replaced.

use super::{Client, NodeArg, multi::for_each_name, resolve::ContainerResolver};
use crate::complete::{Names, names};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    node: NodeArg,
    /// Containers or tasks: SERVICE.SLOT, an ID or an ID prefix
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Tasks))]
    pub(super) containers: Vec<String>,
}

pub(crate) async fn set_paused(client: &Client, args: PauseArgs, is_paused: bool) -> Result<()> {
    let resolver = ContainerResolver::new(client, args.node).await?;
    for_each_name(&args.containers, async |name| {
        resolver.resolve(name).await?.set_paused(is_paused).await
    })
    .await
}
