//! `shoal node update`: changes a node's availability, labels and role.
//!
//! `promote` and `demote` are shortcuts for `--role`.

use super::{AvailabilityArg, Change, Client, edit_spec};
use crate::{
    commands::cluster::RoleArg,
    complete::{Names, names},
    output::print,
    spec::{Pair, parse_pair},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// Availability of the node; drain moves its tasks to other nodes
    #[arg(long)]
    availability: Option<AvailabilityArg>,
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
    let connection = client.connect().await?;
    edit_spec(&connection, &args.node, false, |spec| {
        apply(&args, spec);
        Change::Write
    })
    .await?;
    print(&format!("{}\n", args.node))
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
