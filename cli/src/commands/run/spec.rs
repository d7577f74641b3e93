//! The flags of `run` and `create`, and their conversion to a service spec.
//!
//! Flags shared with `docker run` have the same meaning.

use crate::{
    complete::{Names, names},
    spec::{
        CommandLine, CreateLists, HealthFlags, IsolationFlags, LogFlags, parse_command_line, parse_volume,
        random_container_name,
    },
    terminal::DetachKeys,
    units::parse_cpus,
};
use shoal_core::model::syntax::{RestartError, RestartMode, parse_restart, parse_tmpfs};
use shoal_core::model::{
    Bytes, CpuNanos, EndpointMode, Mode, Mount, MountSource, RestartPolicy, ServiceSpec, TaskSpec,
};
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
    time::Duration,
};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Run the container in the background and print its ID
    #[arg(short, long)]
    pub(super) detach: bool,
    /// Override the key sequence for detaching a container
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    pub(super) detach_keys: DetachKeys,
    #[command(flatten)]
    pub(super) container: CreateArgs,
}

// The container flags shared by `run` and `create`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Assign a name to the container (random by default)
    #[arg(long)]
    name: Option<String>,
    /// Node to run on, by hostname or ID (default: the connected daemon's node, if suitable)
    #[arg(long, value_name = "NODE", add = names(Names::Nodes))]
    pub(super) node: Option<String>,
    /// Automatically remove the container when it exits
    #[arg(long)]
    pub(super) rm: bool,
    /// Restart policy to apply when the container exits: no, on-failure[:MAX], always or unless-stopped
    #[arg(long, value_name = "POLICY", default_value = "no", conflicts_with = "rm")]
    pub(super) restart: RestartArg,
    /// Keep STDIN open
    #[arg(short, long)]
    pub(super) interactive: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    pub(super) tty: bool,
    /// Bind mount a host path or a volume: SOURCE:TARGET[:ro]
    #[arg(short, long, value_name = "VOLUME", value_parser = parse_volume)]
    volume: Vec<Mount>,
    /// Volume driver for the volumes of --volume
    #[arg(long, value_name = "DRIVER")]
    volume_driver: Option<String>,
    /// Mount a tmpfs directory: PATH[:size=64m,mode=1777,…]
    #[arg(long, value_name = "PATH", value_parser = parse_tmpfs)]
    tmpfs: Vec<Mount>,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long)]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "DIRECTORY")]
    workdir: Option<String>,
    /// Overwrite the default ENTRYPOINT of the image
    #[arg(long, value_name = "COMMAND", value_parser = parse_command_line)]
    entrypoint: Option<CommandLine>,
    /// Container hostname
    #[arg(long)]
    hostname: Option<String>,
    /// Container NIS domain name
    #[arg(long, value_name = "DOMAIN")]
    domainname: Option<String>,
    /// IPv4 address in the network given with --network (e.g., 172.30.100.104)
    #[arg(long, value_name = "ADDRESS", requires = "network")]
    ip: Option<Ipv4Addr>,
    /// IPv6 address in the network given with --network (e.g., 2001:db8::33)
    #[arg(long, value_name = "ADDRESS", requires = "network")]
    ip6: Option<Ipv6Addr>,
    /// Add an alias for the container in the networks given with --network
    #[arg(long, value_name = "NAME", requires = "network")]
    network_alias: Vec<String>,
    /// Run an init inside the container that forwards signals and reaps processes
    #[arg(long)]
    init: bool,
    /// Mount the container's root filesystem as read only
    #[arg(long)]
    read_only: bool,
    /// Memory limit
    #[arg(short, long, value_name = "BYTES")]
    memory: Option<Bytes>,
    /// Number of CPUs
    #[arg(long, value_parser = parse_cpus)]
    cpus: Option<CpuNanos>,
    /// Limit the number of processes (0 = the cluster's default, -1 = unlimited)
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..))]
    pids_limit: Option<i64>,
    /// OOM-killer priority (-1000 to 1000)
    #[arg(long, value_name = "NUMBER", default_value = "0", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    oom_score_adj: i32,
    /// Signal to stop the container
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// Seconds to wait for the container to stop before killing it
    #[arg(long, value_name = "SECONDS")]
    stop_timeout: Option<u64>,
    #[command(flatten)]
    isolation: IsolationFlags,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    pub(super) log: LogFlags,
    #[command(flatten)]
    pub(super) lists: CreateLists,
    /// Image to run
    #[arg(add = names(Names::Images))]
    image: String,
    /// Command to run instead of the image's default
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

/// Builds the service spec of a standalone container. `env` comes from env files; flags override it.
pub(super) fn build_spec(args: CreateArgs, env: BTreeMap<String, String>) -> Result<ServiceSpec, String> {
    let mut spec = ServiceSpec {
        name: args.name.unwrap_or_else(random_container_name),
        labels: BTreeMap::new(),
        mode: Mode::Replicated { replicas: 1 },
        task: TaskSpec {
            restart: args.restart.policy,
            ..TaskSpec::default()
        },
        ports: Vec::new(),
        // The container's name resolves to its own address, not to a VIP.
        endpoint_mode: EndpointMode::DnsRoundRobin,
        ..ServiceSpec::default()
    };
    spec.task.container.env = env;
    args.lists.apply(&mut spec, &|name| std::env::var(name).ok())?;
    if args.ip.is_some() || args.ip6.is_some() {
        let network = spec.task.networks.first_mut();
        let network = network.ok_or(
            "--ip: bridge, host and none give no addresses to choose; name a network that you created",
        )?;
        network.addresses.v4 = args.ip.or(network.addresses.v4);
        network.addresses.v6 = args.ip6.or(network.addresses.v6);
    }
    if !args.network_alias.is_empty() && spec.task.networks.is_empty() {
        return Err(
            "--network-alias: bridge, host and none have no names; name a network that you created"
                .to_owned(),
        );
    }
    for network in &mut spec.task.networks {
        network.aliases.extend_from_slice(&args.network_alias);
    }
    args.health.apply(&mut spec);
    let container = &mut spec.task.container;
    container.image = args.image;
    container.args = (!args.command.is_empty()).then_some(args.command);
    container.command = args
        .entrypoint
        .map(|CommandLine(words)| words)
        .filter(|words| !words.is_empty());
    container.user = args.user;
    container.workdir = args.workdir;
    container.hostname = args.hostname;
    container.domainname = args.domainname;
    container.init = args.init;
    container.read_only = args.read_only;
    container.tty = args.tty;
    container.stdin_open = args.interactive;
    container.limits.memory = args.memory;
    container.limits.cpu = args.cpus;
    container.limits.pids = args
        .pids_limit
        .and_then(shoal_core::model::Limits::pids_from_number);
    container.oom_score_adj = args.oom_score_adj;
    args.isolation.apply(container);
    args.log.apply(container);
    let volumes = with_driver(args.volume, args.volume_driver.as_deref());
    crate::spec::add_mounts(&mut container.mounts, volumes.into_iter().chain(args.tmpfs))?;
    container.stop_signal = args.stop_signal;
    container.stop_grace = args.stop_timeout.map(Duration::from_secs);
    if args.rm {
        spec.lifecycle.is_removed_at_end = true;
    }
    Ok(spec)
}

/// Sets the driver of the volumes among `mounts`. Specs leave the name of `local` empty.
fn with_driver(mut mounts: Vec<Mount>, name: Option<&str>) -> Vec<Mount> {
    let plugin = name.filter(|name| *name != "local");
    for mount in &mut mounts {
        if let (MountSource::Volume { driver, .. }, Some(plugin)) = (&mut mount.source, plugin) {
            plugin.clone_into(&mut driver.name);
        }
    }
    mounts
}

/// A restart policy in Docker's syntax.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestartArg {
    pub(crate) policy: RestartPolicy,
    pub(crate) unless_stopped: bool,
}

impl FromStr for RestartArg {
    type Err = RestartError;

    fn from_str(text: &str) -> Result<Self, RestartError> {
        let (mode, max_attempts) = parse_restart(if text.is_empty() { "no" } else { text })?;
        Ok(Self {
            policy: RestartPolicy {
                condition: mode.condition(),
                max_attempts,
                ..RestartPolicy::default()
            },
            unless_stopped: mode == RestartMode::UnlessStopped,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use shoal_core::model::{MountSource, RestartCondition};

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CreateArgs,
    }

    fn spec_of(line: &str) -> Result<ServiceSpec, String> {
        let words = ["run"].into_iter().chain(line.split(' '));
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        build_spec(line.args, BTreeMap::from([("A".to_owned(), "file".to_owned())]))
    }

    #[test]
    fn container_is_single_task_service() {
        let spec = spec_of("--rm -ti --name me -e B=2 -v data:/data:ro -v ./x:/x -v /anon --network front -p 8080:80 -m 64m img sh -c ls").unwrap();
        let container = &spec.task.container;
        assert_eq!(spec.name, "me");
        assert_eq!(spec.mode, Mode::Replicated { replicas: 1 });
        assert_eq!(spec.task.restart.condition, RestartCondition::None);
        assert!(container.tty && container.stdin_open);
        assert!(spec.lifecycle.is_removed_at_end);
        assert_eq!(
            container.args,
            Some(["sh", "-c", "ls"].map(str::to_owned).to_vec())
        );
        assert_eq!(
            (container.env["A"].as_str(), container.env["B"].as_str()),
            ("file", "2")
        );
        assert_eq!(container.limits.memory, Some(Bytes(64 << 20)));
        assert_eq!(spec.task.networks[0].network, "front");
        assert_eq!(spec.ports[0].published, 8080);
        let fixed = spec_of("--network front --ip 10.0.0.5 img").unwrap();
        let address = fixed.task.networks[0].addresses.v4;
        assert_eq!(address, Some(Ipv4Addr::new(10, 0, 0, 5)));
        let [data, bind, anonymous] = container.mounts.as_slice() else {
            panic!("{:?}", container.mounts)
        };
        assert!(data.read_only && !bind.read_only);
        assert!(matches!(&data.source, MountSource::Volume { name: Some(name), .. } if name == "data"));
        assert!(
            matches!(&bind.source, MountSource::Bind { path, create: true, .. } if path.starts_with('/'))
        );
        assert!(matches!(
            &anonymous.source,
            MountSource::Volume { name: None, .. }
        ));
        assert!(spec_of("img").unwrap().name.starts_with("run-"));
    }

    #[test]
    fn parses_health_log_limit_and_alias_flags() {
        let spec = spec_of(
            "--health-cmd true --health-retries 2 --log-opt max-file=3 --pids-limit 9 --oom-score-adj -5 \
             --tmpfs /run:size=1m --network front --network-alias db img",
        );
        let task = spec.unwrap().task;
        let container = &task.container;
        assert_eq!(container.health.as_ref().unwrap().retries, Some(2));
        assert_eq!(container.log.max_files, Some(3));
        assert_eq!((container.limits.pids, container.oom_score_adj), (Some(9), -5));
        let size = Some(Bytes(1 << 20));
        assert_eq!(
            container.mounts[0].source,
            MountSource::Tmpfs { size, mode: None }
        );
        assert_eq!(task.networks[0].aliases, ["db"]);
        let plain = spec_of("--pids-limit -1 img").unwrap().task.container;
        assert_eq!((plain.limits.pids, plain.health), (Some(0), None));
    }

    #[test]
    fn parses_restart_policies() {
        for (word, condition, max) in [
            ("no", RestartCondition::None, None),
            ("on-failure", RestartCondition::OnFailure, None),
            ("on-failure:3", RestartCondition::OnFailure, Some(3)),
            ("always", RestartCondition::Any, None),
            ("unless-stopped", RestartCondition::Any, None),
        ] {
            let read: RestartArg = word.parse().unwrap();
            let found = (read.policy.condition, read.policy.max_attempts);
            assert_eq!(found, (condition, max), "{word}");
            assert_eq!(read.unless_stopped, word == "unless-stopped");
        }
        for wrong in ["always:3", "on-failure:x", "sometimes"] {
            assert!(wrong.parse::<RestartArg>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn rejects_invalid_flags() {
        for (line, expect) in [
            ("-v x:y img", "expected SOURCE:TARGET"),
            ("--ip 10.0.0.5 img", "--network"),
            ("--network host --ip 10.0.0.5 img", "no addresses to choose"),
            ("--network bridge --ip 10.0.0.5 img", "no addresses to choose"),
            ("--network bridge --network-alias a img", "have no names"),
            ("-v /a:/b:/c img", "expected SOURCE:TARGET"),
            ("--network none --network-alias a img", "have no names"),
            ("--tmpfs /x:huge img", "\"huge\" is not supported"),
            ("-v :/b img", "expected SOURCE:TARGET"),
            ("-v a:/x -v b:/x img", "/x is mounted twice"),
        ] {
            let error = spec_of(line).unwrap_err();
            assert!(error.contains(expect), "{line}: {error}");
        }
    }
}
