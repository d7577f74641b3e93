//! `shoal service rebalance`: shows or makes the moves that even out a service's replicas.

use super::{Client, WaitArgs, update::get_service};
use crate::{
    commands::request_id,
    complete::{Names, names},
    failure::hinted,
    output::{note_line, one_line, print},
    progress::watch_service,
    response::rpc_error,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::{
    model::{ReplicaMove, RunState},
    plan::rebalancer::MAX_PLANNED_MOVES,
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Show the moves without making them
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
}

pub(crate) async fn run(client: &Client, args: RebalanceArgs) -> Result<()> {
    let connection = client.connect().await?;
    let service = get_service(&connection, &args.service).await?;
    let name = &service.spec.name;
    let request = v1::RebalanceRequest {
        reference: service.id.to_string(),
        plan: args.plan,
        request_id: request_id(),
    };
    let moves = connection
        .automation()
        .rebalance(request)
        .await
        .map_err(rpc_error)?
        .into_inner()
        .moves;
    if args.plan {
        match moves.len() {
            0 => note_line(&format!("{name}: no move would improve the balance")),
            MAX_PLANNED_MOVES => note_line(&format!(
                "{name}: only the first {MAX_PLANNED_MOVES} moves are shown"
            )),
            _ => {}
        }
        return moves
            .into_iter()
            .try_for_each(|step| print(&(describe(name, &step.try_into()?) + "\n")));
    }
    if args.wait.detach {
        return print(&format!("{name}\n"));
    }
    let mut shown = Vec::new();
    let status = watch_service(&connection, &service.id, |service| {
        let status = service
            .automation
            .rebalance
            .as_ref()
            .context("the manager sent no rebalance")?;
        if status.state != RunState::Running {
            return Ok(Some(status.clone()));
        }
        let mut lines: Vec<_> = status
            .moving
            .iter()
            .map(|(_, step)| describe(name, step))
            .collect();
        lines.extend((!status.message.is_empty()).then(|| format!("{name}: {}", status.message)));
        lines
            .iter()
            .filter(|line| !args.wait.quiet && !shown.contains(*line))
            .for_each(|line| note_line(line));
        shown = lines;
        Ok(None)
    })
    .await?;
    match status.state {
        RunState::Completed => print(&format!("{name}: balanced, {} moved\n", status.moved)),
        state => Err(hinted(
            format!("the rebalance of {name} has {}: {}", state.name(), status.message),
            "See `shoal service ps` for details.",
        )),
    }
}

fn describe(service: &str, step: &ReplicaMove) -> String {
    one_line(&format!(
        "{service}.{}: {} -> {} ({})",
        step.replica, step.from, step.to, step.reason
    ))
}
