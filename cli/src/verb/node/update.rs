//! `shoal node update`: availability, labels and role.
//!
//! `promote` and `demote` are shorter words for the last.

use super::{AvailabilityArg, Change, Client, change};
use crate::{
    complete::{Names, names},
    output::print,
    spec::{Pair, pair},
    verb::cluster::RoleArg,
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// May the node take tasks? With drain its tasks move elsewhere
    #[arg(long)]
    availability: Option<AvailabilityArg>,
    /// Add or change a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    label_add: Vec<Pair>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Role of the node
    #[arg(long)]
    role: Option<RoleArg>,
    /// Host name or id, or self
    #[arg(add = names(Names::Nodes))]
    node: String,
}

pub(crate) async fn run(client: &Client, args: UpdateArgs) -> Result<()> {
    let connection = client.connect().await?;
    change(&connection, &args.node, false, |spec| {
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
        spec.availability = availability.wire().into();
    }
    if let Some(role) = args.role {
        spec.role = role.wire().into();
    }
}
