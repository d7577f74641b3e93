//! `shoal start|stop|restart|rename|rm|wait|update|port`: commands for standalone containers, created by
//! `shoal run` or `shoal create`.
//!
//! A container is identified by name, ID or ID prefix. Containers on the connected node take precedence.

mod update;

use super::{
    Client, attach,
    multi::for_each_name,
    request_id,
    run::wait::{unless_start_fails, until_ready, until_started},
    session::{self, SessionEnd, SessionOptions},
    volume::users::{keep_anonymous_volumes, remove_anonymous_volumes},
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    failure::Failures,
    output::{note, print},
    response::rpc_error,
    terminal::DetachKeys,
};
use anyhow::{Context, Result};
use shoal_api::v1::{self, ContainerCondition};
use shoal_core::model::{Protocol, PublishedPort, Service};
use std::time::Duration;
pub(crate) use update::{UpdateArgs, update};

// The flag that selects the containers' node.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ContainerNodeArg {
    /// Node of the containers, by hostname or ID (default: the connected daemon's node, then all others)
    #[arg(long, value_name = "NODE", add = names(Names::Nodes))]
    node: Option<String>,
}

impl ContainerNodeArg {
    fn container(&self, name: &str) -> v1::ContainerReference {
        v1::ContainerReference {
            node: self.node.clone().unwrap_or_default(),
            container: name.to_owned(),
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// Attach standard output and error, and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Attach the container's standard input
    #[arg(short, long)]
    interactive: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    pub(super) containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StopArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "SIGNAL")]
    signal: Option<String>,
    /// Seconds to wait before killing the container
    #[arg(short, long, value_name = "SECONDS", alias = "timeout")]
    pub(super) time: Option<u64>,
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    pub(super) containers: Vec<String>,
}

impl StartArgs {
    /// Returns whether the command has no flag that only a container can take.
    pub(super) fn is_plain(&self) -> bool {
        !self.attach && !self.interactive && self.of.node.is_none()
    }
}

impl StopArgs {
    /// Returns whether the command has no flag that only a container can take.
    pub(super) fn is_plain(&self) -> bool {
        self.signal.is_none() && self.of.node.is_none()
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RenameArgs {
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container name or ID
    #[arg(add = names(Names::Containers))]
    pub(super) container: String,
    /// New name
    new_name: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Force the removal of a running container (uses SIGKILL)
    #[arg(short, long)]
    force: bool,
    /// Also remove the anonymous volumes of the container
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    pub(super) containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    pub(super) containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PortArgs {
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container name or ID
    #[arg(add = names(Names::Containers))]
    pub(super) container: String,
    /// Only show the mappings of this container port
    #[arg(value_name = "PORT[/PROTOCOL]")]
    port: Option<String>,
}

pub(crate) async fn start(client: &Client, args: StartArgs) -> Result<()> {
    let connection = client.connect().await?;
    if args.attach || args.interactive {
        let [container] = args.containers.as_slice() else {
            return Err(crate::failure::usage(
                "cannot attach to more than one container at a time",
            ));
        };
        let container = args.of.container(container);
        let interactive = args.interactive;
        let keys = args.detach_keys;
        return Box::pin(start_attached(&connection, container, interactive, keys)).await;
    }
    for_each_name(&args.containers, async |name| {
        let request = v1::StartContainerRequest {
            container: Some(args.of.container(name)),
            request_id: request_id(),
            awaits_client: false,
        };
        let response = connection.containers().start_container(request).await;
        let started = response.map_err(rpc_error)?.into_inner();
        until_started(&connection, &started.service, started.first_task).await
    })
    .await
}

async fn start_attached(
    connection: &Connection,
    container: v1::ContainerReference,
    interactive: bool,
    keys: DetachKeys,
) -> Result<()> {
    let name = container.container.clone();
    let request = v1::StartContainerRequest {
        container: Some(container.clone()),
        request_id: request_id(),
        awaits_client: true,
    };
    let response = connection.containers().start_container(request).await;
    let started = response.map_err(rpc_error)?.into_inner();
    let container_info = get_container(connection, container).await?;
    let tty = container_info.1.spec.task.container.tty;
    let options = SessionOptions {
        interactive,
        tty,
        detach: tty.then_some(keys),
    };
    let task = until_ready(connection, &started.service, started.first_task).await?;
    let session = attach::attach_to_task(connection, task, options, started.changed);
    match Box::pin(unless_start_fails(
        connection,
        &started.service,
        started.first_task,
        session,
    ))
    .await?
    {
        SessionEnd::Exited(exit) => session::exit_result(&exit),
        SessionEnd::Detached => {
            note(&format!(
                "\nDetached; the container keeps running. Reattach with `shoal attach {name}`."
            ));
            Ok(())
        }
        SessionEnd::Interrupted(exit) => Err(exit.into()),
    }
}

pub(crate) async fn stop(client: &Client, args: StopArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.containers, async |name| {
        let request = stop_request(&args, name);
        let response = connection.containers().stop_container(request).await;
        let id = response.map_err(rpc_error)?.into_inner().id;
        wait_until(&connection, &id, ContainerCondition::NotRunning).await
    })
    .await
}

pub(crate) async fn restart(client: &Client, args: StopArgs) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.containers, async |name| {
        let request = stop_request(&args, name);
        let response = connection.containers().restart_container(request).await;
        let started = response.map_err(rpc_error)?.into_inner();
        until_started(&connection, &started.service, started.first_task).await
    })
    .await
}

fn stop_request(args: &StopArgs, name: &str) -> v1::StopContainerRequest {
    let grace = args.time.map(Duration::from_secs);
    v1::StopContainerRequest {
        container: Some(args.of.container(name)),
        request_id: request_id(),
        options: Some(v1::StopOptions {
            grace_ns: grace.map(|grace| u64::try_from(grace.as_nanos()).unwrap_or(u64::MAX)),
            signal: args.signal.clone(),
        }),
    }
}

pub(crate) async fn rename(client: &Client, args: RenameArgs) -> Result<()> {
    let request = v1::RenameContainerRequest {
        container: Some(args.of.container(&args.container)),
        request_id: request_id(),
        name: args.new_name,
    };
    let connection = client.connect().await?;
    let renamed = connection.containers().rename_container(request).await;
    renamed.map_err(rpc_error)?;
    Ok(())
}

pub(crate) async fn rm(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    for name in &args.containers {
        let reference = args.of.container(name);
        // If the lookup fails, the removal reports why.
        let found = get_container(&connection, reference.clone()).await.ok();
        let holder = match &found {
            Some((container, _)) if !reference.node.is_empty() || connection.is_manager().await => {
                connection.clone().for_node(&container.node)?
            }
            Some(_) | None => connection.clone(),
        };
        if !args.volumes
            && let Some((container, _)) = &found
            && let Err(error) = keep_anonymous_volumes(&holder, &container.id).await
        {
            crate::journal::warn(format!(
                "the anonymous volumes of {name} go to the trash, because they cannot be kept: {error:#}"
            ));
        }
        let request = v1::RemoveContainerRequest {
            container: Some(reference),
            request_id: request_id(),
            force: args.force,
        };
        match connection.containers().remove_container(request).await {
            Ok(removed) => {
                if args.volumes {
                    remove_anonymous_volumes(&holder, &removed.into_inner().id).await;
                }
                print(&format!("{name}\n"))?;
            }
            Err(status) if args.force && status.code() == tonic::Code::NotFound => {
                note(&format!("shoal: there is no container {name:?}"));
            }
            Err(status) => failures.add(rpc_error(status)),
        }
    }
    failures.finish()
}

pub(crate) async fn wait(client: &Client, args: WaitArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    for name in &args.containers {
        let request = v1::WaitContainerRequest {
            container: Some(args.of.container(name)),
            condition: ContainerCondition::NotRunning.into(),
        };
        let ended = async {
            let ended = wait_for_container(&connection, request).await?;
            print(&format!("{}\n", ended.awaited_exit_code()))
        };
        failures.record(ended.await);
    }
    failures.finish()
}

/// Waits until the container with this ID meets `condition`. A removed container counts as meeting it.
async fn wait_until(connection: &Connection, id: &str, condition: ContainerCondition) -> Result<()> {
    let request = v1::WaitContainerRequest {
        container: Some(v1::ContainerReference {
            node: String::new(),
            container: id.to_owned(),
        }),
        condition: condition.into(),
    };
    match connection.containers().wait_container(request.clone()).await {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
        Err(status) => Err(rpc_error(status)),
        Ok(responses) => {
            let response = responses.into_inner().message().await.map_err(rpc_error)?;
            response.context("the manager ended the wait")?;
            Ok(())
        }
    }
}

async fn wait_for_container(
    connection: &Connection,
    request: v1::WaitContainerRequest,
) -> Result<v1::OwnContainer> {
    let responses = connection.containers().wait_container(request).await;
    let response = responses.map_err(rpc_error)?.into_inner().message().await;
    response.map_err(rpc_error)?.context("the manager ended the wait")
}

async fn get_container(
    connection: &Connection,
    container: v1::ContainerReference,
) -> Result<(v1::OwnContainer, Service)> {
    let response = connection.containers().get_container(container).await;
    let mut summary = response.map_err(rpc_error)?.into_inner();
    let service = summary.service.take().context("the manager sent no service")?;
    Ok((summary, service.try_into()?))
}

/// Lists the standalone containers of a node, or of all nodes for `*`.
pub(crate) async fn list(connection: &Connection, node: &str) -> Result<Vec<v1::OwnContainer>> {
    let request = v1::ListContainersRequest {
        node: node.to_owned(),
    };
    let responses = connection.containers().list_containers(request).await;
    let mut responses = responses.map_err(rpc_error)?.into_inner();
    let mut containers = Vec::new();
    while let Some(response) = responses.message().await.map_err(rpc_error)? {
        containers.extend(response.containers);
    }
    Ok(containers)
}

/// Returns container names and images for shell completion.
pub(crate) async fn names_and_images(connection: &Connection) -> Result<Vec<(String, String)>> {
    let containers = list(connection, "").await?.into_iter();
    let specs = containers.filter_map(|container| container.service?.spec);
    let image = |spec: &v1::ServiceSpec| Some(spec.task.as_ref()?.container.as_ref()?.image.clone());
    Ok(specs
        .map(|spec| (spec.name.clone(), image(&spec).unwrap_or_default()))
        .collect())
}

pub(crate) async fn port(client: &Client, args: PortArgs) -> Result<()> {
    let connection = client.connect().await?;
    let (_, service) = get_container(&connection, args.of.container(&args.container)).await?;
    let published = &service.endpoint.ports;
    let Some(requested) = &args.port else {
        let lines = published.iter().map(|port| {
            let target = port.target;
            let protocol = port.protocol.name();
            format!("{target}/{protocol} -> {}\n", host_address(port))
        });
        return print(&lines.collect::<String>());
    };
    let (number, protocol) = requested
        .split_once('/')
        .unwrap_or((requested, Protocol::Tcp.name()));
    let is_requested =
        |port: &&PublishedPort| port.target.to_string() == number && port.protocol.name() == protocol;
    let lines: String = published
        .iter()
        .filter(is_requested)
        .map(|port| format!("{}\n", host_address(port)))
        .collect();
    if lines.is_empty() {
        let message = format!(
            "container {:?} publishes no port {number}/{protocol}",
            args.container
        );
        return Err(crate::failure::hinted(
            message,
            "`shoal port CONTAINER` lists its published ports.",
        ));
    }
    print(&lines)
}

fn host_address(port: &PublishedPort) -> String {
    match port.host_ip {
        Some(address) => std::net::SocketAddr::new(address, port.published).to_string(),
        None => format!("0.0.0.0:{}", port.published),
    }
}
