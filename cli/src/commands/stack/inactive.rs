//! Builds a service of the current project that need not be deployed, for `service run` and `compose run`.

use super::{
    Client,
    build::BuildMemory,
    deploy::{self, DeployArgs},
    review::OnLoss,
};
use crate::{
    commands::payload::ls::list_payloads,
    compose_files::{ComposeArgs, Project, has_project},
    connect::Connection,
    journal,
};
use anyhow::{Context, Result};
use shoal_compose::Loaded;
use shoal_core::{
    model::{Mount, MountSource, PayloadKind, StackPayload, StackSpec},
    review::FindingCode,
};

/// Returns the project, reduced to the service and the objects that it uses, or `None` if no such service has a profile.
pub(crate) async fn prepare(client: &Client, name: &str) -> Result<Option<StackSpec>> {
    if !has_project() {
        return Ok(None);
    }
    let mut project = Project::find(&ComposeArgs::default(), client.host.to.as_deref())?;
    let context = project.context.clone();
    if !project.files.activate(&[name]) {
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
    let mut args = DeployArgs {
        build: true,
        memory,
        ..DeployArgs::new(ComposeArgs::default())
    };
    let (connection, loaded, spec) = deploy::load(client, &args, &mut project.files).await?;
    args.is_dev = connection.is_dev().await?;
    args.on_loss = OnLoss::on_cluster(args.is_dev);
    args.project.is_run = !args.is_dev;
    args.project.findings = project.overridden_variables(&loaded);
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
    let prepared = deploy::prepare(connection, args, &mut loaded, &mut spec).await?;
    prepared.review.gate()?;
    prepared.deferred.claims.hold(connection).await?;
    for (image, digest) in prepared.built {
        if !image.contains('@') {
            super::build::replace_image(&mut spec, &image, &format!("{image}@{digest}"));
        }
    }
    let mut service = spec.services.remove(name).context("the service is not active")?;
    let container = &mut service.task.container;
    let is_copy = |mount: &&Mount| {
        mount.source.seed().is_some() && matches!(mount.source, MountSource::Volume { name: None, .. })
    };
    for mount in container.mounts.iter().filter(is_copy) {
        let message = format!(
            "the run gets a copy of your edited files at {}, so what it writes there ends with it",
            mount.target
        );
        journal::show(FindingCode::FilesTemporary.about(&mount.target, message).into());
    }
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
    check_generated_secrets(connection, &loaded, &spec).await?;
    spec.networks
        .retain(|name, _| service.task.networks.iter().any(|it| it.network == *name));
    spec.services = [(name.to_owned(), service)].into();
    Ok(spec)
}

/// Fails if the run uses a generated secret that no deploy has created. A private value would differ from the later one.
async fn check_generated_secrets(connection: &Connection, loaded: &Loaded, spec: &StackSpec) -> Result<()> {
    let is_used = |name: &&String| {
        let mut declared = spec.secrets.values();
        declared.any(|secret| matches!(secret, StackPayload::External(other) if other == *name))
    };
    let used = Vec::from_iter(loaded.generated_secrets.iter().filter(is_used));
    if used.is_empty() {
        return Ok(());
    }
    let existing = list_payloads(connection, PayloadKind::Secret).await?;
    for name in used {
        anyhow::ensure!(
            existing.iter().any(|summary| summary.payload.spec.name == *name),
            "the generated secret {name} does not exist yet; `shoal up` creates it"
        );
    }
    Ok(())
}
