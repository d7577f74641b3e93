//! `shoal service …`.
//!
//! A service is identified by name, ID or ID prefix.

pub(crate) mod create;
mod history;
mod inspect;
mod logs;
mod ls;
mod pause;
mod promote;
mod ps;
mod rebalance;
mod rm;
mod rollback;
mod run;
mod scale;
mod timeline;
mod update;
mod why;

#[cfg(test)]
pub(crate) use create::tests::parse_spec;
pub(crate) use ls::{FILTERS, list_services, matches};
pub(crate) use pause::pause_or_resume;
pub(crate) use ps::{TaskListArgs, list_tasks};
pub(crate) use run::follow_run;
pub(crate) use scale::parse_scale;
pub(crate) use update::{force_update, get_service};
pub(crate) use why::explain;

use super::Client;
use crate::args::examples;
use crate::{connect::Connection, progress::Wait};
use anyhow::Result;
use shoal_core::report::verdict::Goal;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum ServiceCommand {
    /// Create a service
    #[command(after_help = examples::SERVICE_CREATE)]
    Create(Box<create::CreateArgs>),
    /// Run a command once, with a service's image, environment, secrets, networks and volumes
    Run(Box<run::RunArgs>),
    /// List services
    #[command(visible_alias = "list", after_help = examples::SERVICE_LS)]
    Ls(ls::LsArgs),
    /// List the tasks of one or more services
    #[command(after_help = examples::SERVICE_PS)]
    Ps(ps::PsArgs),
    /// Display detailed information on one or more services
    Inspect(inspect::InspectArgs),
    /// Update a service
    #[command(after_help = examples::SERVICE_UPDATE)]
    Update(Box<update::UpdateArgs>),
    /// Revert a service to its previous release, or to a given revision
    #[command(after_help = examples::SERVICE_ROLLBACK)]
    Rollback(rollback::RollbackArgs),
    /// List the revisions of a service
    History(history::HistoryArgs),
    /// Pause the rolling update of a service
    Pause(pause::PauseArgs),
    /// Resume the paused rolling update of a service
    Resume(pause::ResumeArgs),
    /// Continue the update of a service beyond its canaries
    Promote(promote::PromoteArgs),
    /// Move replicas from crowded nodes to emptier ones
    Rebalance(rebalance::RebalanceArgs),
    /// Scale one or more replicated services
    #[command(after_help = examples::SERVICE_SCALE)]
    Scale(scale::ScaleArgs),
    /// Fetch the logs of a service or task
    #[command(after_help = examples::SERVICE_LOGS)]
    Logs(logs::LogsArgs),
    /// Remove one or more services
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
    /// Show what a service is waiting for, and who needs to act
    #[command(after_help = examples::SERVICE_WHY)]
    Why(why::WhyArgs),
}

impl ServiceCommand {
    /// Returns the command's `--force`, if that accepts losses.
    pub(super) fn force(&self) -> Option<crate::journal::Force> {
        match self {
            Self::Create(args) => Some(args.force),
            Self::Rollback(args) => Some(args.force),
            Self::Scale(args) => Some(args.force),
            Self::Rm(args) => Some(args.force),
            _ => None,
        }
    }
}

pub(crate) async fn run(client: &Client, command: ServiceCommand) -> Result<()> {
    match command {
        ServiceCommand::Create(args) => Box::pin(create::run(client, *args)).await,
        ServiceCommand::Run(args) => Box::pin(run::run(client, *args)).await,
        ServiceCommand::Ls(args) => ls::run(client, args).await,
        ServiceCommand::Ps(args) => ps::run(client, args).await,
        ServiceCommand::Inspect(args) => inspect::run(client, args).await,
        ServiceCommand::Update(args) => Box::pin(update::run(client, *args)).await,
        ServiceCommand::Rollback(args) => rollback::run(client, args).await,
        ServiceCommand::History(args) => history::run(client, args).await,
        ServiceCommand::Scale(args) => scale::run(client, args).await,
        ServiceCommand::Logs(args) => logs::run(client, args).await,
        ServiceCommand::Pause(args) => pause::pause(client, args).await,
        ServiceCommand::Resume(args) => pause::resume(client, args).await,
        ServiceCommand::Promote(args) => promote::run(client, args).await,
        ServiceCommand::Rebalance(args) => rebalance::run(client, args).await,
        ServiceCommand::Rm(args) => rm::run(client, args).await,
        ServiceCommand::Why(args) => why::run(client, args).await,
    }
}

// The flags of commands that start a rollout.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct WaitArgs {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true", hide_default_value = true, action = clap::ArgAction::Set)]
    pub(crate) detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    pub(crate) quiet: bool,
    #[arg(skip)]
    pub(crate) limit: Option<std::time::Duration>,
}

impl WaitArgs {
    /// Waits until the services with these IDs are ready, unless `--detach` was given.
    pub(crate) async fn wait(self, connection: &Connection, services: Vec<String>) -> Result<()> {
        self.apply(Wait::of_ids(&services, Goal::Ready)?)
            .follow(connection)
            .await
    }

    /// Returns the wait as the flags change it.
    pub(crate) fn apply(self, mut wait: Wait) -> Wait {
        if self.detach {
            wait.targets.clear();
        }
        wait.quiet = self.quiet;
        wait.limit = self.limit;
        wait
    }
}

/// Prints the warnings in a manager's response.
pub(crate) fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(crate::journal::warn);
}

pub(crate) fn print_notes(notes: &[String]) {
    for note in notes {
        crate::output::note_line(&format!("shoal: {note}"));
    }
}
