//! `shoal diff`: lists a container's changes to its image's files.
//!
//! `A` means added, `C` changed and `D` deleted. Mounts are not examined.

use super::{Client, NodeArg, resolve::ContainerResolver};
use crate::{
    complete::{Names, names},
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1::{self, ContainerChangeKind as Kind};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DiffArgs {
    #[command(flatten)]
    node: NodeArg,
    /// Container or task: SERVICE.SLOT, an ID or an ID prefix
    #[arg(value_name = "CONTAINER", add = names(Names::Tasks))]
    container: String,
}

pub(crate) async fn run(client: &Client, args: DiffArgs) -> Result<()> {
    let resolver = ContainerResolver::new(client, args.node).await?;
    let target = resolver.resolve(&args.container).await?;
    let request = v1::ContainerChangesRequest {
        container: target.container,
    };
    let changes = target.connection.local().container_changes(request).await;
    let mut changes = changes.map_err(rpc_error)?.into_inner();
    while let Some(batch) = changes.message().await.map_err(rpc_error)? {
        let lines = batch.changes.iter().map(|change| {
            let letter = match change.kind() {
                Kind::Added => 'A',
                Kind::Deleted => 'D',
                Kind::Modified | Kind::Unspecified => 'C',
            };
            // A file name may contain a line feed.
            format!("{letter} {}\n", change.path.replace('\n', "\\n"))
        });
        print(&lines.collect::<String>())?;
    }
    Ok(())
}
