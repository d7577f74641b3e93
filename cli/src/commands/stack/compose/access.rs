//! The commands of `compose` that reach into containers: `exec`, `cp`, `top`, `port`, `pause`, `unpause`, and signals.

use super::{
    Services,
    containers::{Container, ProjectState, State},
};
use crate::{
    commands::{
        NodeArg, cp, exec,
        resolve::{ContainerResolver, ContainerTarget},
        stack::destination::Destination,
    },
    output::print,
    response::rpc_error,
    spec::{Pair, parse_pair},
    terminal::{stdin_is_terminal, stdout_is_terminal},
    view::process,
};
use anyhow::{Context, Result, ensure};
use shoal_api::v1;
use shoal_core::model::{Service, Slot};
use std::net::{Ipv4Addr, SocketAddr};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ExecArgs {
    #[command(flatten)]
    process: ProcessArgs,
    /// Number of the replica (default: the first that runs)
    #[arg(long, value_name = "NUMBER")]
    index: Option<u32>,
    /// Give the process all capabilities
    #[arg(long)]
    privileged: bool,
    /// Service
    service: String,
    /// Command to run, with its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

// The flags of `exec` and `run`.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ProcessArgs {
    /// Run the command in the background
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Allocate no terminal, even if the input and output are one
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: bool,
    /// Attach standard input, which is the default
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", hide_default_value = true, value_name = "BOOL", action = clap::ArgAction::Set)]
    pub(super) interactive: bool,
    /// Allocate a terminal if the input and output are one, which is the default
    #[arg(short, long, hide = true)]
    tty: bool,
    /// Set an environment variable; NAME alone takes the value from the local environment
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    pub(super) env: Vec<Pair>,
    /// User or UID, optionally with a group
    #[arg(short, long)]
    pub(super) user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIRECTORY")]
    pub(super) workdir: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct CpArgs {
    /// Number of the replica (default: from the first, or to all)
    #[arg(long, value_name = "NUMBER")]
    index: Option<u32>,
    /// Preserve file ownership
    #[arg(short, long)]
    archive: bool,
    /// Follow a symlink at the end of the source path
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// SERVICE:PATH, a local path, or -
    source: String,
    /// SERVICE:PATH, a local path, or -
    destination: String,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct PortArgs {
    /// Number of the replica; all replicas have the same ports
    #[arg(long, value_name = "NUMBER")]
    index: Option<u32>,
    /// Protocol of the port
    #[arg(long, default_value = "tcp", value_parser = ["tcp", "udp", "sctp"])]
    protocol: String,
    /// Service
    service: String,
    /// Port in the container
    port: u16,
}

impl ProcessArgs {
    pub(super) fn has_terminal(&self) -> bool {
        !self.detach && !self.no_tty && stdin_is_terminal() && stdout_is_terminal()
    }
}

pub(super) async fn exec(mut destination: Destination, args: ExecArgs) -> Result<()> {
    let (services, state) = read(&mut destination, std::slice::from_ref(&args.service)).await?;
    let task = running(&state, &services, &args.service, args.index)?
        .task
        .id
        .to_string();
    let tty = args.process.has_terminal();
    let process = args.process;
    let args = exec::ExecArgs {
        detach: process.detach,
        interactive: process.interactive && !process.detach,
        tty,
        env: process.env,
        user: process.user,
        workdir: process.workdir,
        privileged: args.privileged,
        task,
        command: args.command,
    };
    exec::run(&destination.client, args).await
}

pub(super) async fn copy(mut destination: Destination, args: CpArgs) -> Result<()> {
    let mut copy = cp::CpArgs::new(args.source, args.destination);
    (copy.archive, copy.follow_link) = (args.archive, args.follow_link);
    let name = copy
        .container()
        .context("expected SERVICE:PATH as the source or the destination")?;
    let (services, state) = read(&mut destination, std::slice::from_ref(&name)).await?;
    let mut containers = state.containers_of(&services);
    containers.retain(|container| has_index(container, args.index));
    ensure!(!containers.is_empty(), "service {name} has no such container");
    containers.truncate(if copy.is_upload() { usize::MAX } else { 1 });
    ensure!(
        containers.len() == 1 || !copy.reads_input(),
        "standard input can be copied to one replica only; choose it with --index"
    );
    for container in containers {
        let mut copy = copy.clone();
        copy.set_container(container.task.id.as_str());
        let copied = cp::run(&destination.client, copy).await;
        if matches!(container.state(), State::Running | State::Paused) {
            copied?;
        } else {
            let replica = container.name();
            copied.with_context(|| format!("cannot reach the files of {replica}, which is not running"))?;
        }
    }
    Ok(())
}

pub(super) async fn top(mut destination: Destination, names: &Services) -> Result<()> {
    let (services, state) = read(&mut destination, &names.names).await?;
    for (name, target) in locate(
        &destination,
        state.containers_of(&services),
        &[State::Running, State::Paused],
    )
    .await?
    {
        let request = v1::ContainerTopRequest {
            container: target.container,
            ps_options: Vec::new(),
        };
        let table = target
            .connection
            .local()
            .container_top(request)
            .await
            .map_err(rpc_error)?;
        print(&format!("{name}\n{}\n", process::table(table.get_ref())))?;
    }
    Ok(())
}

pub(super) async fn port(mut destination: Destination, args: &PortArgs) -> Result<()> {
    let (services, state) = read(&mut destination, std::slice::from_ref(&args.service)).await?;
    let ports = &running(&state, &services, &args.service, args.index)?
        .service
        .endpoint
        .ports;
    let found = ports
        .iter()
        .find(|port| port.target == args.port && port.protocol.name() == args.protocol);
    let port = found.with_context(|| {
        format!(
            "service {} does not publish port {}/{}",
            args.service, args.port, args.protocol
        )
    })?;
    print(&format!(
        "{}\n",
        SocketAddr::new(
            port.host_ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
            port.published
        )
    ))
}

pub(super) async fn freeze(mut destination: Destination, names: &Services, is_frozen: bool) -> Result<()> {
    let (services, state) = read(&mut destination, &names.names).await?;
    let from = if is_frozen { State::Running } else { State::Paused };
    let changed = Vec::from_iter(
        state
            .containers_of(&services)
            .into_iter()
            .filter(|container| container.state() == from),
    );
    for (_, target) in locate(&destination, changed.clone(), &[from]).await? {
        target.set_paused(is_frozen).await?;
    }
    // The next command reads the state from the managers. A task that is starting or has another problem reports no pause.
    let is_outdated = |now: &Container<'_>| {
        now.state() == from && now.task.wait.is_none() && changed.iter().any(|old| old.task.id == now.task.id)
    };
    let examine =
        |state: &ProjectState| Ok((!state.containers_of(&services).iter().any(is_outdated)).then_some(()));
    super::containers::watch_until(&destination.connection, &services, examine).await
}

/// Waits for the services' processes to exit, and returns the error of a node on which one survives SIGKILL.
/// Returns `None` for every other outcome, which the tasks' states will show.
pub(super) async fn kill_failure(destination: &Destination, services: &[Service]) -> Option<anyhow::Error> {
    let state = ProjectState::read(destination).await.ok()?;
    let resolver = ContainerResolver::new(&destination.client, NodeArg::default());
    let resolver = resolver.await.ok()?;
    let tasks = services.iter().flat_map(|service| state.tasks(&service.id));
    for task in tasks.filter(|task| !task.status.state.is_terminal()) {
        let Ok(target) = resolver.resolve(task.id.as_str()).await else {
            continue;
        };
        let request = v1::ContainerWaitRequest {
            container: target.container,
        };
        if let Err(status) = target.connection.local().container_wait(request).await
            && status.code() == tonic::Code::Internal
        {
            return Some(rpc_error(status));
        }
    }
    None
}

/// Sends a signal to the main processes of the services.
pub(super) async fn signal(destination: &Destination, services: &[Service], signal: &str) -> Result<()> {
    let state = ProjectState::read(destination).await?;
    for (_, target) in locate(
        destination,
        state.containers_of(services),
        &[State::Running, State::Paused],
    )
    .await?
    {
        target.kill(signal).await?;
    }
    Ok(())
}

/// Returns the selected services, and their state.
pub(super) async fn read(
    destination: &mut Destination,
    names: &[String],
) -> Result<(Vec<Service>, ProjectState)> {
    let services = destination.select(names).await?;
    let state = ProjectState::of(&destination.connection, &destination.stack, services.clone()).await?;
    Ok((services, state))
}

pub(super) fn has_index(container: &Container<'_>, index: Option<u32>) -> bool {
    index.is_none_or(|number| container.task.slot == Slot::Replica(number))
}

fn running<'a>(
    state: &'a ProjectState,
    services: &[Service],
    name: &str,
    index: Option<u32>,
) -> Result<Container<'a>> {
    let mut containers = state.containers_of(services).into_iter();
    let found = containers.find(|container| {
        has_index(container, index) && matches!(container.state(), State::Running | State::Paused)
    });
    found.with_context(|| match index {
        Some(number) => format!("service {name:?} is not running container #{number}"),
        None => format!("service {name:?} is not running"),
    })
}

/// Finds the nodes of the containers that have one of these states. Returns them with their names.
async fn locate(
    destination: &Destination,
    containers: Vec<Container<'_>>,
    states: &[State],
) -> Result<Vec<(String, ContainerTarget)>> {
    let resolver = ContainerResolver::new(&destination.client, NodeArg::default()).await?;
    let mut targets = Vec::new();
    for container in containers
        .iter()
        .filter(|container| states.contains(&container.state()))
    {
        let target = resolver.resolve(container.task.id.as_str()).await?;
        targets.push((container.name(), target));
    }
    Ok(targets)
}
