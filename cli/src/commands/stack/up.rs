//! `shoal up`: builds and deploys the project in the current folder, with Compose's conventions, and prints its URLs.

use super::{
    Client,
    deploy::{self, DeployArgs},
};
use crate::{
    commands::{
        backup::{DEFAULT_STORE, default_policy, store::stores},
        now,
        service::{WaitArgs, list_services},
    },
    compose_files::{ComposeArgs, Project},
    connect::{Connection, local},
    failure::Exit,
    output::{note_line, one_line, print},
    progress::Omissions,
    response::rpc_error,
    terminal::confirm_or_require_force,
    units::rfc3339,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{HttpRoute, Protocol, RestartCondition, RoutingSettings, StackSpec};
use std::collections::BTreeSet;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    compose: ComposeArgs,
    /// Do not follow the logs of the local cluster
    #[arg(short, long)]
    detach: bool,
    /// Show the changes without applying them
    #[arg(long)]
    plan: bool,
    /// Remove services that are not in the Compose file any more
    #[arg(long, visible_alias = "remove-orphans")]
    prune: bool,
    /// Build no image, and use the existing ones
    #[arg(long)]
    no_build: bool,
    /// Send registry credentials to the cluster, so that nodes can pull the images
    #[arg(long)]
    with_registry_auth: bool,
    /// Do not ask before removing a target's routes or backup policies
    #[arg(long)]
    force: bool,
}

/// A project, and the cluster that its commands act on.
pub(super) struct Destination {
    pub(super) project: Project,
    pub(super) client: Client,
    /// `None` for the local cluster.
    pub(super) cluster: Option<String>,
}

impl Destination {
    /// Only the command line can select another cluster than the local one.
    pub(super) async fn find(client: &Client, compose: &ComposeArgs) -> Result<Self> {
        let mut client = client.clone();
        let host = &mut client.host;
        if host.host.is_some() || host.context.is_some() {
            return Err(crate::failure::usage(
                "name the cluster with --to, which also takes a context",
            ));
        }
        let project = Project::find(compose, host.to.as_deref())?;
        host.context.clone_from(&project.context);
        if host.context.is_none() {
            host.host = Some(
                std::path::absolute(local::cluster_socket().await)?
                    .display()
                    .to_string(),
            );
        }
        let files = Vec::from_iter(
            project
                .files
                .options
                .files
                .iter()
                .filter_map(|it| it.name.rsplit('/').next()),
        );
        let cluster = project.context.clone();
        note_line(&format!(
            "Stack {} on {}, from {}",
            project.stack,
            cluster.as_deref().unwrap_or("the local cluster"),
            files.join(", ")
        ));
        Ok(Self {
            project,
            client,
            cluster,
        })
    }
}

pub(crate) async fn run(client: &Client, args: UpArgs) -> Result<()> {
    let Destination {
        mut project,
        client,
        cluster,
    } = Destination::find(client, &args.compose).await?;
    let deploy = DeployArgs {
        compose: args.compose.clone(),
        prune: args.prune,
        build: !args.no_build,
        no_build: args.no_build,
        plan: args.plan,
        resolve_image: "always".to_owned(),
        with_registry_auth: args.with_registry_auth,
        host_paths: false,
        ship_files: false,
        wait: WaitArgs {
            detach: false,
            quiet: false,
        },
        stack: None,
    };
    let (connection, loaded, mut spec) = deploy::load(&client, &deploy, &mut project.files).await?;
    if cluster.is_some() {
        let leak = "a service reads .env through env_file, although the target has its own variables; override env_file in the target's file";
        Omissions(Vec::from_iter(
            project.files.leaks_default_variables().then(|| leak.to_owned()),
        ))
        .report(args.compose.strict, "The stack was not changed.")?;
        protect(&connection, &mut spec, &args).await?;
    } else {
        let services = spec
            .services
            .iter_mut()
            .filter(|(name, it)| !loaded.with_restart.contains(*name) && !it.mode.is_job());
        services.for_each(|(_, it)| it.task.restart.condition = RestartCondition::None);
    }
    let start = rfc3339(now());
    deploy::apply(connection.clone(), deploy, loaded, spec).await?;
    if args.plan {
        return Ok(());
    }
    print_urls(&connection, &project.stack, cluster.is_none()).await?;
    if args.detach || cluster.is_some() {
        return Ok(());
    }
    note_line("Following the logs. Ctrl-C leaves the stack running, and `shoal down` removes it.");
    client
        .invoke(&["stack", "logs", "--follow", "--since", &start, &project.stack])
        .await
}

/// Gives a target's data the default backup policy, and asks before the deploy removes a route or a policy.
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
    let mut lost = BTreeSet::new();
    if spec.backups.default.is_none() {
        let had_default = old.backups.default == Some(default_policy());
        lost.extend(
            old.backups
                .default
                .filter(|_| !had_default)
                .map(|_| "the stack's backup policy".to_owned()),
        );
        let has_data = spec.services.values().any(crate::spec::has_writable_data);
        if had_default || (has_data && has_default_store(connection).await?) {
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

async fn has_default_store(connection: &Connection) -> Result<bool> {
    // An operator cannot list the stores.
    Ok(!connection.is_confined().await
        && stores(connection)
            .await?
            .iter()
            .any(|it| it.name == DEFAULT_STORE && !it.read_only))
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
            Some(address) => std::net::SocketAddr::new(address, it.published).to_string(),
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
