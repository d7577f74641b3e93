//! The command line as a tree: nouns, their verbs, and the flags that every command takes.
//!
//! Parsed by `main`, carried out by `verb`. Nothing is read or asked here.

use crate::{connect::HostArgs, verb};
use clap::{CommandFactory, Parser, Subcommand};
use std::ffi::OsString;

/// Runs compose-style stacks on one machine or many.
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
    #[command(subcommand)]
    pub(crate) command: Command,
}

// `defer`, here and in the verbs: only the flags of the command that is called are prepared.
#[derive(Clone, Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Run a one-node cluster on this machine
    #[command(subcommand)]
    Dev(verb::dev::Verb),
    /// Manage the cluster
    #[command(subcommand)]
    Cluster(verb::cluster::Verb),
    /// Manage contexts: clusters that you reach by name
    #[command(subcommand)]
    Context(verb::context::Verb),
    /// Manage services
    #[command(subcommand)]
    Service(verb::service::Verb),
    /// Manage stacks: the services of compose files
    #[command(subcommand)]
    Stack(verb::stack::Verb),
    /// Manage networks
    #[command(subcommand)]
    Network(verb::network::Verb),
    /// Manage secrets
    #[command(subcommand)]
    Secret(verb::payload::Verb<verb::payload::Secret>),
    /// Manage configs
    #[command(subcommand)]
    Config(verb::payload::Verb<verb::payload::Config>),
    /// Manage nodes
    #[command(subcommand)]
    Node(verb::node::Verb),
    /// Manage users and their client certificates
    #[command(subcommand)]
    User(verb::user::Verb),
    /// Build an image from a Dockerfile
    Build(Box<verb::build::BuildArgs>),
    /// Manage a node's build cache
    Builder(verb::builder::Builder),
    /// Manage a node's images
    Image(verb::image::Images),
    /// List a node's images
    Images(verb::OnNode<verb::image::ls::LsArgs>),
    /// Pull an image from a registry
    Pull(verb::OnNode<verb::image::pull::PullArgs>),
    /// Push an image to its registry
    Push(verb::OnNode<verb::image::push::PushArgs>),
    /// Give an image another name
    Tag(verb::OnNode<verb::image::tag::TagArgs>),
    /// Remove images
    Rmi(verb::OnNode<verb::image::rm::RmArgs>),
    /// Log in to a registry
    Login(verb::login::LoginArgs),
    /// Log out from a registry
    Logout(verb::logout::LogoutArgs),
    /// Manage a node's volumes
    Volume(verb::volume::Volumes),
    /// Show and free the disk space of a node
    System(verb::system::System),
    /// List a node's containers
    Ps(verb::ps::PsArgs),
    /// Fetch the logs of a task
    Logs(verb::logs::LogsArgs),
    /// Show what happens in the cluster as it happens
    Events(verb::events::EventsArgs),
    /// Create and run a new container from an image
    Run(Box<verb::run::RunArgs>),
    /// Create a new container without starting it
    Create(Box<verb::run::CreateArgs>),
    /// Start one or more stopped containers
    Start(verb::container::StartArgs),
    /// Stop one or more running containers
    Stop(verb::container::StopArgs),
    /// Restart one or more containers
    Restart(verb::container::StopArgs),
    /// Rename a container
    Rename(verb::container::RenameArgs),
    /// Remove one or more containers, with everything that they wrote
    Rm(verb::container::RmArgs),
    /// Block until one or more containers stop, then print their exit codes
    Wait(verb::container::WaitArgs),
    /// Update the configuration of one or more containers
    Update(verb::container::UpdateArgs),
    /// List the port mappings of a container
    Port(verb::container::PortArgs),
    /// Attach standard input, output and error to a running container
    Attach(verb::attach::AttachArgs),
    /// Execute a command in a running container
    Exec(verb::exec::ExecArgs),
    /// Send a signal to running containers (SIGKILL if none is named)
    Kill(verb::kill::KillArgs),
    /// Pause all processes of containers
    Pause(verb::pause::PauseArgs),
    /// Let paused containers go on
    Unpause(verb::pause::PauseArgs),
    /// Display the processes of a container
    Top(verb::top::TopArgs),
    /// Display what containers use, as it changes
    Stats(verb::stats::StatsArgs),
    /// Copy files between a container and this machine
    #[command(long_about = verb::cp::LONG_ABOUT)]
    Cp(verb::cp::CpArgs),
    /// List what a container changed of its image's files
    Diff(verb::diff::DiffArgs),
    /// Create an image from a container's changes
    Commit(verb::commit::CommitArgs),
    /// Write a container's files as a tar archive
    Export(verb::export::ExportArgs),
    /// Display detailed information on tasks, services, nodes or networks
    Inspect(verb::inspect::InspectArgs),
    /// Show a summary of a node
    Info(verb::OnNode<verb::info::InfoArgs>),
    /// Show the versions of the client and the daemon
    Version(verb::version::VersionArgs),
    /// Generate the completion script for a shell
    Completion(verb::completion::CompletionArgs),
}

/// Is it `run` that these words ask for, whatever else is wrong with them?
pub(crate) fn is_run(words: impl IntoIterator<Item = OsString>) -> bool {
    let matches = Arguments::command()
        .ignore_errors(true)
        .try_get_matches_from(words);
    matches.is_ok_and(|matches| matches.subcommand_name() == Some("run"))
}

#[cfg(test)]
mod documentation;
#[cfg(test)]
mod golden;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tree_is_sound() {
        Arguments::command().debug_assert();
    }

    /// The comment of deferred flags would take the place of their command's description, if it began with `///`.
    #[test]
    fn deferred_flags_leave_descriptions_alone() {
        let described =
            |command: &clap::Command| (command.get_about().cloned(), command.get_long_about().cloned());
        let mut open = vec![Arguments::command()];
        while let Some(mut command) = open.pop() {
            let before = described(&command);
            // Builds this command, and unlike `build` none below it.
            command.render_usage();
            assert_eq!(described(&command), before, "{}", command.get_name());
            open.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn usage_errors_and_what_people_type() {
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
    fn shortcuts_for_images_and_info() {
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
    fn events_and_logs() {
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
    fn secrets_configs_and_isolation() {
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
    fn members_of_a_cluster() {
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
    fn ways_into_a_container() {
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
            ("top", false),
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
    fn a_wrong_run_is_told_from_other_errors() {
        for (line, expect) in [
            ("run", true),
            ("run --nonsense img", true),
            ("-H /run/x.sock run -v x:y img", true),
            ("exec run", false),
            ("service create --name run", false),
            ("--nonsense", false),
        ] {
            let words = ["shoal"].into_iter().chain(line.split(' '));
            assert_eq!(is_run(words.map(OsString::from)), expect, "{line}");
        }
    }

    #[track_caller]
    fn check(line: &str, valid: bool) {
        let words = ["shoal"].into_iter().chain(line.split(' '));
        let parsed = Arguments::try_parse_from(crate::argv::separated(words.map(OsString::from)));
        assert_eq!(parsed.is_ok(), valid, "{line}: {parsed:?}");
    }
}
