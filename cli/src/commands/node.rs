//! `shoal node …`.
//!
//! A node is identified by hostname, ID or ID prefix; `self` is the connected node.

mod inspect;
mod ls;
mod ps;
mod rm;
mod role;
mod update;

pub(crate) use ls::list_nodes;

pub(crate) use {role::set_role, update::add_label};

use super::{Client, conflict::retry_on_conflict, request_id};
use crate::{
    args::examples,
    connect::Connection,
    response::{node_summary, rpc_error},
};
use anyhow::{Context, Result};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum NodeCommand {
    /// List the cluster's nodes
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// Display detailed information on one or more nodes
    Inspect(inspect::InspectArgs),
    /// List the tasks running on one or more nodes
    Ps(ps::PsArgs),
    /// Update a node
    #[command(after_help = examples::NODE_UPDATE)]
    Update(update::UpdateArgs),
    /// Promote one or more nodes to manager
    Promote(role::PromoteArgs),
    /// Demote one or more managers to worker
    Demote(role::DemoteArgs),
    /// Remove one or more nodes from the cluster
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

pub(crate) async fn run(client: &Client, command: NodeCommand) -> Result<()> {
    match command {
        NodeCommand::Ls(args) => ls::run(client, args).await,
        NodeCommand::Inspect(args) => inspect::run(client, args).await,
        NodeCommand::Ps(args) => ps::run(client, args).await,
        NodeCommand::Update(args) => update::run(client, args).await,
        NodeCommand::Promote(args) => role::promote(client, args).await,
        NodeCommand::Demote(args) => role::demote(client, args).await,
        NodeCommand::Rm(args) => rm::run(client, args).await,
    }
}

/// Whether an edit of a node's spec needs to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// The spec already has the desired value.
    Unchanged,
    Write,
}

/// Reads a node's spec, applies `edit` and writes it back. Retries on a version conflict.
async fn edit_spec(
    connection: &Connection,
    reference: &str,
    force: bool,
    edit: impl Fn(&mut v1::NodeSpec) -> Change,
) -> Result<Change> {
    let mut change = Change::Write;
    retry_on_conflict(async || {
        let request = v1::GetNodeRequest {
            reference: reference.to_owned(),
        };
        let response = connection.control().get_node(request).await.map_err(rpc_error)?;
        let summary = response.into_inner().node.context("the manager sent no node")?;
        let node = node_summary(summary)?.node;
        let mut spec: v1::NodeSpec = node.spec.into();
        change = edit(&mut spec);
        if change == Change::Unchanged {
            return Ok(Ok(tonic::Response::new(v1::UpdateNodeResponse::default())));
        }
        let request = v1::UpdateNodeRequest {
            reference: node.id.to_string(),
            version: node.meta.version.0,
            spec: Some(spec),
            request_id: request_id(),
            force,
        };
        Ok(connection.control().update_node(request).await)
    })
    .await?;
    Ok(change)
}

/// Whether a node accepts tasks.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum AvailabilityArg {
    Active,
    Pause,
    Drain,
}

impl AvailabilityArg {
    pub(crate) fn to_proto(self) -> v1::Availability {
        match self {
            Self::Active => v1::Availability::Active,
            Self::Pause => v1::Availability::Pause,
            Self::Drain => v1::Availability::Drain,
        }
    }
}
