//! `shoal image …`: manages the images of one node.
//!
//! Images are local to each node. The commands act on the connected node, or on the one given with `--node`.

mod history;
mod import;
mod inspect;
mod load;
pub(crate) mod ls;
mod progress;
pub(super) mod prune;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod rm;
pub(super) mod save;
pub(crate) mod tag;
pub(super) mod upload;

use super::{Client, NodeArg};
use anyhow::Result;
pub(super) use pull::{pull_image, pull_with_login};
pub(super) use push::push_image;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ImageArgs {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: ImageCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum ImageCommand {
    /// Load images from a `docker save` archive or an OCI layout
    Load(load::LoadArgs),
    /// Create an image from a tar archive of a root filesystem
    Import(import::ImportArgs),
    /// Pull an image from a registry
    Pull(pull::PullArgs),
    /// Push an image to its registry
    Push(push::PushArgs),
    /// List images
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Display detailed information on one or more images
    Inspect(inspect::InspectArgs),
    /// Show the history of an image
    History(history::HistoryArgs),
    /// Create a tag that refers to an image
    Tag(tag::TagArgs),
    /// Save one or more images to a tar archive for `image load` or `docker load`
    Save(save::SaveArgs),
    /// Remove unused images
    Prune(prune::PruneArgs),
    /// Remove one or more images
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &Client, images: ImageArgs) -> Result<()> {
    let client = &images.node.apply_to(client);
    match images.verb {
        ImageCommand::Load(args) => load::run(client, args).await,
        ImageCommand::Import(args) => import::run(client, args).await,
        ImageCommand::Pull(args) => pull::run(client, args).await,
        ImageCommand::Push(args) => push::run(client, args).await,
        ImageCommand::Ls(args) => ls::run(client, args).await,
        ImageCommand::Inspect(args) => inspect::run(client, args).await,
        ImageCommand::History(args) => history::run(client, args).await,
        ImageCommand::Tag(args) => tag::run(client, args).await,
        ImageCommand::Save(args) => save::run(client, args).await,
        ImageCommand::Prune(args) => prune::run(client, args).await,
        ImageCommand::Rm(args) => rm::run(client, args).await,
    }
}
