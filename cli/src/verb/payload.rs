//! `shoal secret …` and `shoal config …`: two nouns, one piece of code.
//!
//! Both are payloads of the cluster. They differ in their words, and in that a secret's content is never shown.

mod content;
mod create;
mod inspect;
mod ls;
mod prune;
mod rm;
mod update;

pub(crate) use ls::list_payloads;

use super::Client;
use anyhow::Result;
use shoal_core::model::PayloadKind;
use std::fmt::Debug;

/// Which of the two a command is about.
pub(crate) trait Noun: Clone + Debug + Send + Sync + 'static {
    const KIND: PayloadKind;
    /// The word in sentences, and for several.
    const NAME: &'static str;
    const NAMES: &'static str;
    /// How an argument that names one is shown.
    const VALUE: &'static str;
}

#[derive(Clone, Debug)]
pub(crate) struct Secret;

impl Noun for Secret {
    const KIND: PayloadKind = PayloadKind::Secret;
    const NAME: &'static str = "secret";
    const NAMES: &'static str = "secrets";
    const VALUE: &'static str = "SECRET";
}

#[derive(Clone, Debug)]
pub(crate) struct Config;

impl Noun for Config {
    const KIND: PayloadKind = PayloadKind::Config;
    const NAME: &'static str = "config";
    const NAMES: &'static str = "configs";
    const VALUE: &'static str = "CONFIG";
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum Verb<N: Noun> {
    #[command(about = format!("Create a {} from a file, standard input or an environment variable", N::NAME))]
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

pub(crate) async fn run<N: Noun>(client: &Client, verb: Verb<N>) -> Result<()> {
    match verb {
        Verb::Create(args) => create::run(client, args).await,
        Verb::Ls(args) => ls::run(client, args).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::Update(args) => update::run(client, args).await,
        Verb::Rm(args) => rm::run(client, args).await,
        Verb::Prune(args) => prune::run(client, args).await,
    }
}
