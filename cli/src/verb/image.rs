//! `shoal image …`: the images of one node.
//!
//! Images are each node's own: those of the node whose daemon is asked, or of the one that is named.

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
mod upload;

use super::{Client, NodeArg};
use anyhow::Result;
pub(super) use pull::{pull_image, pull_with_login};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Images {
    #[command(flatten)]
    node: NodeArg,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum Verb {
    /// Load images from an archive of `docker save` or an OCI layout
    Load(load::LoadArgs),
    /// Make an image from a root file system
    Import(import::ImportArgs),
    /// Pull an image from a registry
    Pull(pull::PullArgs),
    /// Push an image to its registry
    Push(push::PushArgs),
    /// List this node's images
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Show images in full
    Inspect(inspect::InspectArgs),
    /// Show the steps by which an image was made
    History(history::HistoryArgs),
    /// Give an image another name
    Tag(tag::TagArgs),
    /// Save one or more images to an archive that `image load` and `docker load` read
    Save(save::SaveArgs),
    /// Remove unused images
    Prune(prune::PruneArgs),
    /// Remove images
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &Client, images: Images) -> Result<()> {
    let client = &images.node.on(client);
    match images.verb {
        Verb::Load(args) => load::run(client, args).await,
        Verb::Import(args) => import::run(client, args).await,
        Verb::Pull(args) => pull::run(client, args).await,
        Verb::Push(args) => push::run(client, args).await,
        Verb::Ls(args) => ls::run(client, args).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::History(args) => history::run(client, args).await,
        Verb::Tag(args) => tag::run(client, args).await,
        Verb::Save(args) => save::run(client, args).await,
        Verb::Prune(args) => prune::run(client, args).await,
        Verb::Rm(args) => rm::run(client, args).await,
    }
}
