//! `shoal up` and `shoal compose up`: build and deploy a project, and follow its containers.
//!
//! The two differ only in their [`Conventions`].

pub(super) mod deployment;
pub(super) mod images;
mod urls;

use super::{
    Client,
    compose::{
        containers::{ProjectState, watch_until},
        lifecycle, logs,
    },
    destination::{Destination, Opening, ProjectArgs},
    watch::{Watcher, tolerate},
};
use crate::{
    commands::{now, service::parse_scale},
    failure::Exit,
    journal,
    output::note_line,
    progress::Wait,
    signals::wait_for_signal,
};
use anyhow::{Result, ensure};
use deployment::Deployment;
use shoal_api::v1;
use shoal_core::{
    model::{Service, WallTime},
    report::verdict::Goal,
};
use std::collections::BTreeSet;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    options: UpOptions,
}

/// The defaults of a command on the local cluster. On servers, both have those of Shoal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Conventions {
    /// Every image is built, the command fails unless the services keep running, and Ctrl-C leaves them running.
    #[default]
    Shoal,
    /// Missing images are built, the command succeeds once the containers have started, and Ctrl-C stops them.
    Compose,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct UpOptions {
    /// Do not follow the logs of the local cluster
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Wait until the services are running and healthy; implies --detach
    #[arg(long)]
    wait: bool,
    /// Seconds after which the wait fails; the deploy continues
    #[arg(long, value_name = "SECONDS")]
    wait_timeout: Option<u64>,
    /// Copy changed files into the local containers, or rebuild them, as `develop.watch` specifies
    #[arg(short, long, conflicts_with_all = ["detach", "wait", "plan", "no_build", "ends"])]
    pub(super) watch: bool,
    /// Stop all services once a container has exited, and exit with its code
    #[arg(long, group = "ends", conflicts_with_all = ["detach", "wait", "abort_on_container_failure"])]
    abort_on_container_exit: bool,
    /// Stop all services once a container has failed, and exit with its code
    #[arg(long, group = "ends", conflicts_with_all = ["detach", "wait"])]
    abort_on_container_failure: bool,
    /// Exit with the code of this service; implies --abort-on-container-exit
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["detach", "wait", "watch"])]
    exit_code_from: Option<String>,
    /// Memory limit of a build step (default on servers: half of the node's memory)
    #[arg(long, value_name = "SIZE", value_parser = crate::commands::build::parse_size)]
    build_memory: Option<u64>,
    /// Build the images and show the changes, without applying them
    #[arg(long, visible_alias = "dry-run")]
    pub(super) plan: bool,
    /// Remove services that are not in the Compose file; `shoal up` also removes those of inactive profiles
    #[arg(long, visible_alias = "remove-orphans")]
    pub(super) prune: bool,
    /// Build all images, which is the default except for `compose up` on the local cluster
    #[arg(long, conflicts_with = "no_build")]
    pub(super) build: bool,
    /// Build no image, and use the existing ones
    #[arg(long)]
    no_build: bool,
    /// When to pull images, in place of `pull_policy`
    #[arg(long, value_name = "POLICY")]
    pub(super) pull: Option<images::Pull>,
    /// Do not start the dependencies of the named services, or wait for them
    #[arg(long)]
    pub(super) no_deps: bool,
    /// Replace the containers of the named services, even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Replace the containers of their dependencies
    #[arg(long)]
    always_recreate_deps: bool,
    /// Start the services that exist as they are, even if the file has changed
    #[arg(long, conflicts_with_all = ["force_recreate", "always_recreate_deps", "renew_anon_volumes"])]
    no_recreate: bool,
    /// Replace the containers, and give them new anonymous volumes
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    /// Number of replicas of a service, in place of the file's
    #[arg(long, value_name = "SERVICE=NUMBER", value_parser = parse_scale)]
    pub(super) scale: Vec<v1::Scale>,
    /// Seconds that a container gets to stop (default: its `stop_grace_period`)
    #[arg(short, long, value_name = "SECONDS")]
    timeout: Option<u64>,
    #[command(flatten)]
    pub(super) output: logs::AttachArgs,
    /// Send registry credentials to the cluster, so that nodes can pull the images
    #[arg(long)]
    with_registry_auth: bool,
    /// Treat relative bind mounts as paths on the nodes, and upload no project files
    #[arg(long, conflicts_with = "ship_files")]
    host_paths: bool,
    /// Also upload files and read-only directories that the running stack mounts as host paths or data
    #[arg(long)]
    ship_files: bool,
    /// Do not ask before a loss, such as that of data or of a protection, or before replacing another project's stack
    #[arg(long, short_alias = 'y', alias = "yes")]
    force: bool,
    /// Services to start, with their dependencies (default: all)
    #[arg(value_name = "SERVICE")]
    pub(super) services: Vec<String>,
    #[arg(skip)]
    pub(super) conventions: Conventions,
    /// Whether another command needs the services, and waits for them by itself.
    #[arg(skip)]
    pub(super) is_preparation: bool,
    #[arg(skip = now())]
    pub(super) started_at: WallTime,
}

impl UpOptions {
    /// Returns the options of `compose up` for these services, without flags.
    pub(super) fn of_services(services: Vec<String>) -> Self {
        Self {
            services,
            conventions: Conventions::Compose,
            started_at: now(),
            ..Self::default()
        }
    }

    /// Returns whether the command follows the containers as Compose does, instead of waiting for a rollout to converge.
    fn follows_containers(&self, is_dev: bool) -> bool {
        (is_dev && self.conventions == Conventions::Compose)
            || self.watch
            || self.aborts()
            || self.is_preparation
    }

    fn aborts(&self) -> bool {
        self.abort_on_container_exit || self.abort_on_container_failure || self.exit_code_from.is_some()
    }
}

pub(crate) async fn run(client: &Client, args: UpArgs) -> Result<()> {
    run_with(client, &args.project, args.options).await
}

pub(super) async fn run_with(client: &Client, project: &ProjectArgs, options: UpOptions) -> Result<()> {
    journal::apply_force(options.force);
    let opening = Opening {
        is_announced: true,
        force: journal::accepts_losses(),
        starts_cluster: true,
    };
    let mut destination = Destination::find(client, project, opening).await?;
    if options.watch {
        return Box::pin(watch(destination, options)).await;
    }
    let services = deploy(&mut destination, &options).await?;
    if options.plan {
        return Ok(());
    }
    let is_dev = destination.is_dev;
    if options.aborts()
        || (is_dev && options.conventions == Conventions::Compose && !options.detach && !options.wait)
    {
        return Box::pin(attach(&destination, &services, &options)).await;
    }
    if options.follows_containers(is_dev) {
        lifecycle::await_start(
            &destination,
            Wait::of(&services, Goal::Started),
            options.wait,
            options.wait_timeout,
        )
        .await?;
    }
    if options.conventions == Conventions::Shoal || !is_dev {
        urls::print_urls(&destination.connection, &destination.stack, is_dev).await?;
    }
    if options.detach || options.wait || !is_dev {
        return Ok(());
    }
    note_line("Following the logs. Ctrl-C leaves the stack running, and `shoal down` removes it.");
    logs::follow(&destination, &options, std::future::pending::<Result<()>>()).await
}

/// Deploys the selected services, and returns them.
pub(super) async fn deploy(destination: &mut Destination, options: &UpOptions) -> Result<Vec<Service>> {
    let deployment = Deployment::read(destination, options).await?;
    let selected = deployment.selected.clone();
    if let Some(name) = &options.exit_code_from {
        ensure!(
            selected.contains(name),
            "--exit-code-from: no such service: {name}"
        );
    }
    Box::pin(deployment.apply(destination, options)).await?;
    services_named(destination, &selected).await
}

/// Returns the deployed services that have these names in the compose file.
pub(super) async fn services_named(
    destination: &Destination,
    names: &BTreeSet<String>,
) -> Result<Vec<Service>> {
    let mut services = destination.services().await?;
    services.retain(|service| names.contains(destination.short_name(&service.spec.name)));
    Ok(services)
}

/// Prints the logs until the containers have exited, or until a signal or an exit stops them.
async fn attach(destination: &Destination, services: &[Service], options: &UpOptions) -> Result<()> {
    let connection = &destination.connection;
    let timeout = options.timeout;
    // The exit code of a former run says nothing about a service that this command never gets to start.
    let before = ProjectState::read(destination).await?;
    let tasks = services.iter().flat_map(|service| before.tasks(&service.id));
    let earlier = BTreeSet::from_iter(
        tasks
            .filter(|task| !task.is_wanted() && (task.dismissed || before.is_outdated(task)))
            .map(|task| task.id.clone()),
    );
    let ended = async {
        let aborted = watch_until(connection, services, |state| Ok(aborting_exit(state, options)));
        tokio::select! {
            code = aborted => return code,
            started = Wait::of(services, Goal::Started).silently(connection) => started?,
        }
        let examine = |state: &ProjectState| {
            let has_finished = state.services().all(|service| state.has_finished(service));
            Ok(aborting_exit(state, options).or(has_finished.then_some(0)))
        };
        watch_until(connection, services, examine).await
    };
    let work = async {
        let code = tokio::select! {
            code = ended => code?,
            // A signal on a developer's machine must not stop a server's services.
            exit = wait_for_signal() => {
                let exit = exit?;
                if destination.is_dev {
                    note_line("Stopping. Press Ctrl-C again to kill the containers.");
                    tokio::select! {
                        stopped = lifecycle::stop_in_order(destination, services, timeout) => stopped?,
                        _ = wait_for_signal() => lifecycle::stop_in_order(destination, services, Some(0)).await?,
                    }
                }
                return Err(exit.into());
            }
        };
        if !options.aborts() {
            return Ok(());
        }
        lifecycle::stop_in_order(destination, services, timeout).await?;
        let state = ProjectState::read(destination).await?;
        let named = services.iter().find(|service| {
            Some(destination.short_name(&service.spec.name)) == options.exit_code_from.as_deref()
        });
        let code = named.map_or(code, |service| {
            let containers = state.containers(&service.id);
            let first = containers
                .first()
                .filter(|container| !earlier.contains(&container.task.id));
            first.and_then(|container| container.exit_code()).unwrap_or(1)
        });
        Exit::check(code)
    };
    Box::pin(logs::follow(destination, options, work)).await
}

/// Returns the exit code of a container that aborts the command.
fn aborting_exit(state: &ProjectState, options: &UpOptions) -> Option<i32> {
    // The end of a migration is what lets the other services start.
    let servers = state.services().filter(|service| {
        !state.is_awaited(service)
            || options
                .exit_code_from
                .as_ref()
                .is_some_and(|name| service.spec.name.ends_with(&format!("_{name}")))
    });
    let mut exits = servers.flat_map(|service| state.exits_since(&service.id, options.started_at));
    exits.find(|code| options.aborts() && (*code != 0 || !options.abort_on_container_failure))
}

async fn watch(mut destination: Destination, options: UpOptions) -> Result<()> {
    ensure!(
        destination.is_dev,
        "--watch changes running containers, so it works only on the cluster of `shoal dev up`"
    );
    let stack = destination.stack.clone();
    let files = &mut destination.project()?.files;
    files.options.watch = true;
    files.activate(&Vec::from_iter(options.services.iter().map(String::as_str)));
    // It starts first, so that it sees the edits during the build.
    let watcher = Watcher::new(&files.load()?, &stack, &options.services)?;
    let options = UpOptions {
        build: true,
        ..options
    };
    let observer = destination.without_project();
    let work = async {
        let started = async {
            let services = deploy(&mut destination, &options).await?;
            Wait::of(&services, Goal::Started)
                .silently(&destination.connection)
                .await?;
            urls::print_urls(&destination.connection, &stack, true).await
        };
        let mut is_complete = tolerate(started.await)?;
        note_line("Watching for changes. Ctrl-C leaves the stack running, and `shoal down` removes it.");
        let rebuild = async |names: Vec<String>| {
            // Until the project has started once, any change may be the correction that it needs.
            let options = if is_complete {
                UpOptions {
                    services: names,
                    no_deps: true,
                    force_recreate: false,
                    renew_anon_volumes: false,
                    no_recreate: false,
                    ..options.clone()
                }
            } else {
                options.clone()
            };
            let services = deploy(&mut destination, &options).await?;
            Wait::of(&services, Goal::Started)
                .silently(&destination.connection)
                .await?;
            is_complete = true;
            Ok(())
        };
        watcher.run(&observer, rebuild).await
    };
    tokio::select! {
        exit = wait_for_signal() => Err(exit?.into()),
        result = Box::pin(logs::follow(&observer, &options, work)) => result,
    }
}
