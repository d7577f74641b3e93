//! `shoal stack history`: the revisions of a stack that are kept, newest first.
//!
//! The manager computes what differs between them.

use super::Client;
use crate::{
    complete::{Names, names},
    output::{Column, ListArgs, Listing, print},
    units::ago,
    verb::now,
    wire::refused,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::WallTime;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Name or id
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
    let answer = connection.control().stack_history(request).await;
    let history = answer.map_err(refused)?.into_inner();
    let mut listing = Listing::new(COLUMNS);
    let mut statuses = ["current", "previous"].into_iter();
    for (age, revision) in history.revisions.iter().rev().enumerate() {
        let status = match age > 0 && revision.failed {
            true => "failed",
            false => statuses.next().unwrap_or_default(),
        };
        listing.push(vec![
            revision.number.into(),
            ago(WallTime(revision.deployed_at), now()).into(),
            status.into(),
            revision.changes.join(", ").into(),
        ]);
    }
    print(&listing.render(&args.list)?)
}
