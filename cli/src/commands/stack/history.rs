//! `shoal stack history`: lists the retained revisions of a stack, newest first.
//!
//! The manager computes the differences between them.

use super::Client;
use crate::{
    commands::now,
    complete::{Names, names},
    output::{Column, ListArgs, Listing, note_line, print},
    response::rpc_error,
    units::ago,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::WallTime;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Stack name or ID
    #[arg(add = names(Names::Stacks))]
    stack: String,
    #[command(flatten)]
    list: ListArgs,
}

const COLUMNS: &[Column] = &[
    Column::new("Revision", "REVISION"),
    Column::new("Created", "CREATED"),
    Column::new("Status", "STATUS"),
    Column::new("Changes", "CHANGES"),
];

pub(crate) async fn run(client: &Client, args: HistoryArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::StackHistoryRequest {
        reference: args.stack,
    };
    let response = connection.control().stack_history(request).await;
    let history = response.map_err(rpc_error)?.into_inner();
    let mut listing = Listing::new(COLUMNS);
    let mut statuses = ["current", "previous"].into_iter();
    for (age, revision) in history.revisions.iter().rev().enumerate() {
        let status = if age > 0 && revision.failed {
            "failed"
        } else {
            statuses.next().unwrap_or_default()
        };
        listing.push(vec![
            revision.number.into(),
            ago(WallTime(revision.deployed_at), now()).into(),
            status.into(),
            revision.changes.join(", ").into(),
        ]);
    }
    print(&listing.render(&args.list)?)?;
    if let Some(current) = history.revisions.last().filter(|revision| revision.failed) {
        note_line(&format!(
            "The current revision {} has failed; `shoal service history` shows what each service runs.",
            current.number
        ));
    }
    Ok(())
}
