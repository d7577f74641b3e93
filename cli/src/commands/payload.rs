//! `shoal secret …` and `shoal config …`. "Payload" is the common term for a secret or a config.
//!
//! The commands are implemented once for both. They differ only in their names and in that a secret's content
//! is never shown.

mod content;
mod create;
mod inspect;
pub(crate) mod ls;
mod prune;
mod rm;
mod update;

pub(crate) use ls::list_payloads;

use super::Client;
use crate::args::examples;
use anyhow::Result;
use shoal_core::model::PayloadKind;
use std::fmt::Debug;

/// The kind of payload that a command manages.
pub(crate) trait PayloadType: Clone + Debug + Send + Sync + 'static {
    const KIND: PayloadKind;
    /// The singular and plural names, for messages.
    const NAME: &'static str;
    const NAMES: &'static str;
    /// The placeholder for an argument in help.
    const VALUE: &'static str;
    const CREATE_EXAMPLES: &'static str;
}

#[derive(Clone, Debug)]
pub(crate) struct Secret;

impl PayloadType for Secret {
    const KIND: PayloadKind = PayloadKind::Secret;
    const NAME: &'static str = "secret";
    const NAMES: &'static str = "secrets";
    const VALUE: &'static str = "SECRET";
    const CREATE_EXAMPLES: &'static str = examples::SECRET_CREATE;
}

#[derive(Clone, Debug)]
pub(crate) struct Config;

impl PayloadType for Config {
    const KIND: PayloadKind = PayloadKind::Config;
    const NAME: &'static str = "config";
    const NAMES: &'static str = "configs";
    const VALUE: &'static str = "CONFIG";
    const CREATE_EXAMPLES: &'static str = examples::CONFIG_CREATE;
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum PayloadCommand<N: PayloadType> {
    #[command(about = format!("Create a {} from a file, standard input or an environment variable", N::NAME))]
    #[command(after_help = N::CREATE_EXAMPLES)]
    Create(create::CreateArgs<N>),
    #[command(about = format!("List {}", N::NAMES), visible_alias = "list")]
    Ls(ls::LsArgs<N>),
    #[command(about = format!("Display detailed information on one or more {}", N::NAMES))]
    Inspect(inspect::InspectArgs<N>),
    #[command(about = format!("Update the content or the labels of a {}", N::NAME))]
    Update(update::UpdateArgs<N>),
    #[command(about = format!("Remove one or more {}", N::NAMES), visible_alias = "remove")]
    Rm(rm::RmArgs<N>),
    #[command(about = format!("Remove all {} that no service uses", N::NAMES))]
    Prune(prune::PruneArgs<N>),
}

pub(crate) async fn run<N: PayloadType>(client: &Client, command: PayloadCommand<N>) -> Result<()> {
    match command {
        PayloadCommand::Create(args) => create::run(client, args).await,
        PayloadCommand::Ls(args) => ls::run(client, args).await,
        PayloadCommand::Inspect(args) => inspect::run(client, args).await,
        PayloadCommand::Update(args) => update::run(client, args).await,
        PayloadCommand::Rm(args) => rm::run(client, args).await,
        PayloadCommand::Prune(args) => prune::run(client, args).await,
    }
}
