//! `shoal compose …`: the commands of Docker Compose, as a layer over a project's stack.
//!
//! A container of Compose is a replica here. `up` and `down` are the code of `shoal up` and `shoal down`.

mod access;
mod config;
pub(super) mod containers;
mod images;
pub(super) mod lifecycle;
mod lists;
pub(super) mod logs;
mod run;

use super::{
    Client,
    destination::{Destination, Opening, ProjectArgs},
    down::{self, DownOptions},
    up::{self, Conventions, UpOptions},
};
use crate::{failure::usage, journal::Force, output::print};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ComposeCommandArgs {
    #[command(flatten)]
    project: ProjectArgs,
    /// Show the changes of `up` without applying them
    #[arg(long)]
    dry_run: bool,
    /// Has no effect: the output has no colours
    #[arg(long, hide = true, value_parser = ["never", "always", "auto"])]
    ansi: Option<String>,
    /// Has no effect: progress is printed as lines on standard error
    #[arg(long, hide = true, global = true, value_parser = ["auto", "tty", "plain", "quiet"])]
    progress: Option<String>,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
enum ComposeCommand {
    /// Create and start the services
    Up(Box<UpOptions>),
    /// Stop and remove the services and their networks
    Down(DownOptions),
    /// List the containers
    Ps(lists::PsArgs),
    /// Show the output of the containers
    Logs(logs::LogsArgs),
    /// Execute a command in a running container
    Exec(access::ExecArgs),
    /// Run a one-off command in a new container of a service
    Run(Box<run::RunArgs>),
    /// Build the images of the services
    Build(images::BuildArgs),
    /// Pull the images of the services
    Pull(images::PullArgs),
    /// Push the built images of the services
    Push(images::PushArgs),
    /// Start the containers that were stopped or have exited
    Start(lifecycle::StartArgs),
    /// Stop the services until they are started again
    Stop(lifecycle::StopArgs),
    /// Restart the containers, without reading changes to the file
    Restart(lifecycle::RestartArgs),
    /// Kill the containers, or send them a signal
    Kill(lifecycle::KillArgs),
    /// Remove the services that are not running
    Rm(lifecycle::RmArgs),
    /// Freeze the processes of the containers
    Pause(Services),
    /// Resume the processes of the containers
    Unpause(Services),
    /// Copy files between a service's containers and the local file system
    Cp(access::CpArgs),
    /// List the processes of the containers
    Top(Services),
    /// Print the published address of a port
    Port(access::PortArgs),
    /// Print the final Compose file, or the names in it
    #[command(alias = "convert")]
    Config(config::ConfigArgs),
    /// List the projects of the cluster
    Ls(lists::LsArgs),
    /// List the images of the containers
    Images(lists::ImagesArgs),
    /// Set the number of replicas of services
    Scale(lifecycle::ScaleArgs),
    /// Wait until the containers of services have exited, and exit with their code
    Wait(lifecycle::WaitArgs),
    /// Start the services, and apply `develop.watch` whenever a file changes
    Watch(WatchArgs),
    /// Show the version
    Version(VersionArgs),
}

#[derive(Clone, Debug, Default, clap::Args)]
struct Services {
    /// Services (default: all)
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
}

#[derive(Clone, Debug, clap::Args)]
struct WatchArgs {
    /// Do not show the output of the containers
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    services: Services,
}

#[derive(Clone, Debug, clap::Args)]
struct VersionArgs {
    /// Print only the version number
    #[arg(long)]
    short: bool,
}

/// An operation that a container command performs if it is given the services of a project.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ServiceVerb {
    Start,
    Stop,
    Restart,
}

impl ComposeCommandArgs {
    /// Returns the command that applies `verb` to services of the project in the current folder.
    pub(crate) fn of_verb(verb: ServiceVerb, names: Vec<String>, timeout: Option<u64>) -> Self {
        let services = Services { names };
        Self::of(match verb {
            ServiceVerb::Start => ComposeCommand::Start(lifecycle::StartArgs {
                services,
                ..Default::default()
            }),
            ServiceVerb::Stop => ComposeCommand::Stop(lifecycle::StopArgs {
                force: Default::default(),
                timeout,
                services,
            }),
            ServiceVerb::Restart => ComposeCommand::Restart(lifecycle::RestartArgs {
                timeout,
                no_deps: true,
                force: Default::default(),
                services,
            }),
        })
    }

    /// Returns the command that shows the logs of the project in the current folder.
    pub(crate) fn of_logs(options: crate::commands::logs::LogOptions) -> Self {
        Self::of(ComposeCommand::Logs(logs::LogsArgs {
            options,
            ..Default::default()
        }))
    }

    fn of(command: ComposeCommand) -> Self {
        Self {
            project: ProjectArgs::default(),
            dry_run: false,
            ansi: None,
            progress: None,
            command,
        }
    }
}

pub(crate) async fn run(client: &Client, args: ComposeCommandArgs) -> Result<()> {
    let project = &args.project;
    let conventions = Conventions::Compose;
    if args.dry_run && !matches!(args.command, ComposeCommand::Up(_)) {
        return Err(usage("--dry-run works only with `up`"));
    }
    let open = async || Destination::find(client, project, Opening::default()).await;
    let change = async |force: Option<Force>| {
        force.into_iter().for_each(Force::apply);
        let mut destination = open().await?;
        if destination.compose.name.is_none() {
            destination.confirm_project().await?;
        }
        anyhow::Ok(destination)
    };
    match args.command {
        ComposeCommand::Up(mut options) => {
            (options.conventions, options.plan) = (conventions, options.plan || args.dry_run);
            Box::pin(up::run_with(client, project, *options)).await
        }
        ComposeCommand::Watch(args) => {
            let mut options = UpOptions::of_services(args.services.names);
            (options.watch, options.output.is_silent) = (true, args.quiet);
            Box::pin(up::run_with(client, project, options)).await
        }
        ComposeCommand::Down(mut options) => {
            options.conventions = conventions;
            Box::pin(down::run_with(client, project, &options)).await
        }
        ComposeCommand::Config(args) => config::run(client, project, &args),
        ComposeCommand::Ls(args) => lists::projects(client, &args).await,
        ComposeCommand::Version(args) => {
            let name = if args.short { "" } else { "Shoal Compose version " };
            print(&format!("{name}{}\n", env!("CARGO_PKG_VERSION")))
        }
        ComposeCommand::Ps(args) => lists::containers(open().await?, &args).await,
        ComposeCommand::Images(args) => lists::images(open().await?, &args).await,
        ComposeCommand::Logs(args) => Box::pin(logs::run(open().await?, args)).await,
        ComposeCommand::Exec(args) => Box::pin(access::exec(change(None).await?, args)).await,
        ComposeCommand::Cp(args) => Box::pin(access::copy(change(None).await?, args)).await,
        ComposeCommand::Top(services) => access::top(open().await?, &services).await,
        ComposeCommand::Port(args) => access::port(open().await?, &args).await,
        ComposeCommand::Pause(services) => access::freeze(change(None).await?, &services, true).await,
        ComposeCommand::Unpause(services) => access::freeze(change(None).await?, &services, false).await,
        ComposeCommand::Run(args) => Box::pin(run::run(change(Some(args.force)).await?, *args)).await,
        ComposeCommand::Build(args) => Box::pin(images::build(open().await?, args)).await,
        ComposeCommand::Pull(args) => images::pull(open().await?, &args).await,
        ComposeCommand::Push(args) => images::push(open().await?, &args).await,
        ComposeCommand::Start(args) => lifecycle::start(change(Some(args.force)).await?, &args).await,
        ComposeCommand::Stop(args) => lifecycle::stop(change(Some(args.force)).await?, &args).await,
        ComposeCommand::Restart(args) => {
            Box::pin(lifecycle::restart(change(Some(args.force)).await?, &args)).await
        }
        ComposeCommand::Kill(args) => lifecycle::kill(change(Some(args.force)).await?, &args).await,
        ComposeCommand::Rm(args) => Box::pin(lifecycle::rm(change(None).await?, &args)).await,
        ComposeCommand::Scale(args) => {
            Box::pin(lifecycle::scale(change(Some(args.force)).await?, args)).await
        }
        ComposeCommand::Wait(args) if args.down_project => {
            Box::pin(lifecycle::wait(change(None).await?, &args)).await
        }
        ComposeCommand::Wait(args) => Box::pin(lifecycle::wait(open().await?, &args)).await,
    }
}
