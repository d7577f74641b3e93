//! `shoal down` and `shoal compose down`: remove a project's stack or some of its services, and wait for the containers.

pub(super) mod removal;

use super::{
    Client,
    destination::{Destination, Opening, ProjectArgs},
    up::Conventions,
};
use crate::{
    failure::{Exit, Failures},
    journal,
    output::note_line,
    response::rpc_error,
    terminal::{confirm_or_require_force, stdin_is_terminal},
};
use anyhow::{Result, ensure};
use removal::{Removal, Volumes};
use shoal_api::v1;
use shoal_compose::Loaded;
use shoal_core::model::{MountSource, Service, ServiceSpec};
use std::collections::BTreeSet;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    options: DownOptions,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct DownOptions {
    /// Also remove the anonymous volumes of the services, and their volumes that the file declares, except external ones
    #[arg(short, long, alias = "volume")]
    volumes: bool,
    /// Also remove detached runs, and services that are not in the Compose file, which `shoal down` always does
    #[arg(long)]
    remove_orphans: bool,
    /// Also remove the node's images: those that the file builds and does not name, or all of its images
    #[arg(long, value_name = "WHICH", value_parser = ["local", "all"])]
    rmi: Option<String>,
    /// Seconds that a container gets to stop (default: its `stop_grace_period`)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u64>,
    /// Do not ask before a loss, before removing volumes from servers, or before removing another project's stack
    #[arg(long)]
    force: bool,
    /// Services to remove (default: all)
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[arg(skip)]
    pub(super) conventions: Conventions,
}

impl DownOptions {
    /// Returns whether the command covers the whole stack, whatever the file and its profiles say.
    fn is_whole(&self) -> bool {
        self.services.is_empty() && self.conventions == Conventions::Shoal
    }
}

pub(crate) async fn run(client: &Client, args: DownArgs) -> Result<()> {
    run_with(client, &args.project, &args.options).await
}

pub(super) async fn run_with(client: &Client, project: &ProjectArgs, options: &DownOptions) -> Result<()> {
    journal::apply_force(options.force);
    let opening = Opening {
        starts_cluster: false,
        is_announced: true,
        force: journal::accepts_losses(),
    };
    let mut destination = Destination::find(client, project, opening).await?;
    ensure!(
        !options.volumes || !destination.connection.is_confined().await,
        "only administrators may remove volumes: omit --volumes"
    );
    let needs_files = options.volumes || options.rmi.is_some();
    let load = || {
        let files = &mut destination.project()?.files;
        files.activate(&Vec::from_iter(options.services.iter().map(String::as_str)));
        files.load()
    };
    let loaded = needs_files.then(load).transpose()?.unwrap_or_default();
    let (removed, kept) = choose(&mut destination, options).await?;
    let volumes = if options.volumes {
        // The answer about the volumes depends on whose they are.
        destination.confirm_project().await?;
        Some(confirmed_volumes(&mut destination, declared_volumes(&loaded, options), &kept).await?)
    } else {
        None
    };
    let is_empty =
        removed.is_empty() && options.rmi.is_none() && volumes.as_ref().is_none_or(Volumes::is_empty);
    let removal = Removal {
        services: removed.clone(),
        keeps_stack: !kept.is_empty(),
        timeout: options.timeout,
        volumes,
        project: destination.claim(),
    };
    let mut failures = Failures::default();
    let remainder = removal.start(&destination).await?;
    if !kept.is_empty() {
        let names = Vec::from_iter(
            kept.iter()
                .map(|service| destination.short_name(&service.spec.name)),
        )
        .join(", ");
        note_line(&format!("Keeping {names}; `shoal down` removes the whole stack"));
    }
    failures.record(remainder.delete(&destination).await);
    if options.volumes {
        // Backups, bound folders and other stacks may still need the password.
        for name in &loaded.generated_secrets {
            note_line(&format!(
                "Keeping the generated secret {name}; `shoal secret rm` removes it"
            ));
        }
    }
    if let Some(which) = &options.rmi {
        failures.record(remove_images(&destination, &loaded, &removed, which == "all").await);
    }
    if is_empty && journal::removed("stack").is_empty() && journal::removed("volume").is_empty() {
        failures.record(destination.refuse_absence(options.services.first()));
    }
    failures.finish()
}

/// Returns the services to remove, and those that stay.
async fn choose(
    destination: &mut Destination,
    options: &DownOptions,
) -> Result<(Vec<Service>, Vec<Service>)> {
    let all = destination.services().await?;
    if options.is_whole() {
        return Ok((all, Vec::new()));
    }
    let chosen = destination.select_deployed(&options.services).await?;
    let names = BTreeSet::from_iter(chosen.into_iter().map(|service| service.spec.name));
    let declared = destination.project.as_mut().and_then(|project| project.peek());
    let is_orphan = |service: &Service| {
        let name = destination.short_name(&service.spec.name);
        declared.iter().any(|declared| !declared.all.contains(name))
    };
    let removes_orphans = options.remove_orphans || declared.iter().any(|declared| declared.removes_orphans);
    Ok(all
        .into_iter()
        .partition(|service| match service.spec.lifecycle.run_of.as_ref() {
            // The container of a detached `run` has files of its own, so Compose removes it only as an orphan.
            Some(origin) => {
                let is_detached = !service.spec.task.container.lifecycle.awaits_client;
                (removes_orphans || !is_detached) && (options.services.is_empty() || names.contains(origin))
            }
            None => names.contains(&service.spec.name) || (removes_orphans && is_orphan(service)),
        }))
}

/// Returns the declared volumes of the services that the command covers, whether or not these are deployed.
fn declared_volumes(loaded: &Loaded, options: &DownOptions) -> BTreeSet<String> {
    if options.is_whole() {
        return loaded.own_volumes.clone();
    }
    let services = loaded.stack.iter().flat_map(|stack| &stack.services);
    let covered = services.filter(|(name, _)| options.services.is_empty() || options.services.contains(name));
    let mounted = covered.flat_map(|(_, spec)| volumes_of(spec));
    mounted
        .filter(|name| loaded.own_volumes.contains(*name))
        .cloned()
        .collect()
}

fn volumes_of(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume { name, .. } => name.as_ref(),
        _ => None,
    })
}

/// Returns those of the volumes that no remaining service mounts, after asking where that is needed.
async fn confirmed_volumes(
    destination: &mut Destination,
    mut volumes: BTreeSet<String>,
    kept: &[Service],
) -> Result<Volumes> {
    let is_dev = destination.is_dev;
    for name in kept.iter().flat_map(|service| volumes_of(&service.spec)) {
        volumes.remove(name);
    }
    let shared = destination.project()?.volumes_elsewhere();
    for name in volumes.extract_if(.., |name| !is_dev && shared.contains(name)) {
        note_line(&format!(
            "Keeping volume {name}, which other targets may share; `shoal volume rm` removes it"
        ));
    }
    let names = Vec::from_iter(volumes.iter().cloned()).join(", ");
    ensure!(
        !names.contains("{{"),
        "a volume's name is a template: omit --volumes, and use `shoal volume rm`"
    );
    let is_empty = volumes.is_empty();
    let volumes = Volumes::find(destination, volumes).await?;
    let lost = Vec::from_iter(volumes.unrecoverable.iter().cloned());
    let removed = match lost.as_slice() {
        [] => format!("the data in {names}"),
        lost => format!(
            "the data in {names}; no trash can keep {}, so that cannot be undone",
            lost.join(", ")
        ),
    };
    let is_unasked =
        journal::accepts_losses() || (is_dev && (lost.is_empty() || !stdin_is_terminal())) || is_empty;
    if confirm_or_require_force(is_unasked, &removed)? {
        Ok(volumes)
    } else {
        Err(Exit(1).into())
    }
}

async fn remove_images(
    destination: &Destination,
    loaded: &Loaded,
    removed: &[Service],
    all: bool,
) -> Result<()> {
    let is_whole = destination.services().await?.is_empty();
    let is_removed = |name: &str| {
        is_whole
            || removed
                .iter()
                .any(|service| destination.short_name(&service.spec.name) == name)
    };
    let is_unnamed = |name: &str| {
        loaded
            .builds
            .get(name)
            .is_some_and(|build| build.always && !loaded.pull_policies.contains_key(name))
    };
    let services = loaded.stack.iter().flat_map(|stack| &stack.services);
    let chosen = services.filter(|(name, _)| is_removed(name) && (all || is_unnamed(name)));
    for image in BTreeSet::from_iter(chosen.map(|(_, service)| &service.task.container.image)) {
        note_line(&format!("Removing image {image}"));
        let request = v1::ImageRemoveRequest {
            reference: image.clone(),
            ..v1::ImageRemoveRequest::default()
        };
        ignore_missing(destination.connection.local().image_remove(request).await)?;
    }
    Ok(())
}

fn ignore_missing<T>(result: Result<T, tonic::Status>) -> Result<()> {
    match result {
        Err(status) if status.code() != tonic::Code::NotFound => Err(rpc_error(status)),
        Ok(_) | Err(_) => Ok(()),
    }
}
