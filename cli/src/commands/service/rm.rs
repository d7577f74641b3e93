//! `shoal service rm`.
//!
//! By default it returns before the containers have stopped.

use super::Client;
use super::print_notes;
use crate::{
    commands::request_id,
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
    pub(super) force: crate::journal::Force,
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE", add = names(Names::Services))]
    pub(crate) services: Vec<String>,
    #[command(flatten)]
    gone: RemovalArgs,
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    let mut removed = Vec::new();
    for reference in args.services {
        let request = v1::RemoveServiceRequest {
            reference: reference.clone(),
            request_id: request_id(),
        };
        // Look up the ID first: after the removal, the name does not resolve.
        let id = if args.gone.detach {
            None
        } else {
            service_id(&connection, &reference).await
        };
        // As in Docker, continue with the other services if one is unknown.
        match connection.control().remove_service(request).await {
            Ok(response) => {
                print_notes(&response.get_ref().notes);
                removed.extend(id);
                print(&format!("{reference}\n"))?;
            }
            Err(status) => failures.add(rpc_error(status)),
        }
    }
    failures.record(wait_for_removal(&connection, removed).await);
    failures.finish()
}

/// Returns the service's ID. Errors are ignored, because the removal reports them.
async fn service_id(connection: &Connection, reference: &str) -> Option<String> {
    let request = v1::GetServiceRequest {
        reference: reference.to_owned(),
    };
    let response = connection.control().get_service(request).await.ok()?;
    Some(response.into_inner().service?.service?.id)
}
