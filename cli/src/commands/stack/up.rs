//! `shoal up`: builds and deploys the project in the current folder, with Compose's conventions, and prints its URLs.

use super::{
    Client,
    build::BuildMemory,
    deploy::{self, DeployArgs},
    destination::{Destination, FOLDER_LABEL, services_of},
    watch::Watcher,
};
use crate::{
    commands::{
        backup::{DEFAULT_STORE, default_policy},
        now,
        service::{get_service, list_services},
    },
    compose_files::{ComposeArgs, Project},
    connect::Connection,
    failure::Exit,
    output::{note_line, one_line, print},
    progress::Omissions,
    response::rpc_error,
    signals::wait_for_signal,
    terminal::confirm_or_require_force,
    units::rfc3339,
};
use anyhow::{Result, ensure};
use shoal_api::v1;
use shoal_compose::{Loaded, WatchAction};
use shoal_core::model::{HttpRoute, MountSource, Protocol, RestartCondition, RoutingSettings, StackSpec};
use std::{collections::BTreeSet, net::SocketAddr};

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
    /// Build no image, and use the existing ones
    #[arg(long)]
    no_build: bool,
    /// Send registry credentials to the cluster, so that nodes can pull the images
    #[arg(long)]
    with_registry_auth: bool,
    /// Also upload files and read-only directories that the running stack mounts as host paths or data
    #[arg(long)]
    ship_files: bool,
    /// Do not ask before removing routes, volume mounts or backup policies, or replacing another folder's stack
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
    let (start, client, stack) = (
        rfc3339(now()),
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
    let logs = ["stack", "logs", "--follow", "--since", &start, &stack];
    let Some(watcher) = watcher else {
        return client.invoke(&logs).await;
    };
    tokio::select! {
        exit = wait_for_signal() => Err(exit?.into()),
        result = client.invoke(&logs) => result,
        result = Box::pin(watcher.run(&client, async || deploy(&mut destination, &args, &start).await)) => result,
    }
}

async fn deploy(destination: &mut Destination, args: &UpArgs, start: &str) -> Result<()> {
    let (project, client, is_dev) = (&mut destination.project, &destination.client, destination.is_dev);
    let deploy = DeployArgs {
        prune: args.prune,
        build: !args.no_build,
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
        shared_parts(project, &loaded).report(args.compose.strict, "The stack was not changed.")?;
        protect(&connection, &mut spec, args).await?;
    }
    deploy::apply(connection.clone(), deploy, loaded, spec).await?;
    if args.plan {
        return Ok(());
    }
    for service in exited.iter().map(|it| &it.service) {
        if get_service(&connection, service.id.as_str()).await?.revision == service.revision {
            client
                .invoke(&["service", "update", "--force", &service.spec.name])
                .await?;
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

/// Gives a target's data the default backup policy, and asks before the deploy removes a route, a mount or a policy.
async fn protect(connection: &Connection, spec: &mut StackSpec, args: &UpArgs) -> Result<()> {
    let old: StackSpec = match connection
        .control()
        .get_stack(v1::GetStackRequest {
            reference: spec.name.clone(),
        })
        .await
    {
        Ok(response) => {
            let found = response
                .into_inner()
                .stack
                .and_then(|it| it.spec)
                .filter(|it| it.name == spec.name);
            found.map(TryInto::try_into).transpose()?.unwrap_or_default()
        }
        Err(status) if status.code() == tonic::Code::NotFound => StackSpec::default(),
        Err(status) => return Err(rpc_error(status)),
    };
    let mut lost = dropped_volumes(&old, spec);
    if spec.backups.default.is_none() {
        let had_default = old.backups.default == Some(default_policy());
        lost.extend(
            old.backups
                .default
                .filter(|_| !had_default)
                .map(|_| "the stack's backup policy".to_owned()),
        );
        let has_data = spec.services.values().any(crate::spec::has_writable_data);
        if had_default || (has_data && gets_default_policy(connection, old.services.is_empty()).await?) {
            spec.backups.default = Some(default_policy());
        } else if has_data && spec.backups.volumes.is_empty() {
            note_line("The stack's data gets no backups: set x-shoal.backup in the compose file.");
        }
    }
    let policies = old
        .backups
        .volumes
        .keys()
        .filter(|it| !spec.backups.volumes.contains_key(*it));
    lost.extend(policies.map(|it| format!("the backup policy of {it}")));
    let kept = BTreeSet::from_iter(
        spec.services
            .values()
            .flat_map(|it| &it.routing.routes)
            .map(HttpRoute::key),
    );
    let replaced = old
        .services
        .iter()
        .filter(|(name, _)| args.prune || spec.services.contains_key(*name));
    let routes = replaced
        .flat_map(|(_, it)| &it.routing.routes)
        .filter(|it| !kept.contains(&it.key()));
    lost.extend(routes.map(|it| format!("the route {}{}", it.host, it.path)));
    match confirm_or_require_force(
        lost.is_empty() || args.plan || args.force,
        &one_line(&Vec::from_iter(lost).join(", ")),
    )? {
        true => Ok(()),
        false => Err(Exit(1).into()),
    }
}

/// Describes the named volumes in whose place a service would get a folder that lasts no longer than its container.
fn dropped_volumes(old: &StackSpec, new: &StackSpec) -> BTreeSet<String> {
    let mut dropped = BTreeSet::new();
    for (key, service) in &new.services {
        let lasting = Vec::from_iter(
            service
                .task
                .container
                .mounts
                .iter()
                .filter(|it| !matches!(it.source, MountSource::Volume { name: None, .. })),
        );
        for mount in old
            .services
            .get(key)
            .into_iter()
            .flat_map(|it| &it.task.container.mounts)
        {
            if let MountSource::Volume { name: Some(name), .. } = &mount.source
                && lasting
                    .iter()
                    .all(|it| it.target != mount.target && it.source != mount.source)
            {
                dropped.insert(format!("the mount of volume {name} at {} in {key}", mount.target));
            }
        }
    }
    dropped
}

/// An operator may not add retention to data that has backups, so only a new stack of an operator gets the policy.
async fn gets_default_policy(connection: &Connection, is_new: bool) -> Result<bool> {
    let user = connection
        .users()
        .who_am_i(v1::WhoAmIRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner();
    Ok(
        user.backup_stores.iter().any(|it| it == DEFAULT_STORE)
            && (is_new || !connection.is_confined().await),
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
