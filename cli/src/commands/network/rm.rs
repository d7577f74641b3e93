//! `shoal network rm`.
//!
//! The manager rejects the removal of a network in use, and names the services that use it.

use super::Client;
use crate::{
    commands::request_id,
    complete::{Names, names},
    failure::Failures,
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use tonic::Code;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Do not fail if the network does not exist
    #[arg(short, long)]
    force: bool,
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK", add = names(Names::Networks))]
    networks: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    for reference in args.networks {
        let request = v1::RemoveNetworkRequest {
            reference: reference.clone(),
            request_id: request_id(),
        };
        match connection.control().remove_network(request).await {
            Ok(_) => print(&format!("{reference}\n"))?,
            Err(status) if args.force && status.code() == Code::NotFound => {}
            Err(status) => failures.add(rpc_error(status)),
        }
    }
    failures.finish()
}
