//! `shoal up`: builds and deploys the project in the current folder, with Compose's conventions, and prints its URLs.

use super::{
    Client,
    build::BuildMemory,
    deploy::{self, DeployArgs},
    destination::{Destination, FOLDER_LABEL, services_of},
    review::OnLoss,
    watch::Watcher,
};
use crate::{
    commands::service::{WaitArgs, force_update},
    commands::{
        now,
        service::{get_service, list_services},
    },
    compose_files::{ComposeArgs, Project},
    connect::Connection,
    output::{note_line, one_line, print},
    progress::Omissions,
    response::rpc_error,
    signals::wait_for_signal,
    units::rfc3339,
};
use anyhow::{Result, ensure};
use shoal_api::v1;
use shoal_compose::{Loaded, WatchAction};
use shoal_core::model::{HttpRoute, Protocol, RestartCondition, RoutingSettings, StackSpec};
use std::net::SocketAddr;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    compose: ComposeArgs,
    /// Do not follow the logs of the local cluster
    #[arg(short, long)]
    detach: bool,
    /// Copy changed files into the local containers, or rebuild them, as `develop.watch` specifies
    #[arg(short, long, conflicts_with_all = ["detach", "plan", "no_build"])]
    watch: bool,
    /// Memory limit of a build step (default on servers: half of the node's memory)
    #[arg(long, value_name = "SIZE", value_parser = crate::commands::build::parse_size)]
    build_memory: Option<u64>,
    /// Build the images and show the changes, without applying them
    #[arg(long)]
    plan: bool,
    /// Remove services that are not in the Compose file, or in no active profile
    #[arg(long, visible_alias = "remove-orphans")]
    prune: bool,
    /// Build the images, which is the default
    #[arg(long, conflicts_with = "no_build")]
    build: bool,
    /// Build no image, and use the existing ones
    #[arg(long)]
    no_build: bool,
    /// Send registry credentials to the cluster, so that nodes can pull the images
    #[arg(long)]
    with_registry_auth: bool,
    /// Treat relative bind mounts as paths on the nodes, and upload no project files
    #[arg(long, conflicts_with = "ship_files")]
    host_paths: bool,
    /// Also upload files and read-only directories that the running stack mounts as host paths or data
    #[arg(long)]
    ship_files: bool,
    /// Do not ask before a loss of data, backups or routes, or before replacing another folder's stack
    #[arg(long)]
    force: bool,
}

/// Makes the next `up` replace the containers into which `--watch` has copied files.
const WATCH_LABEL: &str = "shoal.watched-since";

pub(crate) async fn run(client: &Client, args: UpArgs) -> Result<()> {
    let mut destination = Destination::find(client, &args.compose, args.force).await?;
    ensure!(
        !args.watch || destination.is_dev,
        "--watch changes running containers, so it works only on the cluster of `shoal dev up`"
    );
    let started_at = now();
    let (start, client, stack) = (
        rfc3339(started_at),
        destination.client.clone(),
        destination.project.stack.clone(),
    );
    destination.project.files.options.watch = args.watch;
    // It starts first, so that it sees the edits during the build.
    let watcher = args
        .watch
        .then(|| Watcher::new(&destination.project.files.load()?, &stack))
        .transpose()?;
    deploy(&mut destination, &args, &start).await?;
    if args.plan {
        return Ok(());
    }
    print_urls(&client.connect().await?, &stack, destination.is_dev).await?;
    if args.detach || !destination.is_dev {
        return Ok(());
    }
    note_line("Following the logs. Ctrl-C leaves the stack running, and `shoal down` removes it.");
    let logs = crate::commands::logs::stack::follow_since(&client, &stack, started_at);
    let Some(watcher) = watcher else {
        return logs.await;
    };
    tokio::select! {
        exit = wait_for_signal() => Err(exit?.into()),
        result = logs => result,
        result = Box::pin(watcher.run(&client, async || deploy(&mut destination, &args, &start).await)) => result,
    }
}

async fn deploy(destination: &mut Destination, args: &UpArgs, start: &str) -> Result<()> {
    let (project, client, is_dev) = (&mut destination.project, &destination.client, destination.is_dev);
    let mut deploy = DeployArgs {
        on_loss: match (args.force, is_dev) {
            (true, _) => OnLoss::Accept,
            (false, true) => OnLoss::Warn,
            (false, false) => OnLoss::Ask,
        },
        default_backups: !is_dev,
        host_paths: args.host_paths,
        prune: args.prune,
        build: args.build || !args.no_build,
        no_build: args.no_build,
        plan: args.plan,
        ship_files: args.ship_files,
        with_registry_auth: args.with_registry_auth,
        memory: BuildMemory {
            bytes: args.build_memory,
            is_limited: !is_dev,
        },
        ..DeployArgs::new(args.compose.clone())
    };
    let (connection, loaded, mut spec) = deploy::load(client, &deploy, &mut project.files).await?;
    for name in &args.compose.profiles {
        ensure!(
            name == "*" || loaded.profiles.values().any(|it| it.contains(name)),
            "no service has the profile {name:?}"
        );
    }
    let mut exited = Vec::new();
    if is_dev {
        exited = services_of(&connection, &project.stack).await?;
        exited.retain(|it| it.completed > 0 && it.running == 0 && !it.service.spec.mode.is_job());
        exited.retain(|it| {
            spec.services
                .keys()
                .any(|name| format!("{}_{name}", spec.name) == it.service.spec.name)
        });
        adapt_for_development(&mut spec, &loaded, start);
    } else {
        deploy.omissions = shared_parts(project, &loaded);
        deploy.omissions.0.extend(skipped_override(project));
    }
    deploy::apply(connection.clone(), deploy, loaded, spec).await?;
    if args.plan {
        return Ok(());
    }
    for service in exited.iter().map(|it| &it.service) {
        if get_service(&connection, service.id.as_str()).await?.revision == service.revision {
            force_update(client, &service.spec.name, WaitArgs::default()).await?;
        }
    }
    Ok(())
}

fn adapt_for_development(spec: &mut StackSpec, loaded: &Loaded, start: &str) {
    for (name, service) in &mut spec.services {
        service
            .labels
            .insert(FOLDER_LABEL.to_owned(), loaded.project_dir.clone());
        if loaded
            .watch
            .iter()
            .any(|it| it.service == *name && it.action == WatchAction::Sync)
        {
            service
                .task
                .container
                .labels
                .insert(WATCH_LABEL.to_owned(), start.to_owned());
        }
        if !loaded.with_restart.contains(name) && !service.mode.is_job() {
            service.task.restart.condition = RestartCondition::None;
        }
    }
}

/// Returns a warning about an override file that the target leaves out. A target with further files of its own gets a note.
fn skipped_override(project: &Project) -> Option<String> {
    let file = project.skipped_override.as_ref()?;
    if project.files.options.files.len() > 1 {
        note_line(&format!("shoal: note: {file} is not among the target's files"));
        return None;
    }
    Some(format!(
        "{file} is left out, since such files are usually for development; add it to the target's `files` to apply it, or name \
         the files with -c"
    ))
}

/// Describes what a target shares with others, although it is meant to be separate.
fn shared_parts(project: &Project, loaded: &Loaded) -> Omissions {
    let leak = "a service reads .env through env_file, although the target has its own variables; override env_file in the target's file";
    let fixed = loaded.own_volumes.iter().filter(|it| {
        project.files.options.name.is_some()
            && !format!("_{it}_")
                .replace('-', "_")
                .contains(&format!("_{}_", project.stack.replace('-', "_")))
    });
    let fixed = fixed.map(|it| format!("the volume {it} has a fixed name, so other targets on this cluster share its data; rename it in the target's file"));
    Omissions(
        fixed
            .chain(project.files.leaks_default_variables().then(|| leak.to_owned()))
            .collect(),
    )
}

async fn print_urls(connection: &Connection, stack: &str, is_local: bool) -> Result<()> {
    let settings = connection
        .routing()
        .list_routes(v1::ListRoutesRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner()
        .settings;
    let settings: RoutingSettings = settings.map(TryInto::try_into).transpose()?.unwrap_or_default();
    for service in list_services(connection, stack.to_owned())
        .await?
        .into_iter()
        .map(|it| it.service)
    {
        let routes = service
            .spec
            .routing
            .routes
            .iter()
            .filter(|it| it.redirect.is_none())
            .map(|it| url(it, &settings));
        let ports = service
            .endpoint
            .ports
            .iter()
            .filter(|it| it.protocol == Protocol::Tcp && it.published != 0);
        let ports = ports.map(|it| match it.host_ip.filter(|it| !it.is_unspecified()) {
            Some(address) => SocketAddr::new(address, it.published).to_string(),
            None if is_local => format!("localhost:{}", it.published),
            None => format!("port {} of the nodes", it.published),
        });
        routes
            .chain(ports)
            .try_for_each(|it| print(&format!("{}: {}\n", service.spec.name, one_line(&it))))?;
    }
    Ok(())
}

fn url(route: &HttpRoute, settings: &RoutingSettings) -> String {
    let (scheme, port, usual) = if route.requires_https() {
        ("https", settings.https_port, 443)
    } else {
        ("http", settings.http_port, 80)
    };
    let port = if port == usual {
        String::new()
    } else {
        format!(":{port}")
    };
    format!("{scheme}://{}{port}{}", route.host, route.path)
}
