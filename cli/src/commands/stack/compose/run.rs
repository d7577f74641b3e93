//! `compose run`: starts one task from the service's definition in the file.
//!
//! On a laptop it first deploys the service's dependencies, as Compose does. On servers it changes nothing in the stack.

use super::access::ProcessArgs;
use crate::{
    commands::{
        node::list_nodes,
        request_id,
        service::follow_run,
        session::SessionOptions,
        stack::{
            destination::Destination,
            inactive,
            project::is_remote,
            up::{self, UpOptions, deployment::Deployment, images::Pull},
        },
    },
    failure::{hinted, usage},
    progress::Wait,
    response::rpc_error,
    spec::{
        CommandLine, Pair, Ports, parse_command_line, parse_pair, parse_ports, parse_volume, read_env_files,
    },
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::{
    model::{MountSource, Service},
    report::verdict::{Goal, Target},
};
use std::collections::BTreeMap;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct RunArgs {
    #[command(flatten)]
    pub(super) force: crate::journal::Force,
    #[command(flatten)]
    process: ProcessArgs,
    /// Remove the container when it exits, which is the default unless it is detached
    #[arg(long, conflicts_with = "detach")]
    rm: bool,
    /// Set the variables of a file
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<String>,
    /// Build the images first
    #[arg(long)]
    build: bool,
    /// When to pull images, in place of `pull_policy`
    #[arg(long, value_name = "POLICY")]
    pull: Option<Pull>,
    /// Has no effect: progress is printed on standard error
    #[arg(long, hide = true)]
    quiet_pull: bool,
    /// Do not start the service's dependencies, or require them on servers
    #[arg(long)]
    no_deps: bool,
    /// Remove services that are not in the Compose file; not on servers
    #[arg(long)]
    remove_orphans: bool,
    /// Publish the service's ports
    #[arg(short = 'P', long, conflicts_with = "publish")]
    service_ports: bool,
    /// Publish a port
    #[arg(short, long, value_name = "PORT", value_parser = parse_ports)]
    publish: Vec<Ports>,
    /// Let the other services reach the container under the service's name and aliases
    #[arg(long)]
    use_aliases: bool,
    /// Mount a volume or a path
    #[arg(short, long, value_name = "SOURCE:TARGET")]
    volume: Vec<String>,
    /// Set a label of the container
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    label: Vec<Pair>,
    /// Replace the entrypoint
    #[arg(long, value_name = "COMMAND", value_parser = parse_command_line)]
    entrypoint: Option<CommandLine>,
    /// Add a Linux capability
    #[arg(long, value_name = "NAME")]
    cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "NAME")]
    cap_drop: Vec<String>,
    /// Service
    service: String,
    /// Command to run, with its arguments (default: the service's own)
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

pub(super) async fn run(mut destination: Destination, args: RunArgs) -> Result<()> {
    let name = &args.service;
    let from_files = read_env_files(&args.env_from_file, false)?;
    let mut options = UpOptions::of_services(vec![name.clone()]);
    (options.no_deps, options.prune, options.is_preparation) = (args.no_deps, args.remove_orphans, true);
    (options.build, options.pull) = (args.build, args.pull);
    if destination.is_dev {
        start_dependencies(&mut destination, name, &options).await?;
    }
    let mut deployment = Deployment::read(&mut destination, &options).await?;
    if !destination.is_dev {
        check_server_flags(&destination, &deployment, &args).await?;
        await_dependencies(&destination, &deployment, &args).await?;
        deployment.args.project.is_run = true;
    }
    deployment.selected = [name.clone()].into();
    deployment.choose_images(&destination, &options).await?;
    customise(&mut deployment, &args)?;
    let Deployment {
        args: deploy,
        loaded,
        spec,
        ..
    } = deployment;
    let file = inactive::reduce(&destination.connection, &deploy, loaded, spec, name).await?;
    let tty = args.process.has_terminal();
    let process = args.process;
    let with_value = |pair: Pair| {
        Some((
            pair.key.clone(),
            pair.value.or_else(|| std::env::var(pair.key).ok())?,
        ))
    };
    let request = v1::RunServiceRequest {
        inactive: Some(file.into()),
        args: args.command,
        env: from_files
            .into_iter()
            .chain(process.env.into_iter().filter_map(with_value))
            .collect(),
        user: process.user,
        workdir: process.workdir,
        tty,
        awaits_client: !process.detach,
        publish_ports: args.service_ports || !args.publish.is_empty(),
        use_aliases: args.use_aliases,
        labels: args
            .label
            .into_iter()
            .map(|pair| (pair.key, pair.value.unwrap_or_default()))
            .collect(),
        request_id: request_id(),
        ..v1::RunServiceRequest::default()
    };
    let id = destination
        .connection
        .control()
        .run_service(request)
        .await
        .map_err(rpc_error)?
        .into_inner()
        .id;
    let session = SessionOptions {
        interactive: process.interactive,
        tty,
        detach: None,
    };
    follow_run(destination.connection, id, (!process.detach).then_some(session)).await
}

/// Deploys the stack with only the service's dependencies, and waits until they meet its conditions.
async fn start_dependencies(destination: &mut Destination, name: &str, options: &UpOptions) -> Result<()> {
    let mut deployment = Deployment::read(destination, options).await?;
    deployment.selected.remove(name);
    let conditions = conditions(&deployment, name);
    let selected = deployment.selected.clone();
    Box::pin(deployment.apply(destination, options)).await?;
    let services = up::services_named(destination, &selected).await?;
    await_conditions(destination, &services, &conditions).await
}

/// Returns the service's conditions, by the full names of its dependencies.
fn conditions(deployment: &Deployment, name: &str) -> BTreeMap<String, Goal> {
    let stack = &deployment.spec.name;
    let dependencies = deployment.spec.services[name].depends_on.iter();
    dependencies
        .map(|other| (format!("{stack}_{}", other.service), other.condition.into()))
        .collect()
}

async fn await_conditions(
    destination: &Destination,
    services: &[Service],
    conditions: &BTreeMap<String, Goal>,
) -> Result<()> {
    let mut wait = Wait::of(services, Goal::Started);
    let target = |service| Some(Target::of(service, *conditions.get(&service.spec.name)?));
    wait.targets.extend(services.iter().filter_map(target));
    wait.silently(&destination.connection).await
}

/// Waits until the deployed dependencies meet the service's conditions. Fails if one is not deployed, or is stopped.
async fn await_dependencies(
    destination: &Destination,
    deployment: &Deployment,
    args: &RunArgs,
) -> Result<()> {
    let mut names = deployment.selected.clone();
    names.remove(&args.service);
    let services = up::services_named(destination, &names).await?;
    for name in &names {
        let deployed = services
            .iter()
            .find(|service| destination.short_name(&service.spec.name) == name);
        let (state, remedy) = match deployed {
            None => ("not deployed", "Deploy it with `shoal up`"),
            Some(service) if service.is_stopped() => ("stopped", "Start it with `shoal compose start`"),
            Some(_) => continue,
        };
        return Err(hinted(
            format!("service {} depends on {name}, which is {state}", args.service),
            format!(
                "On servers, a one-off command changes nothing in the stack. {remedy}, or add --no-deps."
            ),
        ));
    }
    let conditions = conditions(deployment, &args.service);
    await_conditions(destination, &services, &conditions).await
}

/// Refuses the flags that would change the stack, or leave the user's files on a server.
async fn check_server_flags(
    destination: &Destination,
    deployment: &Deployment,
    args: &RunArgs,
) -> Result<()> {
    if args.remove_orphans {
        return Err(usage(
            "on servers, a one-off command removes no service: use `shoal up --prune`",
        ));
    }
    let is_written_path = |text: &&String| {
        parse_volume(text)
            .is_ok_and(|mount| !mount.read_only && matches!(mount.source, MountSource::Bind { .. }))
    };
    let Some(text) = args.volume.iter().find(is_written_path) else {
        return Ok(());
    };
    let connection = &destination.connection;
    if !is_remote(connection, &deployment.loaded.project_dir).await
        && list_nodes(connection).await?.len() == 1
    {
        return Ok(());
    }
    Err(hinted(
        format!(
            "--volume {text}: the command runs on a server, so the files that it writes there would not reach this machine"
        ),
        "Add :ro to send files, or name a volume. To receive files, write them to standard output, as in `shoal compose run -T \
         SERVICE tar -C /data -c . > data.tar`.",
    ))
}

/// Applies the flags that change the service's definition.
fn customise(deployment: &mut Deployment, args: &RunArgs) -> Result<()> {
    let service = deployment
        .spec
        .services
        .get_mut(&args.service)
        .context("the service is not active")?;
    if !args.publish.is_empty() {
        service.ports = args
            .publish
            .iter()
            .flat_map(|ports| ports.0.iter().copied())
            .collect();
    }
    for network in service
        .task
        .networks
        .iter_mut()
        .filter(|network| !network.aliases.contains(&args.service))
    {
        network.aliases.push(args.service.clone());
    }
    let container = &mut service.task.container;
    if let Some(entrypoint) = &args.entrypoint {
        (container.command, container.args) = (Some(entrypoint.0.clone()), None);
    }
    container.cap_add.extend(args.cap_add.iter().cloned());
    container.cap_drop.extend(args.cap_drop.iter().cloned());
    for text in &args.volume {
        let mut mount = parse_volume(text).map_err(|error| usage(format!("--volume: {error}")))?;
        match &mut mount.source {
            MountSource::Bind { path, .. } if text.starts_with('.') => {
                deployment.loaded.project_binds.insert(path.clone());
            }
            MountSource::Volume { name: Some(name), .. } => {
                let declared = format!("{}_{name}", deployment.spec.name);
                *name = deployment
                    .loaded
                    .own_volumes
                    .get(&declared)
                    .unwrap_or(name)
                    .clone();
            }
            _ => {}
        }
        container.mounts.retain(|other| other.target != mount.target);
        container.mounts.push(mount);
    }
    Ok(())
}
