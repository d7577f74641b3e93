//! `shoal stack rm`: removes each stack with its services and networks in one transaction.
//!
//! By default it returns before the containers have stopped. Named volumes are kept.

use super::Client;
use crate::{
    commands::{request_id, service::print_notes},
    complete::{Names, names},
    connect::Connection,
    failure::Failures,
    output::print,
    progress::{RemovalArgs, wait_for_removal},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    #[command(flatten)]
    force: crate::journal::Force,
    /// Stack names or IDs
    #[arg(required = true, value_name = "STACK", add = names(Names::Stacks))]
    stacks: Vec<String>,
    #[command(flatten)]
    gone: RemovalArgs,
}

/// Returns one line for each service and network that a removal covers.
pub(super) fn describe(response: &v1::RemoveStackResponse) -> String {
    let services = response.services.iter().map(|name| ("service", name));
    let networks = response.networks.iter().map(|name| ("network", name));
    services
        .chain(networks)
        .map(|(kind, name)| format!("Removing {kind} {name}\n"))
        .collect()
}

/// Removes a stack, and waits until its containers have stopped.
pub(super) async fn remove_and_wait(client: &Client, stack: &str) -> Result<()> {
    let gone = RemovalArgs { detach: false };
    Box::pin(remove(client, vec![stack.to_owned()], gone)).await
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    args.force.apply();
    remove(client, args.stacks, args.gone).await
}

async fn remove(client: &Client, stacks: Vec<String>, gone: RemovalArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    let mut removed = Vec::new();
    for reference in stacks {
        // Look up the IDs first: after the removal, the names do not resolve.
        let ids = if gone.detach {
            Vec::new()
        } else {
            service_ids(&connection, &reference).await
        };
        let request = v1::RemoveStackRequest {
            reference,
            request_id: request_id(),
        };
        let result = connection.control().remove_stack(request).await;
        let Some(response) = failures.record(result.map_err(rpc_error)) else {
            continue;
        };
        let response = response.into_inner();
        removed.extend(ids);
        print(&describe(&response))?;
        print_notes(&response.notes);
    }
    failures.record(wait_for_removal(&connection, removed).await);
    failures.finish()
}

/// Returns the IDs of the stack's services. Errors are ignored, because the removal reports them.
async fn service_ids(connection: &Connection, reference: &str) -> Vec<String> {
    let request = v1::GetStackRequest {
        reference: reference.to_owned(),
    };
    let result = connection.control().get_stack(request).await;
    let services = result
        .map(|result| result.into_inner().services)
        .unwrap_or_default();
    let ids = services.into_iter().filter_map(|summary| summary.service);
    ids.map(|service| service.id).collect()
}
