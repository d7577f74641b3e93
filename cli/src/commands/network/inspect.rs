//! `shoal network inspect`.
//!
//! In addition to Docker's fields, it shows the attached services with their names and addresses.

use super::Client;
use crate::{
    commands::multi::{InspectFormat, Lookup},
    complete::{Names, names},
    connect::Connection,
    response::{network_summary, rpc_error},
    view::network::{Member, json},
};
use anyhow::{Context, Result};
use serde_json::Value;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Network names or IDs
    #[arg(required = true, value_name = "NETWORK", add = names(Names::Networks))]
    networks: Vec<String>,
    /// Output format: json, or a template such as '{{.Name}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
    /// Accepted for Docker compatibility; services are always shown
    #[arg(short, long, hide = true)]
    verbose: bool,
}

pub(crate) async fn run(client: &Client, args: InspectArgs) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.networks, async |reference| {
        find(&connection, reference).await
    });
    lookup.await.print(&args.format, Value::clone)
}

async fn find(connection: &Connection, reference: String) -> Result<Value> {
    let request = v1::GetNetworkRequest { reference };
    let response = connection.control().get_network(request).await;
    network_json(response.map_err(rpc_error)?.into_inner())
}

pub(crate) fn network_json(response: v1::GetNetworkResponse) -> Result<Value> {
    let summary = network_summary(response.network.context("the manager sent no network")?)?;
    let members: Result<Vec<_>> = response.services.into_iter().map(Member::try_from).collect();
    Ok(json(&summary, &members?))
}
