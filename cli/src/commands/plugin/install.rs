//! `shoal plugin install`, `set` and `upgrade`.
//!
//! The connected node pulls the plugin, so that its privileges can be shown before it runs anywhere. The
//! service is pinned to the digest that was shown.

use super::{canonical_name, config::PluginConfig, find_installed, list::nodes_by_driver, plugin_of, spec};
use crate::{
    commands::{
        image::pull_image,
        request_id,
        service::{WaitArgs, list_services, print_warnings},
    },
    connect::Connection,
    failure::{hinted, usage},
    output::{one_line, print},
    registry_login,
    response::rpc_error,
    terminal::{confirm, stdin_is_terminal},
    view::service::Summary,
};
use anyhow::{Context, Result, ensure};
use shoal_api::v1;
use shoal_core::model::{Service, ServiceSpec};
use std::time::{Duration, Instant};

/// How long a running plugin may take to open its socket and be reported by its nodes.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InstallArgs {
    /// Name of the volume driver (default: the plugin's reference)
    #[arg(long, value_name = "NAME")]
    alias: Option<String>,
    /// Run the plugin only on the nodes that meet a placement constraint
    #[arg(long)]
    constraint: Vec<String>,
    #[command(flatten)]
    pull: PullArgs,
    #[command(flatten)]
    wait: WaitArgs,
    /// Plugin in a registry
    #[arg(value_name = "PLUGIN")]
    reference: String,
    /// Settings that the plugin declares
    #[arg(value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SetArgs {
    #[command(flatten)]
    wait: WaitArgs,
    /// Installed plugin
    plugin: String,
    /// Settings that the plugin declares
    #[arg(required = true, value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    pull: PullArgs,
    #[command(flatten)]
    wait: WaitArgs,
    /// Installed plugin
    plugin: String,
    /// New version in a registry (default: the installed tag)
    #[arg(value_name = "REMOTE")]
    reference: Option<String>,
}

// The flags of the commands that take a plugin from a registry.
#[derive(Clone, Copy, Debug, clap::Args)]
struct PullArgs {
    /// Grant the plugin's privileges without a prompt; required without a terminal
    #[arg(long)]
    grant_all_permissions: bool,
    /// Send registry credentials to the cluster, so that nodes can pull the plugin
    #[arg(long)]
    with_registry_auth: bool,
}

pub(super) async fn install(connection: &Connection, args: InstallArgs) -> Result<()> {
    let name = canonical_name(args.alias.as_deref().unwrap_or(without_digest(&args.reference)));
    let mut service = spec::new_service(name).map_err(|error| usage(error.to_string()))?;
    service.task.placement.constraints = args.constraint;
    let services = list_services(connection, String::new()).await?;
    if services.iter().any(|summary| plugin_of(summary) == Some(name)) {
        let hint = "Change it with `shoal plugin set` or `shoal plugin upgrade`, or give another --alias.";
        return Err(hinted(format!("plugin {name:?} is already installed"), hint));
    }
    pull_image(connection, &args.reference).await?;
    configure(connection, &mut service, &args.reference, &args.settings).await?;
    authorize(connection, &service, args.pull).await?;
    let request = v1::CreateServiceRequest {
        spec: Some(service.into()),
        request_id: request_id(),
        ..v1::CreateServiceRequest::default()
    };
    let response = connection.control().create_service(request).await;
    let response = response.map_err(rpc_error)?.into_inner();
    print_warnings(&response.warnings);
    wait_until_ready(connection, name, response.id, args.wait).await
}

pub(super) async fn set(connection: &Connection, args: SetArgs) -> Result<()> {
    let mut service = find_installed(connection, &args.plugin).await?.service;
    let image = service.spec.task.container.image.clone();
    if inspect_image(connection, &image).await.is_err() {
        pull_image(connection, &image).await?;
    }
    configure(connection, &mut service.spec, &image, &args.settings).await?;
    Box::pin(update(connection, &args.plugin, service, args.wait)).await
}

pub(super) async fn upgrade(connection: &Connection, args: UpgradeArgs) -> Result<()> {
    let mut service = find_installed(connection, &args.plugin).await?.service;
    let installed = without_digest(&service.spec.task.container.image).to_owned();
    let reference = args.reference.unwrap_or(installed);
    pull_image(connection, &reference).await?;
    configure(connection, &mut service.spec, &reference, &[]).await?;
    authorize(connection, &service.spec, args.pull).await?;
    Box::pin(update(connection, &args.plugin, service, args.wait)).await
}

pub(super) fn without_digest(reference: &str) -> &str {
    reference.split_once('@').map_or(reference, |(name, _)| name)
}

/// Makes the service run a plugin that the connected node has.
async fn configure(
    connection: &Connection,
    service: &mut ServiceSpec,
    reference: &str,
    settings: &[String],
) -> Result<()> {
    let pulled = inspect_image(connection, reference).await?;
    let digest = pulled.image.context("the daemon sent no image")?.digest;
    let image = format!("{}@{digest}", without_digest(reference));
    PluginConfig::parse(&pulled.manifest_json, &pulled.config_json)
        .and_then(|config| spec::configure(service, image, config, settings))
        .with_context(|| format!("cannot use {}", without_digest(reference)))
}

async fn inspect_image(connection: &Connection, reference: &str) -> Result<v1::ImageInspectResponse> {
    let request = v1::ImageInspectRequest {
        reference: reference.to_owned(),
    };
    let response = connection.local().image_inspect(request).await;
    Ok(response.map_err(rpc_error)?.into_inner())
}

/// Shows the plugin's privileges and has the user grant them.
async fn authorize(connection: &Connection, service: &ServiceSpec, args: PullArgs) -> Result<()> {
    let container = &service.task.container;
    let mut text = format!(
        "Plugin {:?} runs as root on each node, with these privileges:\n",
        without_digest(&container.image)
    );
    for (name, values) in spec::privileges(container) {
        text.push_str(&format!(" - {name}: [{}]\n", one_line(&values.join(", "))));
    }
    if args.grant_all_permissions {
        print(&text)?;
    } else if stdin_is_terminal() {
        ensure!(confirm(&text)?, "the privileges were not granted");
    } else {
        print(&text)?;
        return Err(usage(
            "the plugin needs these privileges; give --grant-all-permissions to confirm",
        ));
    }
    if args.with_registry_auth {
        registry_login::send_to_cluster(connection, [(service.name.clone(), service)]).await?;
    }
    Ok(())
}

async fn update(connection: &Connection, name: &str, service: Service, wait: WaitArgs) -> Result<()> {
    let request = v1::UpdateServiceRequest {
        reference: service.id.to_string(),
        version: service.meta.version.0,
        request_id: request_id(),
        ..v1::UpdateServiceRequest::replacing(service.spec)
    };
    let response = connection.control().update_service(request).await;
    print_warnings(&response.map_err(rpc_error)?.into_inner().warnings);
    wait_until_ready(connection, canonical_name(name), service.id.to_string(), wait).await
}

/// Waits until the service has converged and its nodes report the driver, and prints the plugin's name.
async fn wait_until_ready(
    connection: &Connection,
    name: &str,
    service: String,
    wait: WaitArgs,
) -> Result<()> {
    wait.wait(connection, vec![service]).await?;
    let deadline = Instant::now() + READY_TIMEOUT;
    while !(wait.detach || is_ready(connection, name, deadline).await?) {
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
    print(&format!("{name}\n"))
}

async fn is_ready(connection: &Connection, name: &str, deadline: Instant) -> Result<bool> {
    let Summary { service, running, .. } = find_installed(connection, name).await?;
    let ready = nodes_by_driver(connection).await?.get(name).map_or(0, Vec::len);
    let is_ready = ready >= usize::try_from(running)?;
    if !is_ready && Instant::now() > deadline {
        return Err(hinted(
            format!("plugin {name:?} runs on {running} nodes, but responds on only {ready}"),
            format!("See `shoal service logs {}`.", service.spec.name),
        ));
    }
    Ok(is_ready)
}
