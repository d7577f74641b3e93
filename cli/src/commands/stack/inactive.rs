//! Builds a service of the current project that need not be deployed, for `service run` and `compose run`.

use super::{
    Client,
    build::BuildMemory,
    deploy::{self, DeployArgs},
};
use crate::{
    compose_files::{ComposeArgs, Project, has_project},
    connect::Connection,
};
use anyhow::{Context, Result};
use shoal_compose::Loaded;
use shoal_core::model::{PayloadKind, StackSpec};

/// Returns the project, reduced to the service and the objects that it uses, or `None` if no such service has a profile.
pub(crate) async fn prepare(client: &Client, name: &str) -> Result<Option<StackSpec>> {
    if !has_project() {
        return Ok(None);
    }
    let Project {
        mut files, context, ..
    } = Project::find(&ComposeArgs::default(), client.host.to.as_deref())?;
    if !files.activate(&[name]) {
        return Ok(None);
    }
    anyhow::ensure!(
        context.is_some() || client.host.selected_context().is_none(),
        "service {name} comes from the project's files: choose them with --to"
    );
    let memory = BuildMemory {
        bytes: None,
        is_limited: context.is_some(),
    };
    let args = DeployArgs {
        build: true,
        memory,
        ..DeployArgs::new(ComposeArgs::default())
    };
    let (connection, loaded, spec) = deploy::load(client, &args, &mut files).await?;
    reduce(&connection, &args, loaded, spec, name).await.map(Some)
}

/// Builds the service's image and uploads its files. Returns the stack with only that service and the objects that it uses.
pub(super) async fn reduce(
    connection: &Connection,
    args: &DeployArgs,
    mut loaded: Loaded,
    mut spec: StackSpec,
    name: &str,
) -> Result<StackSpec> {
    let stack = spec.name.clone();
    let image = spec.services.get(name).map(|it| &it.task.container.image);
    loaded.builds.retain(|_, it| Some(&it.image) == image);
    // The other services decide which of the shared folders are data.
    for (image, digest) in deploy::prepare(connection, args, &mut loaded, &mut spec)
        .await?
        .built
    {
        if !image.contains('@') {
            super::build::replace_image(&mut spec, &image, &format!("{image}@{digest}"));
        }
    }
    let mut service = spec.services.remove(name).context("the service is not active")?;
    let container = &mut service.task.container;
    for shared in [
        &mut container.network_service,
        &mut container.pid_service,
        &mut container.ipc_service,
    ]
    .into_iter()
    .flatten()
    {
        if spec.services.contains_key(shared) {
            *shared = format!("{stack}_{shared}");
        }
    }
    for (kind, declared) in [
        (PayloadKind::Secret, &mut spec.secrets),
        (PayloadKind::Config, &mut spec.configs),
    ] {
        declared.retain(|name, _| {
            container
                .payloads
                .iter()
                .any(|it| it.kind == kind && it.source == *name)
        });
    }
    spec.networks
        .retain(|name, _| service.task.networks.iter().any(|it| it.network == *name));
    spec.services = [(name.to_owned(), service)].into();
    Ok(spec)
}
