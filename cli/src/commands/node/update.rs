//! `shoal node update`: changes a node's availability, labels and role.
//!
//! `promote` and `demote` are shortcuts for `--role`.

use super::{AvailabilityArg, Change, Client, edit_spec};
use crate::{
    commands::{cluster::RoleArg, service::print_warnings, volume::operations::move_off},
    complete::{Names, names},
    connect::Connection,
    failure::usage,
    output::{note, print},
    response::{node_summary, rpc_error},
    spec::{Pair, parse_pair, unmatched},
};
use anyhow::{Context as _, Result};
use shoal_api::v1;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct UpdateArgs {
    #[command(flatten)]
    force: crate::journal::Force,
    /// Availability of the node; drain moves its tasks to other nodes
    #[arg(long)]
    availability: Option<AvailabilityArg>,
    /// With --availability drain: first move the volumes of its replicas to other nodes
    #[arg(long, requires = "availability")]
    move_volumes: bool,
    /// Add or update a node label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label_add: Vec<Pair>,
    /// Remove a node label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Role of the node
    #[arg(long)]
    role: Option<RoleArg>,
    /// Hostname, ID or self
    #[arg(add = names(Names::Nodes))]
    node: String,
}

pub(crate) async fn run(client: &Client, args: UpdateArgs) -> Result<()> {
    args.force.apply();
    let connection = client.connect().await?;
    if args.move_volumes {
        move_volumes(client, &connection, &args).await?;
    }
    edit_spec(&connection, &args.node, false, |spec| {
        print_warnings(&unmatched("label", &args.label_rm, spec.labels.keys()));
        apply(&args, spec);
        Change::Write
    })
    .await?;
    print(&format!("{}\n", args.node))
}

/// Moves the volumes while the node is still active, so that a task whose move fails can continue there.
/// Adds a label in the form `KEY=VALUE`.
pub(crate) async fn add_label(client: &Client, node: &str, label: &str) -> Result<()> {
    let args = UpdateArgs {
        label_add: vec![parse_pair(label).map_err(usage)?],
        node: node.to_owned(),
        ..UpdateArgs::default()
    };
    Box::pin(run(client, args)).await
}

async fn move_volumes(client: &Client, connection: &Connection, args: &UpdateArgs) -> Result<()> {
    if !matches!(args.availability, Some(AvailabilityArg::Drain)) {
        return Err(usage("--move-volumes needs --availability drain"));
    }
    let request = v1::GetNodeRequest {
        reference: args.node.clone(),
    };
    let response = connection.control().get_node(request).await.map_err(rpc_error)?;
    let node = node_summary(response.into_inner().node.context("the manager sent no node")?)?.node;
    let moved = move_off(client, node.id.to_string()).await;
    moved.inspect_err(|_| note("The node was not drained."))
}

fn apply(args: &UpdateArgs, spec: &mut v1::NodeSpec) {
    crate::spec::remove_keys(&mut spec.labels, &args.label_rm);
    for Pair { key, value } in &args.label_add {
        spec.labels.insert(key.clone(), value.clone().unwrap_or_default());
    }
    if let Some(availability) = args.availability {
        spec.availability = availability.to_proto().into();
    }
    if let Some(role) = args.role {
        spec.role = role.to_proto().into();
    }
}
