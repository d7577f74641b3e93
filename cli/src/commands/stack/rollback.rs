//! `shoal stack rollback`: redeploys an earlier revision of a stack in one transaction.
//!
//! It needs neither the Compose file nor a registry: the revision records the image digests.

use super::{
    Client, deploy,
    project::Seeds,
    review::{OnLoss, Review},
};
use crate::{
    commands::{request_id, service::WaitArgs},
    complete::{Names, names},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    force: crate::journal::Force,
    /// Revision number from `stack history` (default: the one before the last deploy)
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Remove services that are not in that revision
    #[arg(long)]
    prune: bool,
    /// Show the changes without applying them
    #[arg(long)]
    plan: bool,
    /// Fail on any warning
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Stack name or ID
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn run(client: &Client, args: RollbackArgs) -> Result<()> {
    args.force.apply();
    let connection = client.connect().await?;
    let seeds = Seeds::of_stack(&connection, &args.stack).await?;
    let mut request = v1::RollbackStackRequest {
        reference: args.stack,
        to: args.to,
        prune: args.prune,
        plan: true,
        request_id: request_id(),
        gate: None,
    };
    let mut review = Review::new(args.strict, OnLoss::on_cluster(connection.is_dev().await?));
    if !args.plan {
        if review.needs_plan() {
            review.add_plan(connection.control().rollback_stack(request.clone()).await, false)?;
        }
        (request.gate, request.plan) = (Some(review.gate()?), false);
    }
    let result = connection.control().rollback_stack(request).await;
    let response = result.map_err(rpc_error)?.into_inner();
    deploy::report(&connection, response, args.plan, args.wait, review, seeds).await
}
