//! `shoal plugin ls` and `inspect`. They also show the plugins that run on the hosts, outside Shoal.

use super::{canonical_name, install::without_digest, plugin_of, spec};
use crate::{
    commands::{
        multi::{InspectFormat, Lookup},
        node::list_nodes,
        service::list_services,
    },
    connect::Connection,
    output::{Column, ListArgs, Listing, one_line, print},
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use shoal_core::model::{NodeState, ServiceSpec};
use std::collections::BTreeMap;

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Nodes", "NODES"),
    Column::new("PluginReference", "REFERENCE"),
    Column::new("Description", "DESCRIPTION"),
    Column::hidden("Service", "SERVICE"),
];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs {
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs {
    /// Plugin names
    #[arg(required = true, value_name = "PLUGIN")]
    plugins: Vec<String>,
    /// Output format: json, or a template such as '{{.Nodes}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
}

#[derive(Default)]
struct Plugin {
    /// The hostnames of the nodes on which it responds.
    nodes: Vec<String>,
    /// If it is installed: its service, and the number of nodes that should run it.
    installed: Option<(ServiceSpec, u32)>,
}

pub(super) async fn ls(connection: &Connection, args: LsArgs) -> Result<()> {
    let mut listing = Listing::new(COLUMNS);
    for (name, plugin) in &all(connection).await? {
        let ready = plugin.nodes.len();
        let row = match &plugin.installed {
            Some((service, desired)) => [
                name.clone(),
                format!("{ready}/{desired}"),
                without_digest(&service.task.container.image).to_owned(),
                one_line(description(service)),
                service.name.clone(),
            ],
            None => [name, &ready.to_string(), "", "(runs on the hosts)", ""].map(str::to_owned),
        };
        listing.push(row.map(Into::into).into());
    }
    print(&listing.render(&args.list)?)
}

pub(super) async fn inspect(connection: &Connection, args: InspectArgs) -> Result<()> {
    let plugins = all(connection).await?;
    let lookup = Lookup::resolve(args.plugins, async |name| {
        let found = plugins.get_key_value(canonical_name(&name));
        found.with_context(|| format!("no plugin {name:?}; list plugins with `shoal plugin ls`"))
    });
    lookup
        .await
        .print(&args.format, |(name, plugin)| details(name, plugin))
}

/// Returns the hostnames of the ready nodes that report each volume driver.
pub(super) async fn nodes_by_driver(connection: &Connection) -> Result<BTreeMap<String, Vec<String>>> {
    let mut drivers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let nodes = list_nodes(connection)
        .await?
        .into_iter()
        .map(|summary| summary.node);
    let ready = nodes.filter(|node| node.status.state == NodeState::Ready);
    for description in ready.filter_map(|node| node.description) {
        for driver in description.volume_drivers {
            drivers
                .entry(driver)
                .or_default()
                .push(description.hostname.clone());
        }
    }
    drivers.values_mut().for_each(|nodes| nodes.sort());
    Ok(drivers)
}

async fn all(connection: &Connection) -> Result<BTreeMap<String, Plugin>> {
    let mut plugins: BTreeMap<String, Plugin> = BTreeMap::new();
    for (name, nodes) in nodes_by_driver(connection).await? {
        plugins.entry(name).or_default().nodes = nodes;
    }
    for summary in list_services(connection, String::new()).await? {
        if let Some(name) = plugin_of(&summary).map(str::to_owned) {
            plugins.entry(name).or_default().installed = Some((summary.service.spec, summary.desired));
        }
    }
    Ok(plugins)
}

fn details(name: &str, plugin: &Plugin) -> Value {
    let service = plugin.installed.as_ref().map(|(service, _)| service);
    let container = service.map(|service| &service.task.container);
    let privileges = container.map(spec::privileges).unwrap_or_default().into_iter();
    json!({
        "Name": name,
        "Nodes": plugin.nodes,
        "PluginReference": container.map(|container| &container.image),
        "Description": service.map(description),
        "Service": service.map(|service| &service.name),
        "Settings": service.map(spec::settings).unwrap_or_default(),
        "Privileges": Vec::from_iter(privileges.map(|(name, values)| json!({"Name": name, "Value": values}))),
    })
}

fn description(service: &ServiceSpec) -> &str {
    service
        .labels
        .get(spec::DESCRIPTION_LABEL)
        .map_or("", String::as_str)
}
