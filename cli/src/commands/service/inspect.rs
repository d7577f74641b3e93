//! `shoal service inspect`.
//!
//! Prints JSON in the format of Docker's API, or text with `--pretty`.

use super::Client;
use crate::{
    commands::{
        multi::{InspectFormat, Lookup},
        now,
    },
    complete::{Names, names},
    connect::Connection,
    response::{rpc_error, service_summary},
    view::service::{Summary, json, pretty},
};
use anyhow::{Context, Result};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Service names or IDs
    #[arg(required = true, value_name = "SERVICE", add = names(Names::Services))]
    pub(crate) services: Vec<String>,
    /// Output format: json, or a template such as '{{.Spec.Name}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
    /// Print in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
}

pub(crate) async fn run(client: &Client, args: InspectArgs) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.services, async |reference| {
        find(&connection, reference).await
    })
    .await;
    if args.pretty {
        lookup.print_pretty(|summary| pretty(summary, now()))
    } else {
        lookup.print(&args.format, json)
    }
}

async fn find(connection: &Connection, reference: String) -> Result<Summary> {
    let request = v1::GetServiceRequest { reference };
    let response = connection.control().get_service(request).await;
    let summary = response.map_err(rpc_error)?.into_inner().service;
    service_summary(summary.context("the manager sent no service")?)
}
