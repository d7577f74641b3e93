//! `shoal service rollback`: takes an earlier revision's image, options, ports and networks back.
//!
//! Replicas and labels stay as they are. `service update --rollback` does the same.

use super::{Client, WaitArgs, read, warn};
use crate::{
    complete::{Names, names},
    output::print,
    verb::{request_id, rewrite::rewrite},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RollbackArgs {
    /// Number of the revision, as `service history` lists it (default: the last earlier one that ran)
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    #[command(flatten)]
    wait: WaitArgs,
    /// Name or id
    #[arg(add = names(Names::Services))]
    service: String,
}

pub(crate) async fn run(client: &Client, args: RollbackArgs) -> Result<()> {
    roll_back(client, &args.service, args.to, args.wait).await
}

pub(super) async fn roll_back(
    client: &Client,
    reference: &str,
    to: Option<u64>,
    wait: WaitArgs,
) -> Result<()> {
    let connection = client.connect().await?;
    let mut id = String::new();
    let done = rewrite(async || {
        let found = read(&connection, reference).await?;
        id = found.id.to_string();
        let request = v1::RollbackServiceRequest {
            reference: id.clone(),
            version: found.meta.version.0,
            to,
            request_id: request_id(),
        };
        Ok(connection.control().rollback_service(request).await)
    })
    .await?;
    warn(&done.warnings);
    print(&format!("{reference}\n"))?;
    wait.wait(&connection, vec![id]).await
}
