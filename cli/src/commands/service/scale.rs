//! `shoal service scale NAME=REPLICAS…`.
//!
//! Scales all services in one transaction, then waits for all of them.

use super::{Client, WaitArgs, print_warnings};
use crate::{
    commands::request_id,
    complete::{Names, names},
    output::print,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ScaleArgs {
    #[command(flatten)]
    pub(super) force: crate::journal::Force,
    #[command(flatten)]
    wait: WaitArgs,
    /// Services with their new replica counts
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = parse_scale, add = names(Names::Services))]
    pub(crate) scales: Vec<v1::Scale>,
}

pub(crate) fn parse_scale(text: &str) -> Result<v1::Scale, String> {
    let parsed = text.rsplit_once('=').and_then(|(reference, replicas)| {
        Some(v1::Scale {
            reference: (!reference.is_empty()).then(|| reference.to_owned())?,
            replicas: replicas.parse().ok()?,
        })
    });
    parsed.ok_or_else(|| format!("expected SERVICE=REPLICAS, found {text:?}"))
}

pub(crate) async fn run(client: &Client, args: ScaleArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::ScaleServicesRequest {
        scales: args.scales.clone(),
        request_id: request_id(),
    };
    let response = connection
        .control()
        .scale_services(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    print_warnings(&response.warnings);
    let lines: Vec<_> = args
        .scales
        .iter()
        .map(|scale| format!("{} scaled to {}\n", scale.reference, scale.replicas))
        .collect();
    print(&lines.concat())?;
    args.wait.wait(&connection, response.ids).await
}
