//! `shoal context …`: manages named cluster connections.
//!
//! Contexts are local files. Only `renew` contacts a cluster.

mod import;
mod ls;
pub(super) mod renew;
mod rm;
mod select;

use crate::args::examples;
use anyhow::Result;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum ContextCommand {
    /// Import a context created by `shoal cluster client-cert`
    #[command(after_help = examples::CONTEXT_IMPORT)]
    Import(import::ImportArgs),
    /// List contexts
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Move a context's certificate to the cluster's new root CA
    Renew(renew::RenewArgs),
    /// Set the current context
    Use(select::UseArgs),
    /// Remove one or more contexts
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &super::Client, command: ContextCommand) -> Result<()> {
    match command {
        ContextCommand::Import(args) => import::run(&args),
        ContextCommand::Ls(args) => ls::run(client, &args),
        ContextCommand::Renew(args) => renew::run(&args).await,
        ContextCommand::Use(args) => select::run(&args),
        ContextCommand::Rm(args) => rm::run(&args),
    }
}
