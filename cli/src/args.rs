//! The command tree and the global flags.
//!
//! `main` parses it and `commands` executes it. Nothing here does I/O.

pub(crate) mod examples;
pub(crate) mod groups;

use crate::{commands, connect::HostArgs};
use clap::{CommandFactory, Parser, Subcommand};
use std::ffi::OsString;

/// Run Compose stacks on one machine or a cluster
#[derive(Clone, Debug, Parser)]
#[command(
    name = "shoal",
    version,
    propagate_version = false,
    disable_help_subcommand = true,
    max_term_width = 100
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) host: HostArgs,
    #[command(flatten)]
    pub(crate) journal: crate::journal::JournalArgs,
    #[command(subcommand)]
    pub(crate) command: Command,
}

// With `defer`, here and in the subcommands, clap builds the flags of the invoked command only.
#[derive(Clone, Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Build and deploy the project in this folder, locally or with --to TARGET
    Up(Box<commands::stack::up::UpArgs>),
    /// Remove the project in this folder, locally or with --to TARGET
    Down(commands::stack::down::DownArgs),
    /// Run the commands of Docker Compose, locally or with --to TARGET
    Compose(Box<commands::stack::compose::ComposeCommandArgs>),
    /// Run a one-node cluster on this machine
    #[command(subcommand)]
    Dev(commands::dev::DevCommand),
    /// Set up servers and manage the cluster
    #[command(subcommand)]
    Cluster(commands::cluster::ClusterCommand),
    /// Manage contexts (named connections to clusters)
    #[command(subcommand)]
    Context(commands::context::ContextCommand),
    /// Manage services
    #[command(subcommand)]
    Service(commands::service::ServiceCommand),
    /// Manage stacks deployed from Compose files
    #[command(subcommand)]
    Stack(commands::stack::StackCommand),
    /// Manage networks
    #[command(subcommand)]
    Network(commands::network::NetworkCommand),
    /// Manage secrets
    #[command(subcommand)]
    Secret(commands::payload::PayloadCommand<commands::payload::Secret>),
    /// Manage configs
    #[command(subcommand)]
    Config(commands::payload::PayloadCommand<commands::payload::Config>),
    /// Manage nodes
    #[command(subcommand)]
    Node(commands::node::NodeCommand),
    /// List and run jobs, and control their schedules
    #[command(subcommand)]
    Job(commands::job::JobCommand),
    /// List HTTP routes and their certificates
    #[command(subcommand)]
    Route(commands::route::RouteCommand),
    /// Manage users, their rights and their client certificates
    #[command(subcommand)]
    User(commands::user::UserCommand),
    /// Manage the tokens of scripts and CI jobs
    #[command(subcommand)]
    Token(commands::token::TokenCommand),
    /// Manage floating IP addresses
    #[command(subcommand)]
    Address(commands::address::AddressCommand),
    /// List the cluster's problems; exits with 1 if there are any
    Status(crate::output::ListArgs),
    /// Send lasting problems to a webhook or by mail
    #[command(subcommand)]
    Alert(commands::alert::AlertCommand),
    /// Collect versions, problems and the daemons' logs in a tar file
    DebugBundle(commands::debug_bundle::DebugBundleArgs),
    /// Show who changed what, and which requests were refused
    Audit(commands::audit::AuditArgs),
    /// Open the cluster's dashboard in a browser
    Dashboard(commands::dashboard::DashboardArgs),
    /// Build an image from a Dockerfile
    #[command(after_help = examples::BUILD)]
    Build(Box<commands::build::BuildArgs>),
    /// Manage a node's build cache
    Builder(commands::builder::BuilderArgs),
    /// Manage a node's images
    Image(commands::image::ImageArgs),
    /// List a node's images
    Images(commands::OnNode<commands::image::ls::LsArgs>),
    /// Pull an image from a registry
    Pull(commands::OnNode<commands::image::pull::PullArgs>),
    /// Push an image to its registry
    Push(commands::OnNode<commands::image::push::PushArgs>),
    /// Create a tag that refers to an image
    Tag(commands::OnNode<commands::image::tag::TagArgs>),
    /// Remove one or more images
    Rmi(commands::OnNode<commands::image::rm::RmArgs>),
    /// Log in to a registry
    #[command(after_help = examples::LOGIN)]
    Login(commands::login::LoginArgs),
    /// Log out from a registry
    Logout(commands::logout::LogoutArgs),
    /// Manage, back up and move volumes
    Volume(commands::volume::VolumeArgs),
    /// Manage backups and their stores
    #[command(subcommand)]
    Backup(commands::backup::BackupCommand),
    /// Manage volume plugins
    #[command(subcommand)]
    Plugin(commands::plugin::PluginCommand),
    /// Show and reclaim a node's disk space
    System(commands::system::SystemArgs),
    /// List a node's containers, or the cluster's tasks
    Ps(commands::ps::PsArgs),
    /// Fetch the logs of a task
    Logs(commands::logs::LogsArgs),
    /// Stream events from the cluster
    #[command(after_help = examples::EVENTS)]
    Events(commands::events::EventsArgs),
    /// Create and run a new container from an image
    #[command(after_help = examples::RUN)]
    Run(Box<commands::run::RunArgs>),
    /// Create a new container without starting it
    Create(Box<commands::run::CreateArgs>),
    /// Start one or more stopped containers
    Start(commands::container::StartArgs),
    /// Stop one or more running containers
    Stop(commands::container::StopArgs),
    /// Restart one or more containers
    Restart(commands::container::StopArgs),
    /// Rename a container
    Rename(commands::container::RenameArgs),
    /// Remove one or more containers and their writable layers
    Rm(commands::container::RmArgs),
    /// Block until one or more containers stop, then print their exit codes
    Wait(commands::container::WaitArgs),
    /// Update the configuration of one or more containers
    Update(commands::container::UpdateArgs),
    /// List the port mappings of a container
    Port(commands::container::PortArgs),
    /// Forward local TCP ports to a service, task or container
    PortForward(commands::port_forward::PortForwardArgs),
    /// Attach standard input, output and error to a running container
    Attach(commands::attach::AttachArgs),
    /// Execute a command in a running container
    #[command(after_help = examples::EXEC)]
    Exec(commands::exec::ExecArgs),
    /// Send a signal to one or more running containers (default: SIGKILL)
    Kill(commands::kill::KillArgs),
    /// Pause all processes in one or more containers
    Pause(commands::pause::PauseArgs),
    /// Unpause all processes in one or more containers
    Unpause(commands::pause::PauseArgs),
    /// Show the cluster live, or list the processes of a container
    Top(commands::top::TopArgs),
    /// Display a live stream of container resource usage
    Stats(commands::stats::StatsArgs),
    /// Copy files between a container and the local filesystem
    #[command(long_about = commands::cp::LONG_ABOUT)]
    Cp(commands::cp::CpArgs),
    /// List changes to files and directories in a container's filesystem
    Diff(commands::diff::DiffArgs),
    /// Create an image from a container's changes
    Commit(commands::commit::CommitArgs),
    /// Export a container's filesystem as a tar archive
    Export(commands::export::ExportArgs),
    /// Display detailed information on tasks, services, nodes or networks
    Inspect(commands::inspect::InspectArgs),
    /// Display information about a node
    Info(commands::OnNode<commands::info::InfoArgs>),
    /// Show the versions of the client and the daemon
    Version(commands::version::VersionArgs),
    /// Generate the completion script for a shell
    #[command(after_help = examples::COMPLETION)]
    Completion(commands::completion::CompletionArgs),
    /// Connect standard input and output to the daemon, for ssh:// hosts
    #[cfg(unix)]
    #[command(hide = true)]
    DialStdio,
    /// Write the man pages to a directory
    #[command(hide = true)]
    GenerateMan(commands::generate_man::GenerateManArgs),
}

/// Returns `shoal` and all its commands that are not hidden, fully built and with parents first.
pub(crate) fn visible_commands() -> Vec<clap::Command> {
    fn with_descendants(command: &clap::Command) -> Vec<clap::Command> {
        let children = command.get_subcommands().filter(|child| !child.is_hide_set());
        let descendants = children.flat_map(with_descendants);
        std::iter::once(command.clone()).chain(descendants).collect()
    }
    let mut root = Arguments::command().bin_name("shoal");
    root.build();
    with_descendants(&root)
}

/// Returns whether the command line invokes `run`, even if it is otherwise invalid.
pub(crate) fn is_run(args: impl IntoIterator<Item = OsString>) -> bool {
    let matches = Arguments::command()
        .ignore_errors(true)
        .try_get_matches_from(args);
    matches.is_ok_and(|matches| matches.subcommand_name() == Some("run"))
}

#[cfg(test)]
mod documentation;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_valid() {
        Arguments::command().debug_assert();
    }

    /// Checks that no flags struct has a `///` comment: when clap builds the flags (see `defer`), that
    /// comment would replace the command's description.
    #[test]
    fn deferred_flags_keep_command_descriptions() {
        let described =
            |command: &clap::Command| (command.get_about().cloned(), command.get_long_about().cloned());
        let mut pending = vec![Arguments::command()];
        while let Some(mut command) = pending.pop() {
            let before = described(&command);
            // Rendering the usage builds this command's flags but, unlike `build`, not those of its
            // subcommands.
            command.render_usage();
            assert_eq!(described(&command), before, "{}", command.get_name());
            pending.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn parses_service_stack_and_network_commands() {
        for (line, valid) in [
            (
                "service create --name web -e A=1 -p 80:80 --mount type=tmpfs,dst=/x busybox sleep 9",
                true,
            ),
            ("service create busybox sh -c x", true),
            ("service create -p 8080:80 --network a --network b busybox", true),
            ("service create -p 8080:80/icmp busybox", false),
            ("service create -p 1-1024:1-1024 busybox", true),
            ("service update --publish-add 1-60000:1-60000 web", false),
            ("service update --publish-rm 1-60000 web", true),
            ("service create --mode replicated-job busybox", true),
            ("service create --mode job busybox", false),
            ("service create", false),
            (
                "service update --image x --env-add A=1 --env-rm B --force web",
                true,
            ),
            ("service scale web=3 db=1", true),
            ("service scale web", false),
            ("service scale web=many", false),
            ("service logs -f --tail 5 web", true),
            ("service ps -q --filter desired-state=running web", true),
            ("service ps --filter nonsense web", false),
            ("service ls --format {{.Name}}", true),
            ("service ls --format {{.Name", false),
            ("stack deploy -c a.yaml -c b.yaml app", true),
            ("stack deploy", true),
            ("stack deploy --with-registry-auth -c a.yaml app", true),
            ("login -u ada --password-stdin r.example:5000", true),
            ("login -u ada --password-stdin -p x", false),
            ("logout", true),
            ("cluster client-cert --name me -o x.toml", true),
            ("context import prod -", true),
            ("context import prod", false),
            ("context use prod", true),
            ("context use", false),
            ("service rm --detach=false web", true),
            ("stack rm --detach=maybe app", false),
            ("node update --availability drain self", true),
            ("node update --availability gone self", false),
            (
                "network create -d overlay --subnet 10.1.0.0/24 --internal back",
                true,
            ),
            ("network create --gateway nobody back", false),
            ("network create --driver weave back", false),
            ("network create", false),
            ("network ls -q --filter driver=overlay", true),
            ("network rm", false),
            ("network verify", true),
            ("cluster rotate-keys", true),
            ("cluster rotate-keys one two", true),
            (
                "service update --network-add name=a,alias=b --network-rm c web",
                true,
            ),
            ("service update --network a web", false),
            ("image load --input x.tar", true),
            ("dev up --detach", true),
            ("dev down --purge", true),
            ("-H tcp://x:1 ps", true),
            ("ps --host tcp://x:1", false),
            ("-H tcp://x:1 service create --host db:10.0.0.1 img", true),
            ("--context a -H tcp://x:1 ps", false),
            ("nonsense", false),
        ] {
            check(line, valid);
        }
    }

    #[test]
    fn parses_image_shortcuts_and_info() {
        for (line, valid) in [
            ("pull -q --node two app:1", true),
            ("push app:1", true),
            ("images -q app", true),
            ("tag app:1", false),
            ("rmi -f a b", true),
            ("info --format json", true),
        ] {
            check(line, valid);
        }
    }

    #[test]
    fn parses_events_and_logs() {
        for (line, valid) in [
            (
                "service logs --grep 5\\d\\d --since 5m --until 1m --details -t web",
                true,
            ),
            ("logs --grep (open x", false),
            ("logs --until soon x", false),
            (
                "events --since 10m --until 5m -f type=task --filter event=die",
                true,
            ),
            ("events --since yesterday", false),
            ("events --format table", false),
        ] {
            check(line, valid);
        }
    }

    #[test]
    fn parses_secret_config_and_isolation_flags() {
        for (line, valid) in [
            (
                "service create --secret x --config source=y,target=/etc/y busybox",
                true,
            ),
            ("service create --secret x,y busybox", false),
            (
                "service update --secret-rm x --secret-add source=y,target=x --config-add z web",
                true,
            ),
            ("service update --secret x web", false),
            (
                "service update --privileged=false --device-rm /dev/fuse web",
                true,
            ),
            (
                "run --privileged --pid host --ipc host --device /dev/fuse img",
                true,
            ),
            (
                "run --pid container:x --network container:x --mac-address= img",
                true,
            ),
            ("run --pid x img", false),
            ("run --mac-address 1 img", false),
            (
                "secret create -l a=b --template-driver golang token ./token",
                true,
            ),
            ("secret create token -", true),
            ("secret create --env TOKEN token", true),
            ("secret create --env TOKEN token ./token", false),
            ("secret create token", false),
            ("secret create -d vault token ./token", false),
            ("config update --label-add a=b app.yaml", true),
            ("config update app.yaml", false),
            ("config ls -q --filter name=app", true),
            ("config inspect --pretty app.yaml", true),
            ("secret rm", false),
            ("secret prune -f", true),
        ] {
            check(line, valid);
        }
    }

    #[test]
    fn parses_node_cluster_and_volume_commands() {
        for (line, valid) in [
            ("node update --role manager two", true),
            ("node demote --force two three", true),
            ("node promote", false),
            ("node rm -f two", true),
            ("node ps", true),
            ("cluster join --token x 10.0.0.1 10.0.0.2:99", true),
            ("cluster join --token x", false),
            ("cluster init --advertise-addr 10.0.0.1", true),
            ("cluster init --force-new-cluster", true),
            ("cluster init --force-new-cluster --cert-expiry 9h", false),
            ("cluster join --token x --data-path-addr eth1 10.0.0.1", true),
            ("cluster join 10.0.0.1", true),
            ("cluster update --allow-privileged=false", true),
            ("cluster update --allow-privileged", true),
            ("cluster update --dispatcher-heartbeat 5s", true),
            ("cluster update --cert-expiry 9", false),
            ("cluster update", false),
            ("cluster join-token --rotate -q worker", true),
            ("cluster join-token boss", false),
            ("cluster leave -f", true),
            ("image ls --node two", true),
            ("volume --node two ls", true),
            (
                "volume create --label a=b -o type=tmpfs -o device=tmpfs data",
                true,
            ),
            ("volume create", true),
            ("volume inspect", false),
            ("volume inspect --format {{.Mountpoint}} data", true),
            ("volume prune -af --filter label!=keep", true),
            ("ps --node two", true),
            ("image --node two save -o x.tar app:1 db", true),
            ("image save", false),
            ("image tag app:1", false),
            ("image tag app:1 r.example/app:1", true),
            ("image prune -af --filter until=24h --filter label!=keep", true),
            ("image history -H=false --no-trunc -q app:1", true),
            ("system df -v --node two", true),
            ("system df -v --format json", false),
            ("system prune -af --volumes --filter until=24h", true),
        ] {
            check(line, valid);
        }
    }

    #[test]
    fn parses_container_commands() {
        for (line, valid) in [
            (
                "run --rm -it --network front -e A=1 -v ./x:/x -p 8080:80 --name me img sh -c ls",
                true,
            ),
            ("run -ti --detach-keys ctrl-a,d img", true),
            ("run -d img", true),
            ("run --entrypoint sh img -c ls --nonsense", true),
            ("run --nonsense img", false),
            ("run -d --rm img", true),
            ("run -di img", true),
            ("run", false),
            ("run --restart on-failure:3 img", true),
            ("run --restart sometimes img", false),
            ("run --rm --restart always img", false),
            ("create --name a --node two img sh", true),
            ("create -d img", false),
            ("start -ai a", true),
            ("start", false),
            ("stop -t 3 -s INT a b", true),
            ("restart -t soon a", false),
            ("rename a", false),
            ("rm -fv a b", true),
            ("wait a", true),
            ("update --restart no -m 64m a", true),
            ("port a 80/tcp", true),
            ("attach --no-stdin web.1", true),
            ("attach --detach-keys ctrl- web.1", false),
            ("exec -it web.1 sh -c ls", true),
            ("exec web.1", false),
            ("exec -d web.1 sleep 9", true),
            ("exec -di web.1 sh", false),
            ("kill -s HUP --node two web.1 web.2", true),
            ("kill", false),
            ("pause web.1", true),
            ("unpause", false),
            ("top web.1 -o pid,comm", true),
            ("top --node two web.1 aux", true),
            ("top", true),
            ("stats", true),
            ("cp -aL web.1:/etc/hosts .", true),
            ("cp - web.1:/", true),
            ("cp web.1:/etc", false),
            ("diff web.1", true),
            (
                "commit -m x --author me -c USER=1 --pause=false web.1 app:1",
                true,
            ),
            ("commit", false),
            ("export -o x.tar web.1", true),
            ("stats --no-stream --format {{.Name}} web.1", true),
            ("stats --format {{.Name", false),
        ] {
            check(line, valid);
        }
    }

    #[test]
    fn detects_run_in_invalid_command_lines() {
        for (line, expect) in [
            ("run", true),
            ("run --nonsense img", true),
            ("-H /run/x.sock run -v x:y img", true),
            ("exec run", false),
            ("service create --name run", false),
            ("--nonsense", false),
        ] {
            let args = ["shoal"].into_iter().chain(line.split(' '));
            assert_eq!(is_run(args.map(OsString::from)), expect, "{line}");
        }
    }

    #[track_caller]
    fn check(line: &str, valid: bool) {
        let args = ["shoal"].into_iter().chain(line.split(' '));
        let parsed = Arguments::try_parse_from(crate::argv::insert_separator(args.map(OsString::from)));
        assert_eq!(parsed.is_ok(), valid, "{line}: {parsed:?}");
    }
}
