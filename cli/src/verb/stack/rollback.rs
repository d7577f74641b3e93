//! `shoal stack rollback`: deploys an earlier revision of a stack again, in one transaction.
//!
//! It needs neither the compose file nor a registry: the revision has the digests that ran.

use super::{Client, deploy};
use crate::{
    complete::{Names, names},
    verb::{request_id, service::WaitArgs},
    wire::refused,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RollbackArgs {
    /// Number of the revision, as `stack history` lists it (default: the one before the last deploy)
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Remove services that the revision did not have
    #[arg(long)]
    prune: bool,
    /// Only show what would change
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Name or id
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn run(client: &Client, args: RollbackArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::RollbackStackRequest {
        reference: args.stack,
        to: args.to,
        prune: args.prune,
        plan: args.plan,
        request_id: request_id(),
    };
    let answer = connection.control().rollback_stack(request).await;
    let done = answer.map_err(refused)?.into_inner();
    deploy::report(&connection, done, args.plan, args.wait).await
}
