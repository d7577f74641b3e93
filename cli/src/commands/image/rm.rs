//! `shoal image rm`.
//!
//! Removes a reference; the image is deleted with its last reference.

use super::Client;
use crate::{
    complete::{Names, names},
    failure::Failures,
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Remove the image even if it has other references, a rollback needs it, or no manager responds
    #[arg(short, long)]
    force: bool,
    /// Image references or IDs
    #[arg(required = true, value_name = "IMAGE", add = names(Names::Images))]
    images: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    for reference in args.images {
        let request = v1::ImageRemoveRequest {
            reference,
            force: args.force,
            names_only: false,
        };
        let response = connection.local().image_remove(request).await;
        let Some(removed) = failures.record(response.map_err(rpc_error)) else {
            continue;
        };
        let removed = removed.into_inner();
        removed
            .untagged
            .iter()
            .chain(&removed.deleted)
            .for_each(|name| crate::journal::record("image", name, v1::StackAction::Remove, ""));
        let untagged = removed
            .untagged
            .iter()
            .map(|reference| format!("Untagged: {reference}\n"));
        let deleted = removed.deleted.iter().map(|id| format!("Deleted: {id}\n"));
        print(&untagged.chain(deleted).collect::<String>())?;
    }
    failures.finish()
}
