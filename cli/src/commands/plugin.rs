//! `shoal plugin …`: Docker's managed volume plugins.
//!
//! An installed plugin is a global service with labels. The cluster has no other record of it.

mod config;
mod install;
mod list;
mod rm;
mod spec;

#[cfg(test)]
mod tests;

use super::{Client, service::list_services};
use crate::{args::examples, connect::Connection, failure::hinted, view::service::Summary};
use anyhow::Result;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum PluginCommand {
    /// Install a volume plugin on every node
    #[command(after_help = examples::PLUGIN_INSTALL)]
    Install(install::InstallArgs),
    /// List the installed plugins, and those that run on the hosts
    #[command(visible_alias = "list")]
    Ls(list::LsArgs),
    /// Display detailed information on one or more plugins
    Inspect(list::InspectArgs),
    /// Change the settings of a plugin and restart it
    Set(install::SetArgs),
    /// Replace a plugin with another version, keeping its name and settings
    Upgrade(install::UpgradeArgs),
    /// Remove one or more plugins; their volumes are kept
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &Client, command: PluginCommand) -> Result<()> {
    let connection = client.connect().await?;
    match command {
        PluginCommand::Install(args) => Box::pin(install::install(&connection, args)).await,
        PluginCommand::Ls(args) => list::ls(&connection, args).await,
        PluginCommand::Inspect(args) => list::inspect(&connection, args).await,
        PluginCommand::Set(args) => install::set(&connection, args).await,
        PluginCommand::Upgrade(args) => install::upgrade(&connection, args).await,
        PluginCommand::Rm(args) => rm::run(&connection, args).await,
    }
}

/// Returns a plugin's name as nodes report it. As in Docker, the tag `latest` is optional.
fn canonical_name(name: &str) -> &str {
    name.strip_suffix(":latest").unwrap_or(name)
}

/// Returns the name of the plugin that a service runs.
fn plugin_of(summary: &Summary) -> Option<&str> {
    summary
        .service
        .spec
        .labels
        .get(spec::PLUGIN_LABEL)
        .map(String::as_str)
}

/// Returns the service of an installed plugin.
async fn find_installed(connection: &Connection, name: &str) -> Result<Summary> {
    let mut services = list_services(connection, String::new()).await?.into_iter();
    let found = services.find(|summary| plugin_of(summary) == Some(canonical_name(name)));
    found.ok_or_else(|| {
        hinted(
            format!("plugin {name:?} is not installed"),
            "List plugins with `shoal plugin ls`.",
        )
    })
}
