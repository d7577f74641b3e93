//! `shoal node promote` and `shoal node demote`.
//!
//! Returns once the change is committed; the node switches its role within seconds, as `node ls` shows.

use super::{Change, Client, edit_spec};
use crate::{
    commands::cluster::RoleArg,
    complete::{Names, names},
    failure::Failures,
    output::print,
};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PromoteArgs {
    /// Hostnames or IDs
    #[arg(required = true, value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DemoteArgs {
    /// Demote even if the remaining reachable managers would not form a quorum
    #[arg(short, long)]
    force: bool,
    /// Hostnames or IDs
    #[arg(required = true, value_name = "NODE", add = names(Names::Nodes))]
    nodes: Vec<String>,
}

pub(crate) async fn promote(client: &Client, args: PromoteArgs) -> Result<()> {
    set_role(client, args.nodes, RoleArg::Manager, false).await
}

pub(crate) async fn demote(client: &Client, args: DemoteArgs) -> Result<()> {
    set_role(client, args.nodes, RoleArg::Worker, args.force).await
}

pub(crate) async fn set_role(client: &Client, nodes: Vec<String>, role: RoleArg, force: bool) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    for node in nodes {
        let proto_role = i32::from(role.to_proto());
        let changed = edit_spec(&connection, &node, force, |spec| {
            if spec.role == proto_role {
                return Change::Unchanged;
            }
            spec.role = proto_role;
            Change::Write
        });
        let message = match (failures.record(changed.await), role) {
            (None, _) => continue,
            (Some(Change::Unchanged), role) => format!("Node {node} is already a {}.\n", role.name()),
            (Some(Change::Write), RoleArg::Manager) => {
                format!("Node {node} promoted to a manager of the cluster.\n")
            }
            (Some(Change::Write), RoleArg::Worker) => format!("Manager {node} demoted to a worker.\n"),
        };
        print(&message)?;
    }
    failures.finish()
}
