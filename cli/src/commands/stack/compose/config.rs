//! `compose config`: prints the project after merging and interpolation, or the names in it. It needs no daemon.

use crate::{
    commands::{
        Client,
        stack::{destination::ProjectArgs, up::deployment::select},
    },
    compose_files::Project,
    output::print,
};
use anyhow::{Context, Result};
use serde_json::{Map, Value, json};
use shoal_compose::Loaded;
use shoal_core::model::{PortMode, ServiceSpec, StartCondition};
use std::{collections::BTreeSet, path::PathBuf};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ConfigArgs {
    /// Output format
    #[arg(long, default_value = "yaml", value_parser = ["yaml", "json"])]
    format: String,
    /// Only validate, and print nothing but warnings and errors
    #[arg(short, long)]
    quiet: bool,
    /// Do not interpolate variables
    #[arg(long, conflicts_with = "list")]
    no_interpolate: bool,
    /// Write to a file instead of standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Print the names of the active services
    #[arg(long, group = "list")]
    services: bool,
    /// Print the names of the volumes
    #[arg(long, group = "list")]
    volumes: bool,
    /// Print the names of the networks
    #[arg(long, group = "list")]
    networks: bool,
    /// Print the names of the profiles
    #[arg(long, group = "list")]
    profiles: bool,
    /// Print the images of the active services
    #[arg(long, group = "list")]
    images: bool,
    /// Services to print with their dependencies (default: all)
    #[arg(value_name = "SERVICE", conflicts_with = "no_interpolate")]
    names: Vec<String>,
}

pub(super) fn run(client: &Client, project: &ProjectArgs, args: &ConfigArgs) -> Result<()> {
    let mut files = Project::find(&project.compose(), client.host.to.as_deref())?.files;
    files.activate(&Vec::from_iter(args.names.iter().map(String::as_str)));
    files.options.skip_interpolation = args.no_interpolate;
    let mut loaded = files.load()?;
    if let Some(spec) = &loaded.stack
        && !args.names.is_empty()
    {
        files.options.printed_services = select(spec, &args.names, true)?;
        loaded = files.load()?;
    }
    let text = render(&loaded, args)?;
    match &args.output {
        _ if args.quiet => Ok(()),
        Some(path) => std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display())),
        None => print(&text),
    }
}

fn render(loaded: &Loaded, args: &ConfigArgs) -> Result<String> {
    let spec = loaded.stack.clone().unwrap_or_default();
    let mut tree = loaded.merged_json.clone();
    let selected = select(&spec, &args.names, true)?;
    let keys = |section: &str| {
        tree[section]
            .as_object()
            .into_iter()
            .flat_map(Map::keys)
            .cloned()
            .collect()
    };
    let names: Option<BTreeSet<String>> = match args {
        ConfigArgs { services: true, .. } => Some(selected.clone()),
        ConfigArgs { volumes: true, .. } => Some(keys("volumes")),
        ConfigArgs { networks: true, .. } => Some(spec.networks.keys().cloned().collect()),
        ConfigArgs { profiles: true, .. } => Some(loaded.profiles.values().flatten().cloned().collect()),
        ConfigArgs { images: true, .. } => Some(
            selected
                .iter()
                .map(|name| spec.services[name].task.container.image.clone())
                .collect(),
        ),
        _ => None,
    };
    if let Some(names) = names {
        return Ok(names.into_iter().map(|name| name + "\n").collect());
    }
    if args.format == "yaml" {
        return Ok(loaded.merged.clone());
    }
    tree["name"] = json!(loaded.name);
    if let Some(services) = tree["services"].as_object_mut()
        && !args.no_interpolate
    {
        services.retain(|name, _| selected.contains(name));
        services
            .iter_mut()
            .for_each(|(name, service)| normalise(service, &spec.services[name]));
    }
    Ok(format!("{tree:#}\n"))
}

/// Gives the keys that have several syntaxes the long form, as Compose does.
fn normalise(service: &mut Value, spec: &ServiceSpec) {
    let container = &spec.task.container;
    let ports = spec.ports.iter().map(|port| {
        let mode = if port.mode == PortMode::Host {
            "host"
        } else {
            "ingress"
        };
        let mut value = json!({"mode": mode, "target": port.target, "protocol": port.protocol.name()});
        if port.published != 0 {
            value["published"] = json!(port.published.to_string());
        }
        if let Some(address) = port.host_ip {
            value["host_ip"] = json!(address.to_string());
        }
        value
    });
    let dependencies = spec.depends_on.iter().map(|dependency| {
        let condition = match dependency.condition {
            StartCondition::Started => "service_started",
            StartCondition::Healthy => "service_healthy",
            StartCondition::Completed => "service_completed_successfully",
        };
        (
            dependency.service.clone(),
            json!({"condition": condition, "restart": dependency.restart}),
        )
    });
    let values = [
        ("environment", json!(container.env)),
        ("labels", json!(container.labels)),
        ("command", json!(container.args)),
        ("entrypoint", json!(container.command)),
        ("ports", ports.collect()),
        ("depends_on", dependencies.collect()),
    ];
    for (key, value) in values {
        if service.get(key).is_some() || (key == "environment" && !container.env.is_empty()) {
            service[key] = value;
        }
    }
}
