//! `shoal service rollback`: restores the image, options, ports and networks of an earlier revision.
//!
//! Replicas and labels are unchanged. `service update --rollback` does the same.

use super::{Client, WaitArgs, get_service, print_warnings};
use crate::{
    commands::{conflict::retry_on_conflict, request_id},
    complete::{Names, names},
    journal,
    output::{note_line, one_line, print},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RollbackArgs {
    #[command(flatten)]
    pub(super) force: journal::Force,
    /// Revision number from `service history` (default: the previous release)
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    #[command(flatten)]
    wait: WaitArgs,
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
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
    let response = retry_on_conflict(async || {
        let service = get_service(&connection, reference).await?;
        id = service.id.to_string();
        let request = v1::RollbackServiceRequest {
            reference: id.clone(),
            version: service.meta.version.0,
            to,
            previous_spec: false,
            request_id: request_id(),
        };
        Ok(connection.control().rollback_service(request).await)
    })
    .await?;
    print_warnings(&response.warnings);
    print(&format!("{reference}\n"))?;
    if !wait.quiet {
        journal::details("service")
            .iter()
            .for_each(|detail| note_line(&format!("    {}", one_line(detail))));
    }
    wait.wait(&connection, vec![id]).await
}
