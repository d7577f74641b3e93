//! The raw command-line arguments of `shoald`, without defaults or validation.
//!
//! Every flag has an environment variable and, except for `--config`, a key in the settings file.

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use shoal_core::model::Bytes;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The Shoal node daemon.
///
/// Flags override environment variables, which override the settings file.
#[derive(Clone, Debug, Default, Parser)]
#[command(name = "shoald", version, about)]
pub struct NodeArgs {
    /// Run a local single-node cluster, created on the first start and resumed on later ones.
    ///
    /// It listens only on 127.0.0.1 and its socket, and keeps its state separate from that of an installed
    /// node. It ignores that node's settings: a settings file is read only if given with --config, and
    /// SHOAL_LISTEN and SHOAL_ADVERTISE have no effect.
    #[arg(long, global = true, env = "SHOAL_DEV", value_parser = clap::builder::BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub dev: Option<bool>,

    /// Settings file [default: /etc/shoal/shoald.toml if it exists, with --dev none]
    #[arg(long, global = true, env = "SHOAL_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Directory for persistent state [default: /var/lib/shoal, with --dev /var/lib/shoal-dev]
    #[arg(long, global = true, env = "SHOAL_STATE_DIR", value_name = "DIR")]
    pub state_dir: Option<PathBuf>,

    /// Directory for runtime files [default: /run/shoal, with --dev /run/shoal-dev]
    #[arg(long, global = true, env = "SHOAL_RUN_DIR", value_name = "DIR")]
    pub run_dir: Option<PathBuf>,

    /// Listen address of a manager [default: 0.0.0.0:2377, with --dev 127.0.0.1 and a free port]
    #[arg(long, env = "SHOAL_LISTEN", value_name = "ADDRESS:PORT")]
    pub listen: Option<SocketAddr>,

    /// Address or network interface advertised to other nodes [default: the listen address]
    #[arg(long, env = "SHOAL_ADVERTISE", value_name = "ADDRESS[:PORT]")]
    pub advertise: Option<String>,

    /// Address on which to serve Prometheus metrics at /metrics, over plain HTTP without authentication, such
    /// as 127.0.0.1:9323 [default: disabled]
    #[arg(long, env = "SHOAL_METRICS_ADDRESS", value_name = "ADDRESS:PORT")]
    pub metrics_address: Option<SocketAddr>,

    #[command(flatten)]
    pub registries: RegistryArgs,

    /// Log level: error, warn, info, debug, trace, or tracing EnvFilter directives [default: info]
    #[arg(long, env = "SHOAL_LOG", value_name = "LEVEL")]
    pub log_level: Option<String>,

    /// Write logs as JSON
    #[arg(long, env = "SHOAL_LOG_JSON", value_parser = clap::builder::BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub log_json: Option<bool>,

    /// Remount cgroup2 with favordynmods so that containers start faster; affects the whole host
    #[arg(long, env = "SHOAL_FAVORDYNMODS", value_parser = clap::builder::BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub favordynmods: Option<bool>,

    /// Memory that tasks must leave to Shoal and the host, or 0 for none [default: 5%, from 256m to 4g]
    #[arg(long, env = "SHOAL_RESERVED_MEMORY", value_name = "SIZE")]
    pub reserved_memory: Option<Bytes>,

    /// Path to shoal-shim [default: next to shoald, or in ../libexec/shoal]
    #[arg(long, global = true, env = "SHOAL_SHIM", value_name = "FILE")]
    pub shim: Option<PathBuf>,

    /// Path to shoal-spawn [default: next to shoald, or in ../libexec/shoal]
    #[arg(long, global = true, env = "SHOAL_SPAWN", value_name = "FILE")]
    pub spawn: Option<PathBuf>,

    /// Path to shoal-net [default: next to shoald, or in ../libexec/shoal]
    #[arg(long, global = true, env = "SHOAL_NET", value_name = "FILE")]
    pub net: Option<PathBuf>,

    /// Path to shoal-docker [default: next to shoald, or in ../libexec/shoal]
    #[arg(long, global = true, env = "SHOAL_DOCKER", value_name = "FILE")]
    pub docker: Option<PathBuf>,

    /// Path to shoal-data [default: next to shoald, or in ../libexec/shoal]
    #[arg(long, global = true, env = "SHOAL_DATA_HELPER", value_name = "FILE")]
    pub data_helper: Option<PathBuf>,
    /// Path to shoal-http [default: next to shoald, or in ../libexec/shoal]
    #[arg(long, global = true, env = "SHOAL_HTTP_HELPER", value_name = "FILE")]
    pub http_helper: Option<PathBuf>,

    /// Serve the Docker API on docker.sock in the run directory [default: true]
    #[arg(long, env = "SHOAL_DOCKER_API", value_parser = clap::builder::BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub docker_api: Option<bool>,

    /// Serve a read-only Docker API on docker-read.sock in the run directory [default: false]
    #[arg(long, env = "SHOAL_DOCKER_READ_API", value_parser = clap::builder::BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub docker_read_api: Option<bool>,

    /// Serve the Docker API to remote clients on this address, with mutual TLS [default: disabled]
    #[arg(long, env = "SHOAL_DOCKER_LISTEN", value_name = "IP:PORT")]
    pub docker_listen: Option<SocketAddr>,

    /// Directory with ca.pem, cert.pem and key.pem for --docker-listen [default: /etc/shoal/docker]
    #[arg(long, env = "SHOAL_DOCKER_CERTS_DIR", value_name = "DIR")]
    pub docker_certs_dir: Option<PathBuf>,

    /// Node label, available to constraints and spread preferences as engine.labels.KEY; may be repeated
    /// [default: none]
    #[arg(
        long = "label",
        env = "SHOAL_LABELS",
        value_name = "KEY=VALUE",
        value_delimiter = ','
    )]
    pub labels: Vec<String>,

    /// Generic resource that services can reserve on this node, KIND=COUNT or KIND=NAME; may be repeated
    /// [default: none]
    #[arg(
        long = "generic-resource",
        alias = "node-generic-resource",
        env = "SHOAL_GENERIC_RESOURCES",
        value_name = "KIND=VALUE",
        value_delimiter = ','
    )]
    pub generic_resources: Vec<String>,

    /// Directory with CDI device specifications; may be repeated, later directories take precedence [default:
    /// /etc/cdi and /var/run/cdi]
    #[arg(
        long = "cdi-spec-dir",
        env = "SHOAL_CDI_SPEC_DIRS",
        value_name = "DIR",
        value_delimiter = ','
    )]
    pub cdi_spec_dirs: Vec<PathBuf>,

    /// Host port that containers may reach through host-gateway, or all; may be repeated [default: none]
    #[arg(
        long = "open-host-port",
        env = "SHOAL_OPEN_HOST_PORTS",
        value_name = "PORT[/tcp|/udp]",
        value_delimiter = ','
    )]
    pub open_host_ports: Vec<String>,

    /// IPv4 address pool for network subnets, used when this node creates a cluster; may be repeated
    /// [default: an unused range]
    #[arg(
        long = "default-addr-pool",
        env = "SHOAL_DEFAULT_ADDR_POOLS",
        value_name = "CIDR",
        value_delimiter = ','
    )]
    pub default_addr_pools: Vec<String>,

    /// Prefix length of the subnets allocated from the IPv4 address pool [default: 22]
    #[arg(long, env = "SHOAL_DEFAULT_ADDR_POOL_MASK_LENGTH", value_name = "LENGTH")]
    pub default_addr_pool_mask_length: Option<u8>,

    /// IPv6 address pool (a /48) for network subnets [default: random]
    #[arg(long, env = "SHOAL_DEFAULT_ADDR_POOL_IPV6", value_name = "CIDR")]
    pub default_addr_pool_ipv6: Option<String>,

    #[command(flatten)]
    pub images: ImageArgs,

    #[command(flatten)]
    pub logs: LogArgs,

    /// The settings that were set by environment variable rather than by flag.
    #[arg(skip)]
    pub ambient: FromEnv,

    #[command(subcommand)]
    pub command: Option<NodeCommand>,
}

/// Registry access options.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct RegistryArgs {
    /// Allow plain HTTP and unverified certificates for a registry or address range; may be repeated
    #[arg(
        long = "insecure-registry",
        env = "SHOAL_INSECURE_REGISTRIES",
        value_name = "HOST[:PORT]|CIDR",
        value_delimiter = ','
    )]
    pub insecure: Vec<String>,

    /// Mirror to try before a registry (Docker Hub if none is named); may be repeated
    #[arg(
        long = "registry-mirror",
        env = "SHOAL_REGISTRY_MIRRORS",
        value_name = "[REGISTRY=]URL",
        value_delimiter = ','
    )]
    pub mirrors: Vec<String>,

    /// Directory with registry certificates in HOST[:PORT] subdirectories; may be repeated, the first match
    /// is used [default: /etc/shoal/certs.d and /etc/docker/certs.d]
    #[arg(
        long = "registry-certs-dir",
        env = "SHOAL_REGISTRY_CERTS_DIRS",
        value_name = "DIR",
        value_delimiter = ','
    )]
    pub certs_dirs: Vec<PathBuf>,
}

/// Image garbage collection options.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct ImageArgs {
    /// Disk usage above which unused images are removed; 100 disables removal [default: 85]
    #[arg(
        long = "image-gc-high-threshold",
        env = "SHOAL_IMAGE_GC_HIGH_THRESHOLD",
        value_name = "PERCENT"
    )]
    pub high: Option<u8>,

    /// Disk usage at which the removal of unused images stops [default: 80]
    #[arg(
        long = "image-gc-low-threshold",
        env = "SHOAL_IMAGE_GC_LOW_THRESHOLD",
        value_name = "PERCENT"
    )]
    pub low: Option<u8>,

    /// Keep images that were used within this many seconds [default: 120]
    #[arg(
        long = "image-gc-min-age",
        env = "SHOAL_IMAGE_GC_MIN_AGE",
        value_name = "SECONDS"
    )]
    pub min_age: Option<u64>,
}

/// The retention of containers' logs.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct LogArgs {
    /// Keep the logs of containers for this many days [default: 7]
    #[arg(long = "keep-logs-days", env = "SHOAL_KEEP_LOGS_DAYS", value_name = "DAYS")]
    pub days: Option<u16>,

    /// Share of the disk that the logs of containers may take [default: 5]
    #[arg(
        long = "keep-logs-percent",
        env = "SHOAL_KEEP_LOGS_PERCENT",
        value_name = "PERCENT"
    )]
    pub percent: Option<u8>,
}

/// Records which settings came from the environment. `--dev` ignores these, because the environment may be
/// meant for an installed node.
#[derive(Clone, Copy, Debug, Default)]
pub struct FromEnv {
    pub listen: bool,
    pub advertise: bool,
}

impl NodeArgs {
    /// Parses this process's command line. Exits on a usage error or `--help`.
    pub fn parse_process_args() -> Self {
        let matches = Self::command().get_matches();
        Self::from_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let from_env = |id| matches.value_source(id) == Some(ValueSource::EnvVariable);
        Ok(Self {
            ambient: FromEnv {
                listen: from_env("listen"),
                advertise: from_env("advertise"),
            },
            ..Self::from_arg_matches(matches)?
        })
    }
}

/// Subcommands that run instead of the daemon.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeCommand {
    /// Stop all containers of a stopped daemon and clean up its runtime state.
    ///
    /// Fails while the daemon is running. Images, volumes and cluster state are kept unless --purge is given.
    Down {
        /// Also remove the state directory: images, volumes, logs and cluster state
        #[arg(long)]
        purge: bool,
    },
    /// List the crash points of a test build, one per line.
    #[command(hide = true)]
    CrashPoints,
    /// Keep the namespaces and the uplink of a rootless cluster.
    #[command(hide = true)]
    HoldNamespaces {
        #[arg(id = "directory")]
        run_dir: PathBuf,
    },
    /// Write the man pages to an existing directory.
    #[command(hide = true)]
    GenerateMan { dir: PathBuf },
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    /// Set in the child process that runs the test with `SHOAL_LISTEN` in its environment.
    const CHILD_ENV: &str = "SHOAL_TEST_AMBIENT";

    #[test]
    fn what_the_environment_says_is_known_as_such() {
        let read = |words: &[&str]| {
            let matches = NodeArgs::command().get_matches_from([&["shoald"], words].concat());
            let args = NodeArgs::from_matches(&matches).unwrap();
            (args.listen.map(|listen| listen.port()), args.ambient.listen)
        };
        if std::env::var_os(CHILD_ENV).is_some() {
            assert_eq!(read(&[]), (Some(7), true));
            assert_eq!(read(&["--listen", "127.0.0.1:8"]), (Some(8), false));
            return;
        }
        let output = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "args::tests::what_the_environment_says_is_known_as_such",
            ])
            .env(CHILD_ENV, "1")
            .env("SHOAL_LISTEN", "127.0.0.1:7")
            .output()
            .unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
    }
}
