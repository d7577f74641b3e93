//! `shoal start|stop|restart|rename|rm|wait|update|port`: containers that `shoal run` or `shoal create` made.
//!
//! A container is named by its name or id, or the beginning of one. Those of the node that is asked come first.

mod update;

use super::{
    Client, attach, request_id,
    run::wait::{until_ready, until_started},
    session::{self, Caller, End},
    several::each,
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    failure::Failures,
    output::{note, print},
    terminal::DetachKeys,
    wire::refused,
};
use anyhow::{Context, Result};
use shoal_api::v1::{self, ContainerCondition};
use shoal_core::model::{Protocol, PublishedPort, Service};
use std::time::Duration;
pub(crate) use update::{UpdateArgs, update};

// Whose containers are meant.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct OfNode {
    /// Node whose containers are meant, by host name or id (the one whose daemon is asked, then all others)
    #[arg(long, value_name = "NODE", add = names(Names::Nodes))]
    node: Option<String>,
}

impl OfNode {
    fn container(&self, name: &str) -> v1::ContainerReference {
        v1::ContainerReference {
            node: self.node.clone().unwrap_or_default(),
            container: name.to_owned(),
        }
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StartArgs {
    /// Attach to its output, and forward signals
    #[arg(short, long)]
    attach: bool,
    /// Attach the container's standard input too
    #[arg(short, long)]
    interactive: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    #[command(flatten)]
    of: OfNode,
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StopArgs {
    /// Signal to send to the container
    #[arg(short, long, value_name = "SIGNAL")]
    signal: Option<String>,
    /// Seconds to wait before the container is killed
    #[arg(short, long, value_name = "SECONDS", alias = "timeout")]
    time: Option<u64>,
    #[command(flatten)]
    of: OfNode,
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RenameArgs {
    #[command(flatten)]
    of: OfNode,
    #[arg(add = names(Names::Containers))]
    container: String,
    new_name: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs {
    /// Force the removal of a running container (uses SIGKILL)
    #[arg(short, long)]
    force: bool,
    /// Remove anonymous volumes too; they always are
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    of: OfNode,
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    of: OfNode,
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    containers: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PortArgs {
    #[command(flatten)]
    of: OfNode,
    #[arg(add = names(Names::Containers))]
    container: String,
    /// Only the mappings of this port of the container
    #[arg(value_name = "PORT[/PROTOCOL]")]
    port: Option<String>,
}

pub(crate) async fn start(client: &Client, args: StartArgs) -> Result<()> {
    let connection = client.connect().await?;
    if args.attach || args.interactive {
        let [container] = args.containers.as_slice() else {
            return Err(crate::failure::usage(
                "one container at a time can be attached to",
            ));
        };
        let container = args.of.container(container);
        let (interactive, keys) = (args.interactive, args.detach_keys);
        return Box::pin(start_attached(&connection, container, interactive, keys)).await;
    }
    each(&args.containers, async |name| {
        let request = v1::StartContainerRequest {
            container: Some(args.of.container(name)),
            request_id: request_id(),
            awaits_client: false,
        };
        let answer = connection.containers().start_container(request).await;
        let made = answer.map_err(refused)?.into_inner();
        until_started(&connection, &made.service, made.first_task).await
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
    let answer = connection.containers().start_container(request).await;
    let started = answer.map_err(refused)?.into_inner();
    let found = found(connection, container).await?;
    let tty = found.1.spec.task.container.tty;
    let caller = Caller {
        interactive,
        tty,
        detach: tty.then_some(keys),
    };
    let task = until_ready(connection, &started.service, started.first_task).await?;
    match attach::to(connection, task, caller, started.changed).await? {
        End::Exited(exit) => session::exited(&exit),
        End::Detached => {
            note(&format!(
                "\nLeft; the program goes on. `shoal attach {name}` comes back."
            ));
            Ok(())
        }
        End::GivenUp(exit) => Err(exit.into()),
    }
}

pub(crate) async fn stop(client: &Client, args: StopArgs) -> Result<()> {
    let connection = client.connect().await?;
    each(&args.containers, async |name| {
        let request = stop_request(&args, name);
        let answer = connection.containers().stop_container(request).await;
        let id = answer.map_err(refused)?.into_inner().id;
        until(&connection, &id, ContainerCondition::NotRunning).await
    })
    .await
}

pub(crate) async fn restart(client: &Client, args: StopArgs) -> Result<()> {
    let connection = client.connect().await?;
    each(&args.containers, async |name| {
        let request = stop_request(&args, name);
        let answer = connection.containers().restart_container(request).await;
        let made = answer.map_err(refused)?.into_inner();
        until_started(&connection, &made.service, made.first_task).await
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
    renamed.map_err(refused)?;
    Ok(())
}

pub(crate) async fn rm(client: &Client, args: RmArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    for name in &args.containers {
        let request = v1::RemoveContainerRequest {
            container: Some(args.of.container(name)),
            request_id: request_id(),
            force: args.force,
        };
        match connection.containers().remove_container(request).await {
            Ok(_) => print(&format!("{name}\n"))?,
            Err(status) if args.force && status.code() == tonic::Code::NotFound => {
                note(&format!("shoal: there is no container {name:?}"));
            }
            Err(status) => failures.add(refused(status)),
        }
    }
    failures.end()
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
            let ended = answered(&connection, request).await?;
            print(&format!("{}\n", ended.exit_code.unwrap_or_default()))
        };
        failures.sort(ended.await);
    }
    failures.end()
}

/// Waits for what becomes of a container, by its id. One that was removed has come to its end too.
async fn until(connection: &Connection, id: &str, condition: ContainerCondition) -> Result<()> {
    let request = v1::WaitContainerRequest {
        container: Some(v1::ContainerReference {
            node: String::new(),
            container: id.to_owned(),
        }),
        condition: condition.into(),
    };
    match connection.containers().wait_container(request.clone()).await {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
        Err(status) => Err(refused(status)),
        Ok(answers) => {
            let answer = answers.into_inner().message().await.map_err(refused)?;
            answer.context("the manager ended the wait")?;
            Ok(())
        }
    }
}

async fn answered(connection: &Connection, request: v1::WaitContainerRequest) -> Result<v1::OwnContainer> {
    let answers = connection.containers().wait_container(request).await;
    let answer = answers.map_err(refused)?.into_inner().message().await;
    answer.map_err(refused)?.context("the manager ended the wait")
}

async fn found(
    connection: &Connection,
    container: v1::ContainerReference,
) -> Result<(v1::OwnContainer, Service)> {
    let answer = connection.containers().get_container(container).await;
    let mut found = answer.map_err(refused)?.into_inner();
    let service = found.service.take().context("the manager sent no service")?;
    Ok((found, service.try_into()?))
}

/// A node's own containers, by name; `*` for those of all nodes.
pub(crate) async fn list(connection: &Connection, node: &str) -> Result<Vec<v1::OwnContainer>> {
    let request = v1::ListContainersRequest {
        node: node.to_owned(),
    };
    let answers = connection.containers().list_containers(request).await;
    let mut answers = answers.map_err(refused)?.into_inner();
    let mut containers = Vec::new();
    while let Some(answer) = answers.message().await.map_err(refused)? {
        containers.extend(answer.containers);
    }
    Ok(containers)
}

/// For a shell that completes them.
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
    let (_, service) = found(&connection, args.of.container(&args.container)).await?;
    let published = &service.endpoint.ports;
    let Some(asked) = &args.port else {
        let lines = published.iter().map(|port| {
            let (target, protocol) = (port.target, port.protocol.name());
            format!("{target}/{protocol} -> {}\n", at(port))
        });
        return print(&lines.collect::<String>());
    };
    let (number, protocol) = asked.split_once('/').unwrap_or((asked, Protocol::Tcp.name()));
    let is_asked =
        |port: &&PublishedPort| port.target.to_string() == number && port.protocol.name() == protocol;
    let lines: String = published
        .iter()
        .filter(is_asked)
        .map(|port| format!("{}\n", at(port)))
        .collect();
    if lines.is_empty() {
        let message = format!(
            "container {:?} publishes no port {number}/{protocol}",
            args.container
        );
        return Err(crate::failure::hinted(
            message,
            "`shoal port CONTAINER` lists those that it publishes.",
        ));
    }
    print(&lines)
}

fn at(port: &PublishedPort) -> String {
    match port.host_ip {
        Some(address) => std::net::SocketAddr::new(address, port.published).to_string(),
        None => format!("0.0.0.0:{}", port.published),
    }
}
