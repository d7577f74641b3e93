//! `compose ps`, `images` and `ls`, with Compose's columns and JSON keys.

use super::containers::{Container, ProjectState, State};
use crate::{
    commands::{
        Client, now,
        service::list_services,
        stack::{
            build::local_image,
            destination::{Destination, FOLDER_LABEL},
        },
    },
    connect::Connection,
    failure::usage,
    output::{Column, Format, ListArgs, Listing, print},
    response::rpc_error,
    units::{ago, docker_time, human_duration, human_size, since},
    view::{ellipsis, format_labels},
};
use anyhow::{Context, Result};
use clap::ValueEnum;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{MountSource, PublishedPort, Revision, Service, short_container_id};
use std::collections::{BTreeMap, BTreeSet};

const CONTAINER_COLUMNS: &[Column] = &[
    Column::hidden("ID", "CONTAINER ID"),
    Column::new("Name", "NAME"),
    Column::new("Image", "IMAGE"),
    Column::new("Command", "COMMAND"),
    Column::new("Service", "SERVICE"),
    Column::new("RunningFor", "CREATED"),
    Column::new("Status", "STATUS"),
    Column::new("Ports", "PORTS"),
    Column::hidden("Names", "NAMES"),
    Column::hidden("Project", "PROJECT"),
    Column::hidden("CreatedAt", "CREATED AT"),
    Column::hidden("State", "STATE"),
    Column::hidden("Health", "HEALTH"),
    Column::hidden("ExitCode", "EXIT CODE"),
    Column::hidden("Publishers", "PUBLISHERS"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("Mounts", "MOUNTS"),
    Column::hidden("Networks", "NETWORKS"),
];

const IMAGE_COLUMNS: &[Column] = &[
    Column::new("ContainerName", "CONTAINER"),
    Column::new("Repository", "REPOSITORY"),
    Column::new("Tag", "TAG"),
    Column::new("ID", "IMAGE ID"),
    Column::new("Size", "SIZE"),
];

const PROJECT_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Status", "STATUS"),
    Column::new("ConfigFiles", "CONFIG FILES"),
];

/// The width of a command in the table, as in Docker.
const COMMAND_WIDTH: usize = 20;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct PsArgs {
    /// Also show the containers that do not run, and those of `run`
    #[arg(short, long)]
    all: bool,
    /// Only show containers in this state
    #[arg(long, value_name = "STATE")]
    status: Vec<State>,
    /// Only show containers that match status=STATE
    #[arg(long, value_name = "FILTER", value_parser = |text: &str| State::from_str(text.strip_prefix("status=").ok_or("expected status=STATE")?, false))]
    filter: Vec<State>,
    /// Only show the names of the services
    #[arg(long)]
    services: bool,
    /// Do not shorten IDs and commands
    #[arg(long)]
    no_trunc: bool,
    #[command(flatten)]
    list: ListArgs,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ImagesArgs {
    #[command(flatten)]
    list: ListArgs,
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct LsArgs {
    /// Also show the projects without a running container
    #[arg(short, long)]
    all: bool,
    /// Only show projects that match name=TEXT
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,
    #[command(flatten)]
    list: ListArgs,
}

pub(super) async fn containers(mut destination: Destination, args: &PsArgs) -> Result<()> {
    let services = if args.names.is_empty() {
        destination.services().await?
    } else {
        destination.select(&args.names).await?
    };
    if services.is_empty() {
        destination.refuse_absence(None)?;
    }
    let state = ProjectState::of(&destination.connection, &destination.stack, services.clone()).await?;
    let states = [args.status.as_slice(), &args.filter].concat();
    let mut containers = state.containers_of(&services);
    containers.retain(|container| {
        if states.is_empty() {
            args.all || (is_active(container) && container.service.spec.lifecycle.run_of.is_none())
        } else {
            states.contains(&container.state())
        }
    });
    if args.services {
        let names = BTreeSet::from_iter(
            containers
                .iter()
                .map(|container| service_name(&destination, container.service)),
        );
        return print(&String::from_iter(
            names.into_iter().map(|name| format!("{name}\n")),
        ));
    }
    let mut listing = Listing::new(CONTAINER_COLUMNS);
    for container in &containers {
        listing.push(container_row(
            &destination,
            container,
            args.no_trunc || args.list.quiet,
        ));
    }
    print(&listing.render(&args.list)?)
}

pub(super) async fn images(mut destination: Destination, args: &ImagesArgs) -> Result<()> {
    let (services, state) = super::access::read(&mut destination, &args.names).await?;
    let mut rows = Vec::new();
    let mut ids = BTreeSet::new();
    let is_json = matches!(args.list.format, Some(Format::Json));
    for container in state.containers_of(&services) {
        // The container may be older than the service's spec.
        let request = v1::GetTaskRequest {
            reference: container.task.id.to_string(),
        };
        let response = destination.connection.control().get_task(request).await;
        let revision = response.map_err(rpc_error)?.into_inner().revision;
        let revision: Revision = revision.context("the manager sent no revision")?.try_into()?;
        let spec = &revision.task.container;
        let name = spec.image.split('@').next().unwrap_or_default();
        let (repository, tag) = name
            .rsplit_once(':')
            .filter(|(_, tag)| !tag.contains('/'))
            .unwrap_or((name, "latest"));
        let node = container.task.node.as_ref().map_or("self", |id| id.as_str());
        let connection = destination.connection.clone().for_node(node)?;
        let image = local_image(&connection, spec.image_digest.as_deref().unwrap_or(name))
            .await?
            .unwrap_or_default();
        let hex = image.id.trim_start_matches("sha256:").to_owned();
        let (id, size) = if is_json {
            (json!(image.id), json!(image.size_bytes))
        } else {
            (
                json!(short_container_id(&hex)),
                json!(human_size(image.size_bytes)),
            )
        };
        ids.insert(hex + "\n");
        rows.push(vec![
            json!(container.name()),
            json!(repository),
            json!(tag),
            id,
            size,
        ]);
    }
    if args.list.quiet {
        print(&String::from_iter(ids))
    } else {
        print_rows(IMAGE_COLUMNS, rows, &args.list)
    }
}

pub(super) async fn projects(client: &Client, args: &LsArgs) -> Result<()> {
    let pattern = args
        .filter
        .as_deref()
        .map_or(Some(""), |filter| filter.strip_prefix("name="));
    let pattern = pattern.ok_or_else(|| usage("--filter: expected name=TEXT"))?;
    let project = crate::commands::short_names::project(&client.host)?;
    let connection =
        Connection::open(&client.host.for_project(project.as_ref()).await?.host.resolve()?).await?;
    let mut stacks = BTreeMap::<String, Vec<Service>>::new();
    for summary in list_services(&connection, String::new()).await? {
        stacks.entry(summary.stack).or_default().push(summary.service);
    }
    let mut rows = Vec::new();
    for (name, services) in stacks
        .into_iter()
        .filter(|(name, _)| !name.is_empty() && name.contains(pattern))
    {
        let state = ProjectState::of(&connection, &name, services.clone()).await?;
        let mut counts = BTreeMap::<State, usize>::new();
        for container in state
            .containers_of(&services)
            .iter()
            .filter(|container| args.all || is_active(container))
        {
            *counts.entry(container.state()).or_default() += 1;
        }
        let status = Vec::from_iter(
            counts
                .iter()
                .map(|(state, count)| format!("{}({count})", state_name(*state))),
        );
        let folder = services
            .iter()
            .find_map(|service| service.spec.labels.get(FOLDER_LABEL));
        let folder = folder.map_or("", String::as_str);
        rows.extend(
            (args.all || !counts.is_empty())
                .then(|| vec![json!(name), json!(status.join(", ")), json!(folder)]),
        );
    }
    print_rows(PROJECT_COLUMNS, rows, &args.list)
}

/// Prints a list whose JSON is one array.
fn print_rows(columns: &'static [Column], rows: Vec<Vec<Value>>, args: &ListArgs) -> Result<()> {
    if matches!(args.format, Some(Format::Json)) && !args.quiet {
        let object = |row: Vec<Value>| Value::from_iter(columns.iter().map(|column| column.key).zip(row));
        return print(&format!("{}\n", Value::from_iter(rows.into_iter().map(object))));
    }
    let mut listing = Listing::new(columns);
    rows.into_iter().for_each(|row| listing.push(row));
    print(&listing.render(args)?)
}

fn is_active(container: &Container<'_>) -> bool {
    !matches!(container.state(), State::Created | State::Exited)
}

fn service_name<'a>(destination: &Destination, service: &'a Service) -> &'a str {
    destination.short_name(
        service
            .spec
            .lifecycle
            .run_of
            .as_ref()
            .unwrap_or(&service.spec.name),
    )
}

fn state_name(state: State) -> String {
    state
        .to_possible_value()
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}

fn container_row(destination: &Destination, container: &Container<'_>, no_trunc: bool) -> Vec<Value> {
    let task = container.task;
    let spec = &container.service.spec.task;
    let id = task.status.container.as_deref().unwrap_or(task.id.as_str());
    let words = spec
        .container
        .command
        .iter()
        .chain(&spec.container.args)
        .flatten();
    let command = ellipsis(&Vec::from_iter(words.cloned()).join(" "), COMMAND_WIDTH, no_trunc);
    let ports: &[PublishedPort] = if is_active(container) {
        &container.service.endpoint.ports
    } else {
        &[]
    };
    let address = |port: &PublishedPort| {
        port.host_ip
            .map_or("0.0.0.0".to_owned(), |address| address.to_string())
    };
    let mappings = ports.iter().map(|port| {
        format!(
            "{}:{}->{}/{}",
            address(port),
            port.published,
            port.target,
            port.protocol.name()
        )
    });
    let publishers = ports.iter().map(|port| json!({"URL": address(port), "TargetPort": port.target, "PublishedPort": port.published, "Protocol": port.protocol.name()}));
    let mounts = spec
        .container
        .mounts
        .iter()
        .filter_map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => name.as_deref(),
            MountSource::Bind { path, .. } => Some(path),
            MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
        });
    let networks = spec
        .networks
        .iter()
        .map(|used| format!("{}_{}", destination.stack, used.network));
    vec![
        json!(if no_trunc { id } else { short_container_id(id) }),
        json!(container.name()),
        json!(spec.container.image),
        json!(format!("{command:?}")),
        json!(service_name(destination, container.service)),
        json!(ago(task.meta.created_at, now())),
        json!(status(container)),
        json!(Vec::from_iter(mappings).join(", ")),
        json!(container.name()),
        json!(destination.stack),
        json!(docker_time(task.meta.created_at)),
        json!(state_name(container.state())),
        json!(container.health()),
        json!(container.task.status.shown_exit_code()),
        publishers.collect(),
        json!(format_labels(&spec.container.shown_labels())),
        json!(Vec::from_iter(mounts).join(",")),
        json!(Vec::from_iter(networks).join(",")),
    ]
}

/// Returns a status such as `Up 5 minutes (healthy)`.
fn status(container: &Container<'_>) -> String {
    let at = container.task.status.wall;
    let uptime = human_duration(since(at, now()));
    match (container.state(), container.health()) {
        (State::Created, _) => "Created".to_owned(),
        (State::Exited, _) => format!(
            "Exited ({}) {}",
            container.task.status.shown_exit_code(),
            ago(at, now())
        ),
        (State::Restarting, _) => "Restarting".to_owned(),
        (State::Paused, _) => format!("Up {uptime} (Paused)"),
        (State::Running, "") => format!("Up {uptime}"),
        (State::Running, "starting") => format!("Up {uptime} (health: starting)"),
        (State::Running, health) => format!("Up {uptime} ({health})"),
    }
}
