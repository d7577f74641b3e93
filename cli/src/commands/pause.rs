//! `shoal pause` and `shoal unpause`: freeze and resume all processes in containers.
//!
//! A paused task counts as running and is not replaced.

use super::{
    Client, NodeArg,
    multi::for_each_name,
    resolve::{ContainerResolver, ContainerTarget},
};
use crate::{
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    node: NodeArg,
    /// Containers or tasks: SERVICE.SLOT, an ID or an ID prefix
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Tasks))]
    pub(super) containers: Vec<String>,
}

pub(crate) async fn pause(client: &Client, args: PauseArgs) -> Result<()> {
    for_each_container(client, args, async |target| {
        let container = target.container;
        let request = v1::ContainerPauseRequest { container };
        let paused = target.connection.local().container_pause(request).await;
        paused.map(drop).map_err(rpc_error)
    })
    .await
}

pub(crate) async fn unpause(client: &Client, args: PauseArgs) -> Result<()> {
    for_each_container(client, args, async |target| {
        let container = target.container;
        let request = v1::ContainerUnpauseRequest { container };
        let resumed = target.connection.local().container_unpause(request).await;
        resumed.map(drop).map_err(rpc_error)
    })
    .await
}

async fn for_each_container(
    client: &Client,
    args: PauseArgs,
    action: impl AsyncFn(ContainerTarget) -> Result<()>,
) -> Result<()> {
    let resolver = ContainerResolver::new(client, args.node).await?;
    for_each_name(&args.containers, async |name| {
        action(resolver.resolve(name).await?).await
    })
    .await
}
