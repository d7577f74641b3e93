//! `shoal stack …`, and `shoal up`, `down` and `compose`, which find their stack in the current folder.

mod build;
mod commit;
pub(crate) mod compose;
mod config;
mod conventions;
mod deploy;
pub(super) mod destination;
pub(crate) mod down;
mod history;
mod import;
pub(super) mod inactive;
mod ls;
mod maintenance;
mod pause;
mod project;
mod ps;
mod quota;
mod review;
mod rm;
mod rollback;
mod services;
pub(crate) mod up;
mod watch;

pub(crate) use ls::list_stacks;

use super::Client;
use crate::args::examples;
use anyhow::Result;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum StackCommand {
    /// Deploy a new stack or update an existing one from a Compose file
    #[command(visible_alias = "up", after_help = examples::STACK_DEPLOY)]
    Deploy(Box<deploy::DeployArgs>),
    /// Take over a Swarm stack or a Compose project from Docker on the same machines
    Import(import::ImportArgs),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// List the services of a stack
    Services(services::ServicesArgs),
    /// List the tasks of a stack
    Ps(ps::PsArgs),
    /// Fetch the logs of all services of a stack, merged by time
    Logs(super::logs::stack::StackLogsArgs),
    /// Print the final Compose file, after merging and interpolation
    #[command(after_help = examples::STACK_CONFIG)]
    Config(config::ConfigArgs),
    /// List the revisions of a stack
    History(history::HistoryArgs),
    /// Revert a stack to the revision before the last deploy, or to a given one
    #[command(after_help = examples::STACK_ROLLBACK)]
    Rollback(rollback::RollbackArgs),
    /// Pause the rolling updates of a stack
    Pause(pause::PauseArgs),
    /// Resume the paused rolling updates of a stack
    Resume(pause::ResumeArgs),
    /// Make the routes of a stack answer 503, or serve them again
    #[command(subcommand)]
    Maintenance(maintenance::MaintenanceCommand),
    /// Limit the memory, CPUs and replicas of stacks
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Remove one or more stacks
    #[command(visible_aliases = ["remove", "down"], after_help = examples::STACK_RM)]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &Client, command: StackCommand) -> Result<()> {
    match command {
        StackCommand::Deploy(args) => deploy::run(client, *args).await,
        StackCommand::Import(args) => Box::pin(import::run(client, args)).await,
        StackCommand::Ls(args) => ls::run(client, args).await,
        StackCommand::Services(args) => services::run(client, args).await,
        StackCommand::Ps(args) => ps::run(client, args).await,
        StackCommand::Logs(args) => super::logs::stack::run(client, args).await,
        StackCommand::Config(args) => config::run(&args),
        StackCommand::History(args) => history::run(client, args).await,
        StackCommand::Rollback(args) => rollback::run(client, args).await,
        StackCommand::Pause(args) => pause::pause(client, args).await,
        StackCommand::Resume(args) => pause::resume(client, args).await,
        StackCommand::Maintenance(command) => maintenance::run(client, command).await,
        StackCommand::Quota(command) => quota::run(client, command).await,
        StackCommand::Rm(args) => rm::run(client, args).await,
    }
}
