//! `shoal stack maintenance on` and `off`: make a stack's routes answer 503, while its tasks keep running.

use super::Client;
use crate::{
    commands::request_id,
    complete::{Names, names},
    failure::hinted,
    input::read_text,
    output::{one_line, print},
    response::rpc_error,
    units::parse_duration,
};
use anyhow::{Context, Result, ensure};
use ipnet::IpNet;
use shoal_api::v1;
use shoal_core::model::{MAX_PAGE_BYTES, Maintenance, parse_subnet};
use std::{path::PathBuf, time::Duration};

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Answer all requests to the stack's routes with 503 and Retry-After
    On(OnArgs),
    /// Serve the stack's routes again
    Off {
        /// Stack name or ID
        #[arg(add = names(Names::Stacks))]
        stack: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct OnArgs {
    /// HTML file of up to 64 KiB for the response (default: the route's error page, or a line of text)
    #[arg(long, value_name = "FILE")]
    page: Option<PathBuf>,
    /// Address or subnet whose clients are still served (repeatable)
    #[arg(long, value_name = "CIDR", value_parser = parse_subnet)]
    allow: Vec<IpNet>,
    /// How long clients are told to wait; `shoal status` reports a maintenance that lasts longer
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = parse_duration)]
    retry_after: Duration,
    /// Stack name or ID
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn run(client: &Client, command: MaintenanceCommand) -> Result<()> {
    let (stack, maintenance, state) = match command {
        MaintenanceCommand::On(args) => (args.stack.clone(), Some(args.read()?.into()), "answer 503"),
        MaintenanceCommand::Off { stack } => (stack, None, "are served"),
    };
    let request = v1::SetMaintenanceRequest {
        reference: stack.clone(),
        maintenance,
        request_id: request_id(),
    };
    let response = client.connect().await?.routing().set_maintenance(request).await;
    let unconfirmed = response.map_err(rpc_error)?.into_inner().unconfirmed_nodes;
    if !unconfirmed.is_empty() {
        return Err(hinted(
            format!(
                "the change is stored, but these nodes have not confirmed it: {}",
                one_line(&unconfirmed.join(", "))
            ),
            "The other nodes apply it, and these will once they run this release and reach a manager. See `shoal status`.",
        ));
    }
    print(&format!("The routes of {} {state}.\n", one_line(&stack)))
}

impl OnArgs {
    fn read(self) -> Result<Maintenance> {
        let read =
            |path: &PathBuf| read_text(path).with_context(|| format!("cannot read {}", path.display()));
        let page = self.page.as_ref().map(read).transpose()?.unwrap_or_default();
        ensure!(
            page.len() <= MAX_PAGE_BYTES,
            "--page: expected at most 64 KiB, found {} bytes",
            page.len()
        );
        Ok(Maintenance {
            retry_after: self.retry_after,
            allow: self.allow,
            page,
            ..Maintenance::default()
        })
    }
}
