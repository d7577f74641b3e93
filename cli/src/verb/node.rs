//! `shoal node …`.
//!
//! A node is named by its host name, its id or the beginning of one; `self` is the one that answers.

mod inspect;
mod ls;
mod ps;
mod rm;
mod role;
mod update;

pub(crate) use ls::list_nodes;

use super::{Client, request_id, rewrite::rewrite};
use crate::{
    connect::Connection,
    wire::{node_summary, refused},
};
use anyhow::{Context, Result};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum Verb {
    /// List the cluster's nodes
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Show nodes in full
    Inspect(inspect::InspectArgs),
    /// List the tasks of nodes
    Ps(ps::PsArgs),
    /// Change a node
    Update(update::UpdateArgs),
    /// Make nodes managers
    Promote(role::PromoteArgs),
    /// Make managers workers
    Demote(role::DemoteArgs),
    /// Remove nodes from the cluster
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &Client, verb: Verb) -> Result<()> {
    match verb {
        Verb::Ls(args) => ls::run(client, args).await,
        Verb::Inspect(args) => inspect::run(client, args).await,
        Verb::Ps(args) => ps::run(client, args).await,
        Verb::Update(args) => update::run(client, args).await,
        Verb::Promote(args) => role::promote(client, args).await,
        Verb::Demote(args) => role::demote(client, args).await,
        Verb::Rm(args) => rm::run(client, args).await,
    }
}

/// What came of a look at a node's spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// It is as it shall be.
    Nothing,
    Write,
}

/// Reads a node's spec, lets `edit` change it, and writes it back at the version that was read; anew if that is no longer
/// the current one.
async fn change(
    connection: &Connection,
    reference: &str,
    force: bool,
    edit: impl Fn(&mut v1::NodeSpec) -> Change,
) -> Result<Change> {
    let mut change = Change::Write;
    rewrite(async || {
        let request = v1::GetNodeRequest {
            reference: reference.to_owned(),
        };
        let answer = connection.control().get_node(request).await.map_err(refused)?;
        let summary = answer.into_inner().node.context("the manager sent no node")?;
        let found = node_summary(summary)?.node;
        let mut spec: v1::NodeSpec = found.spec.into();
        change = edit(&mut spec);
        if change == Change::Nothing {
            return Ok(Ok(tonic::Response::new(v1::UpdateNodeResponse::default())));
        }
        let request = v1::UpdateNodeRequest {
            reference: found.id.to_string(),
            version: found.meta.version.0,
            spec: Some(spec),
            request_id: request_id(),
            force,
        };
        Ok(connection.control().update_node(request).await)
    })
    .await?;
    Ok(change)
}

/// May a node take tasks?
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum AvailabilityArg {
    Active,
    Pause,
    Drain,
}

impl AvailabilityArg {
    pub(crate) fn wire(self) -> v1::Availability {
        match self {
            Self::Active => v1::Availability::Active,
            Self::Pause => v1::Availability::Pause,
            Self::Drain => v1::Availability::Drain,
        }
    }
}
