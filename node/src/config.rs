//! Node configuration. Flags override environment variables, which override the settings file and the
//! defaults.
//!
//! Everything is validated before any socket is bound, and loading has no side effects. Errors name the
//! setting and the expected value.

use crate::args::{ImageArgs, LogArgs, NodeArgs};
use crate::programs::{ProgramError, ProgramOverrides, Programs};
use serde::Deserialize;
use shoal_agent_runtime::CDI_DIRS;
use shoal_core::model::syntax::{CommentStyle, decode_with_comments};
use shoal_core::model::{Bytes, GenericAmount, GenericResources, Labels};
use shoal_core::request::validate::{self, MAX_DEVICES, MAX_GENERIC_KINDS, is_generic_kind, is_generic_name};
use shoal_images::image::{CERTS_DIRS, Proxies, RegistrySettingError, RegistrySettings};
use shoal_manager::RequestedPools;
use shoal_overlay_net::desired::Protocol;
use shoal_worker::{ImageLimits, LogRetention};
use std::collections::BTreeSet;
use std::io::Read;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

const DEFAULT_FILE: &str = "/etc/shoal/shoald.toml";
/// Maximum size of the settings file in bytes. A real one has only a few lines.
const FILE_LIMIT: u64 = 1024 * 1024;
/// Default port of managers, the same as Swarm's.
pub const PORT: u16 = 2377;
/// Maximum length of a Unix socket path on Linux, excluding the trailing NUL.
const MAX_SOCKET_PATH: usize = 107;

/// The endpoints on which the Docker API is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DockerApi {
    /// Whether to serve the full-access socket.
    pub is_enabled: bool,
    /// Whether to serve the read-only socket.
    pub is_read_only_enabled: bool,
    /// TCP address for remote clients.
    pub listen: Option<SocketAddr>,
    /// Directory with the TLS certificates for `listen`.
    pub certs_dir: PathBuf,
}

impl DockerApi {
    fn from_settings(args: &NodeArgs, file: &SettingsFile) -> Self {
        let certs_dir = args.docker_certs_dir.as_ref().or(file.docker_certs_dir.as_ref());
        Self {
            is_enabled: args.docker_api.or(file.docker_api).unwrap_or(true),
            is_read_only_enabled: args.docker_read_api.or(file.docker_read_api).unwrap_or(false),
            listen: args.docker_listen.or(file.docker_listen),
            certs_dir: certs_dir.map_or_else(|| PathBuf::from("/etc/shoal/docker"), Clone::clone),
        }
    }
}

/// Validated node configuration.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub dev: bool,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub listen: SocketAddr,
    /// Advertised `host[:port]`, if configured.
    pub advertise: Option<String>,
    /// Address of the metrics endpoint, if enabled.
    pub metrics_address: Option<SocketAddr>,
    pub registries: RegistrySettings,
    pub log_level: String,
    pub log_json: bool,
    pub favordynmods: bool,
    /// Memory that containers must leave to the host, if the operator chose an amount.
    pub reserved_memory: Option<Bytes>,
    pub programs: Programs,
    pub docker_api: DockerApi,
    /// The node's engine labels.
    pub labels: Labels,
    /// Resources other than CPU and memory that services can reserve on this node.
    pub generic_resources: GenericResources,
    /// Directories with CDI specs. Later ones take precedence.
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// Host ports that containers may connect to.
    pub open_host_ports: BTreeSet<(Protocol, u16)>,
    /// Default address pools, used when a request to create a cluster specifies none.
    pub pools: RequestedPools,
    /// Thresholds for image garbage collection.
    pub images: ImageLimits,
    /// The retention of containers' logs.
    pub logs: LogRetention,
}

/// An invalid or unreadable setting.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("reading settings from {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{path} exceeds the limit of {FILE_LIMIT} bytes for a settings file")]
    TooLarge { path: PathBuf },
    #[error("cannot parse {path}")]
    Parse {
        path: PathBuf,
        #[source]
        source: toml::de::Error,
    },
    #[error("{field}: expected {expected}, found {found:?}")]
    Value {
        field: &'static str,
        expected: &'static str,
        found: String,
    },
    #[error(transparent)]
    Program(#[from] ProgramError),
}

/// The settings file. Every key is optional, and unknown keys are rejected.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct SettingsFile {
    dev: Option<bool>,
    state_dir: Option<PathBuf>,
    run_dir: Option<PathBuf>,
    listen: Option<SocketAddr>,
    advertise: Option<String>,
    metrics_address: Option<SocketAddr>,
    #[serde(default)]
    insecure_registries: Vec<String>,
    #[serde(default)]
    registry_mirrors: Vec<String>,
    #[serde(default)]
    registry_certs_dirs: Vec<PathBuf>,
    log_level: Option<String>,
    log_json: Option<bool>,
    favordynmods: Option<bool>,
    reserved_memory: Option<String>,
    shim: Option<PathBuf>,
    spawn: Option<PathBuf>,
    net: Option<PathBuf>,
    docker: Option<PathBuf>,
    data_helper: Option<PathBuf>,
    http_helper: Option<PathBuf>,
    docker_api: Option<bool>,
    docker_read_api: Option<bool>,
    docker_listen: Option<SocketAddr>,
    docker_certs_dir: Option<PathBuf>,
    #[serde(default)]
    labels: Vec<String>,
    /// Docker's name for the key is accepted as an alias.
    #[serde(default, alias = "node-generic-resources")]
    generic_resources: Vec<String>,
    #[serde(default)]
    cdi_spec_dirs: Vec<PathBuf>,
    #[serde(default)]
    open_host_ports: Vec<String>,
    #[serde(default)]
    default_addr_pools: Vec<String>,
    default_addr_pool_mask_length: Option<u8>,
    default_addr_pool_ipv6: Option<String>,
    image_gc_high_threshold: Option<u8>,
    image_gc_low_threshold: Option<u8>,
    image_gc_min_age: Option<u64>,
    keep_logs_days: Option<u16>,
    keep_logs_percent: Option<u8>,
}

impl NodeConfig {
    /// Reads the settings file, overrides it with flags and environment variables, and validates the result.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn load(args: NodeArgs) -> Result<Self, ConfigError> {
        let file = load_settings(&args, Path::new(DEFAULT_FILE))?;
        let exe = std::env::current_exe().map_err(|source| ConfigError::Read {
            path: PathBuf::from("/proc/self/exe"),
            source,
        })?;
        Self::build(args, file, &exe)
    }

    fn build(args: NodeArgs, file: SettingsFile, exe: &Path) -> Result<Self, ConfigError> {
        let dev = args.dev.or(file.dev).unwrap_or(false);
        let docker_api = DockerApi::from_settings(&args, &file);
        let images = image_limits(args.images, &file)?;
        let logs = log_retention(args.logs, &file)?;
        let suffix = if dev { "shoal-dev" } else { "shoal" };
        let registries = registry_settings(
            &flags_or_file(args.registries.insecure, file.insecure_registries),
            &flags_or_file(args.registries.mirrors, file.registry_mirrors),
            flags_or_file(args.registries.certs_dirs, file.registry_certs_dirs),
        )?;
        let cdi_spec_dirs = cdi_dirs_or_default(flags_or_file(args.cdi_spec_dirs, file.cdi_spec_dirs));
        let default_addr_pools = flags_or_file(args.default_addr_pools, file.default_addr_pools);
        let mask_length = args
            .default_addr_pool_mask_length
            .or(file.default_addr_pool_mask_length);
        let v6 = args.default_addr_pool_ipv6.or(file.default_addr_pool_ipv6);
        let generic_resources = flags_or_file(args.generic_resources, file.generic_resources);
        let named = ProgramOverrides {
            shim: args.shim.or(file.shim),
            spawn: args.spawn.or(file.spawn),
            net: args.net.or(file.net),
            docker: args.docker.or(file.docker),
            data: args.data_helper.or(file.data_helper),
            http: args.http_helper.or(file.http_helper),
        };
        let config = Self {
            dev,
            state_dir: args
                .state_dir
                .or(file.state_dir)
                .unwrap_or_else(|| Path::new("/var/lib").join(suffix)),
            run_dir: args
                .run_dir
                .or(file.run_dir)
                .unwrap_or_else(|| Path::new("/run").join(suffix)),
            listen: match args.listen {
                Some(listen) if !(dev && args.ambient.listen) => listen,
                _ => file.listen.unwrap_or(default_listen(dev)),
            },
            advertise: match args.advertise {
                Some(advertise) if !(dev && args.ambient.advertise) => Some(advertise),
                _ => file.advertise,
            },
            metrics_address: args.metrics_address.or(file.metrics_address),
            registries,
            log_level: args
                .log_level
                .or(file.log_level)
                .unwrap_or_else(|| "info".to_owned()),
            log_json: args.log_json.or(file.log_json).unwrap_or(false),
            favordynmods: args.favordynmods.or(file.favordynmods).unwrap_or(false),
            reserved_memory: args.reserved_memory.or(parse_reserve(file.reserved_memory)?),
            programs: Programs::find(named, exe)?,
            docker_api,
            labels: parse_labels(&flags_or_file(args.labels, file.labels))?,
            generic_resources: parse_generic_resources(&generic_resources)?,
            cdi_spec_dirs,
            open_host_ports: flags_or_file(args.open_host_ports, file.open_host_ports)
                .iter()
                .map(|text| parse_host_port(text))
                .collect::<Result<_, _>>()?,
            pools: parse_pools(&default_addr_pools, mask_length, v6.as_deref())?,
            images,
            logs,
        };
        config.validate()?;
        Ok(config)
    }

    fn validate(&self) -> Result<(), ConfigError> {
        for (field, path) in [("state-dir", &self.state_dir), ("run-dir", &self.run_dir)] {
            if !path.is_absolute() || path.parent().is_none() {
                return Err(invalid_value(
                    field,
                    "an absolute path other than /",
                    path.display(),
                ));
            }
        }
        if self.docker_socket_path().as_os_str().len() > MAX_SOCKET_PATH {
            let expected = "a path short enough that socket paths in it have at most 107 characters";
            return Err(invalid_value("run-dir", expected, self.run_dir.display()));
        }
        if self.dev && !self.listen.ip().is_loopback() {
            return Err(invalid_value(
                "listen",
                "a loopback address, as required by --dev",
                self.listen,
            ));
        }
        if let Err(_unreadable) = self.log_level.parse::<tracing_subscriber::EnvFilter>() {
            let expected = "error, warn, info, debug, trace, or directives such as shoal_worker=debug";
            return Err(invalid_value("log-level", expected, &self.log_level));
        }
        Ok(())
    }

    /// Returns the path `<state>/<name>`.
    pub fn state(&self, name: &str) -> PathBuf {
        self.state_dir.join(name)
    }

    /// Returns the path of the daemon's PID file.
    pub fn pid_path(&self) -> PathBuf {
        self.run_dir.join("shoald.pid")
    }

    /// Returns the path of the local API socket.
    pub fn socket_path(&self) -> PathBuf {
        self.run_dir.join("shoal.sock")
    }

    /// Returns the path of the Docker API socket.
    pub fn docker_socket_path(&self) -> PathBuf {
        self.run_dir.join("docker.sock")
    }

    /// Returns the path of the read-only Docker API socket.
    pub fn docker_read_socket_path(&self) -> PathBuf {
        self.run_dir.join("docker-read.sock")
    }
}

fn parse_pools(
    v4: &[String],
    v4_subnet_length: Option<u8>,
    v6: Option<&str>,
) -> Result<RequestedPools, ConfigError> {
    let v4 = v4.iter();
    let v4 = v4.map(|text| parse_range(text, "default-addr-pools", "a range such as 10.128.0.0/12"));
    let expected = "a /48 such as fd5a:1b2c:3d4e::/48";
    let v6 = v6.map(|text| parse_range(text, "default-addr-pool-ipv6", expected));
    Ok(RequestedPools {
        v4: v4.collect::<Result<_, _>>()?,
        v4_subnet_length,
        v6: v6.transpose()?,
    })
}

fn registry_settings(
    insecure: &[String],
    mirrors: &[String],
    mut certs_dirs: Vec<PathBuf>,
) -> Result<RegistrySettings, ConfigError> {
    if certs_dirs.is_empty() {
        certs_dirs = CERTS_DIRS.iter().map(PathBuf::from).collect();
    }
    Ok(RegistrySettings {
        insecure: parse_all(insecure, "insecure-registries")?,
        mirrors: parse_all(mirrors, "registry-mirrors")?,
        certs_dirs,
        proxies: Proxies::from_variables(|name| std::env::var(name).ok()),
    })
}

fn parse_all<T: FromStr<Err = RegistrySettingError>>(
    texts: &[String],
    field: &'static str,
) -> Result<Vec<T>, ConfigError> {
    let parse = |text: &String| {
        text.parse()
            .map_err(|error: T::Err| invalid_value(field, error.expected, text))
    };
    texts.iter().map(parse).collect()
}

fn default_listen(dev: bool) -> SocketAddr {
    if dev {
        // A single-node cluster needs no well-known port, and an ephemeral one cannot conflict.
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0)
    } else {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT)
    }
}

/// Returns the values of a repeatable flag, or those of the settings file if the flag was not given.
fn flags_or_file<T>(flags: Vec<T>, file: Vec<T>) -> Vec<T> {
    if flags.is_empty() { file } else { flags }
}

/// Parses engine labels. Invalid labels are rejected here, at startup, because the managers would otherwise
/// reject them each time the worker connects.
fn parse_labels(texts: &[String]) -> Result<Labels, ConfigError> {
    let mut labels = Labels::new();
    for text in texts {
        let parts = text.split_once('=');
        let (key, given) =
            parts.ok_or_else(|| invalid_value("labels", "KEY=VALUE, such as disk=ssd", text))?;
        if labels
            .insert(key.to_owned(), given.to_owned())
            .is_some_and(|other| other != given)
        {
            return Err(invalid_value("labels", "one value for a key", text));
        }
        if !validate::engine_labels(&labels).is_empty() {
            return Err(invalid_value(
                "labels",
                "keys of one line, and at most 64 KiB in all",
                format!("{text:.64}"),
            ));
        }
    }
    Ok(labels)
}

/// Parses generic resources in the format of Docker's `node-generic-resources`: `gpu=UUID` for a named one,
/// `ssd=3` for a count.
fn parse_generic_resources(texts: &[String]) -> Result<GenericResources, ConfigError> {
    let field = "generic-resources";
    let mut all = GenericResources::new();
    for text in texts {
        let parts = text.split_once('=');
        let Some((kind, given)) = parts.filter(|(kind, name)| is_generic_kind(kind) && is_generic_name(name))
        else {
            return Err(invalid_value(
                field,
                "KIND=COUNT or KIND=NAME, such as gpu=2",
                text,
            ));
        };
        let count = given.parse().ok();
        match (all.get_mut(kind), count) {
            (None, Some(count)) => drop(all.insert(kind.to_owned(), GenericAmount::Count(count))),
            (None, None) => drop(all.insert(kind.to_owned(), GenericAmount::Names(vec![given.to_owned()]))),
            (Some(GenericAmount::Names(names)), None)
                if names.len() < MAX_DEVICES && !names.iter().any(|name| name == given) =>
            {
                names.push(given.to_owned());
            }
            (Some(_), _) => {
                let expected = "one number for a kind, or up to 1024 different names";
                return Err(invalid_value(field, expected, text));
            }
        }
    }
    if all.len() > MAX_GENERIC_KINDS {
        return Err(invalid_value(field, "at most 64 kinds", all.len()));
    }
    Ok(all)
}

fn image_limits(args: ImageArgs, file: &SettingsFile) -> Result<ImageLimits, ConfigError> {
    let default = ImageLimits::default();
    let high = args.high.or(file.image_gc_high_threshold).unwrap_or(default.high);
    let low = args.low.or(file.image_gc_low_threshold);
    // The default low threshold must not exceed the configured high one.
    let low = low.unwrap_or_else(|| default.low.min(high));
    if high > 100 {
        return Err(invalid_value(
            "image-gc-high-threshold",
            "a percentage up to 100",
            high,
        ));
    }
    if low > high {
        let expected = "no more than image-gc-high-threshold";
        return Err(invalid_value("image-gc-low-threshold", expected, low));
    }
    let min_age = args.min_age.or(file.image_gc_min_age);
    Ok(ImageLimits {
        high,
        low,
        min_age: min_age.map_or(default.min_age, Duration::from_secs),
    })
}

fn log_retention(args: LogArgs, file: &SettingsFile) -> Result<LogRetention, ConfigError> {
    let default = LogRetention::default();
    let days = args.days.or(file.keep_logs_days);
    let max_percent = args
        .percent
        .or(file.keep_logs_percent)
        .unwrap_or(default.max_percent);
    if !(1..=50).contains(&max_percent) {
        return Err(invalid_value(
            "keep-logs-percent",
            "a percentage from 1 to 50",
            max_percent,
        ));
    }
    if days == Some(0) {
        return Err(invalid_value("keep-logs-days", "at least 1", 0));
    }
    Ok(LogRetention {
        max_age: days.map_or(default.max_age, |days| Duration::from_hours(u64::from(days) * 24)),
        max_percent,
    })
}

fn cdi_dirs_or_default(dirs: Vec<PathBuf>) -> Vec<PathBuf> {
    if dirs.is_empty() {
        return CDI_DIRS.iter().map(PathBuf::from).collect();
    }
    dirs
}

fn parse_reserve(text: Option<String>) -> Result<Option<Bytes>, ConfigError> {
    let invalid = |text| invalid_value("reserved-memory", "a size such as 512m or 2g", text);
    text.map(|text| text.parse().ok().ok_or_else(|| invalid(text)))
        .transpose()
}

/// Parses `8080`, `8080/tcp` or `53/udp`.
fn parse_host_port(text: &str) -> Result<(Protocol, u16), ConfigError> {
    if text == "all" {
        return Ok(shoal_overlay_net::desired::ALL_HOST_PORTS);
    }
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => None,
    };
    let port = port.parse().ok().filter(|port| *port != 0);
    protocol.zip(port).ok_or_else(|| {
        let expected = "a port from 1 to 65535, optionally followed by /tcp or /udp, or all";
        invalid_value("open-host-ports", expected, text)
    })
}

fn parse_range<T: FromStr>(
    text: &str,
    field: &'static str,
    expected: &'static str,
) -> Result<T, ConfigError> {
    text.parse()
        .map_err(|_unreadable| invalid_value(field, expected, text))
}

fn invalid_value(field: &'static str, expected: &'static str, found: impl ToString) -> ConfigError {
    ConfigError::Value {
        field,
        expected,
        found: found.to_string(),
    }
}

/// Reads the file given by `--config`, or else the default file. `--dev` ignores the default file, which
/// belongs to the installed node.
fn load_settings(args: &NodeArgs, default: &Path) -> Result<SettingsFile, ConfigError> {
    match &args.config {
        Some(named) => read_file(named, false),
        None if args.dev == Some(true) => Ok(SettingsFile::default()),
        None => read_file(default, true),
    }
}

fn read_file(path: &Path, is_optional: bool) -> Result<SettingsFile, ConfigError> {
    let fail = |source| ConfigError::Read {
        path: path.to_owned(),
        source,
    };
    let file = match std::fs::File::open(path) {
        Ok(file) => file,
        // The default file is optional; a file given by `--config` is not.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound && is_optional => {
            return Ok(SettingsFile::default());
        }
        Err(error) => return Err(fail(error)),
    };
    let mut bytes = Vec::new();
    let read = file.take(FILE_LIMIT + 1).read_to_end(&mut bytes).map_err(fail)?;
    if u64::try_from(read).unwrap_or(u64::MAX) > FILE_LIMIT {
        return Err(ConfigError::TooLarge {
            path: path.to_owned(),
        });
    }
    let text = decode_with_comments(&bytes, CommentStyle::Trailing)
        .map_err(|problem| fail(std::io::Error::other(problem)))?;
    toml::from_str(&text).map_err(|source| ConfigError::Parse {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::FromEnv;
    use clap::Parser;

    fn programs() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for name in ["shoald", "shoal-shim", "shoal-spawn", "shoal-net"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        dir
    }

    fn build(flags: &[&str], file: &str) -> Result<NodeConfig, ConfigError> {
        let dir = programs();
        let args = NodeArgs::try_parse_from([&["shoald"], flags].concat()).unwrap();
        NodeConfig::build(args, toml::from_str(file).unwrap(), &dir.path().join("shoald"))
    }

    #[test]
    fn the_memory_reserve_is_a_size() {
        let file = "reserved-memory = '1g'";
        assert_eq!(build(&[], file).unwrap().reserved_memory, Some(Bytes(1 << 30)));
        let config = build(&["--reserved-memory", "0"], file).unwrap();
        assert_eq!(config.reserved_memory, Some(Bytes(0)));
        let error = build(&[], "reserved-memory = '5%'").unwrap_err().to_string();
        assert!(error.starts_with("reserved-memory: expected a size"), "{error}");
    }

    #[test]
    fn flags_override_file_and_defaults() {
        let config = build(&[], "").unwrap();
        assert_eq!(config.listen.to_string(), "0.0.0.0:2377");
        assert_eq!(config.socket_path(), Path::new("/run/shoal/shoal.sock"));
        assert_eq!(config.metrics_address, None);
        let config = build(&[], "metrics-address = '127.0.0.1:9323'").unwrap();
        assert_eq!(config.metrics_address.unwrap().port(), 9323);
        let config = build(&["--dev"], "").unwrap();
        assert_eq!(config.state_dir, Path::new("/var/lib/shoal-dev"));
        assert_eq!(config.listen.to_string(), "127.0.0.1:0");
        let file = "state-dir = '/a'\nrun-dir = '/b'\ninsecure-registries = ['x:5000']";
        let config = build(&["--state-dir", "/c"], file).unwrap();
        assert_eq!(
            (config.state_dir.to_str(), config.run_dir.to_str()),
            (Some("/c"), Some("/b"))
        );
        assert_eq!(config.registries.insecure, ["x:5000".parse().unwrap()]);
        assert_eq!(config.registries.certs_dirs, CERTS_DIRS.map(PathBuf::from));
        let file = "registry-mirrors = ['https://a', 'r:5000=http://b']\nregistry-certs-dirs = ['/d']";
        let config = build(&["--insecure-registry", "10.0.0.0/8"], file).unwrap();
        let mirrors = ["https://a", "r:5000=http://b"].map(|text| text.parse().unwrap());
        assert_eq!(config.registries.mirrors, mirrors);
        assert_eq!(config.registries.certs_dirs, [PathBuf::from("/d")]);
        let config = build(&["--open-host-port", "8080,53/udp"], "open-host-ports = ['1']").unwrap();
        let open = BTreeSet::from([(Protocol::Tcp, 8080), (Protocol::Udp, 53)]);
        assert_eq!(config.open_host_ports, open);
        let file = "labels = ['disk=ssd', 'note=a=b']";
        assert_eq!(build(&[], file).unwrap().labels["note"], "a=b");
        let given = Labels::from([("disk".to_owned(), String::new())]);
        assert_eq!(build(&["--label", "disk="], file).unwrap().labels, given);
        let file = "node-generic-resources = ['gpu=a', 'ssd=3', 'gpu=b']";
        let config = build(&[], file).unwrap();
        let names = GenericAmount::Names(vec!["a".to_owned(), "b".to_owned()]);
        assert_eq!(config.generic_resources["gpu"], names);
        assert_eq!(config.generic_resources["ssd"], GenericAmount::Count(3));
        assert_eq!(
            config.cdi_spec_dirs,
            ["/etc/cdi", "/var/run/cdi"].map(PathBuf::from)
        );
        let config = build(&["--generic-resource", "gpu=2", "--cdi-spec-dir", "/x"], file).unwrap();
        assert_eq!(config.generic_resources["gpu"], GenericAmount::Count(2));
        assert_eq!(
            (config.generic_resources.len(), config.cdi_spec_dirs.len()),
            (1, 1)
        );
        let file = "default-addr-pools = ['10.8.0.0/16']\ndefault-addr-pool-mask-length = 24";
        let config = build(&["--default-addr-pool", "10.9.0.0/16,10.7.0.0/16"], file).unwrap();
        let pools = RequestedPools {
            v4: ["10.9.0.0/16", "10.7.0.0/16"]
                .map(|pool| pool.parse().unwrap())
                .into(),
            v4_subnet_length: Some(24),
            v6: None,
        };
        assert_eq!(config.pools, pools);
        let file = "image-gc-high-threshold = 70\nimage-gc-min-age = 0";
        let config = build(&["--image-gc-high-threshold", "60"], file).unwrap();
        let limits = ImageLimits {
            high: 60,
            low: 60,
            min_age: Duration::ZERO,
        };
        assert_eq!(config.images, limits);
    }

    #[test]
    fn dev_ignores_installed_settings() {
        let dir = tempfile::tempdir().unwrap();
        let installed = dir.path().join("shoald.toml");
        std::fs::write(&installed, "listen = '0.0.0.0:2377'\nadvertise = '10.0.0.7'").unwrap();
        let args = |flags: &[&str]| NodeArgs::try_parse_from([&["shoald"], flags].concat()).unwrap();
        let listen = |args: &NodeArgs| load_settings(args, &installed).unwrap().listen;
        assert!(listen(&args(&[])).is_some() && listen(&args(&["--dev=false"])).is_some());
        assert_eq!(listen(&args(&["--dev"])), None);
        let named = args(&["--dev", "--config", installed.to_str().unwrap()]);
        assert!(listen(&named).is_some(), "an explicit --config is read");

        let programs = programs();
        let from_environment = |flags: &[&str]| {
            let ambient = FromEnv {
                listen: true,
                advertise: true,
            };
            let args = NodeArgs {
                ambient,
                ..args(flags)
            };
            let exe = programs.path().join("shoald");
            NodeConfig::build(args, SettingsFile::default(), &exe).unwrap()
        };
        let address_flags = ["--listen", "0.0.0.0:2377", "--advertise", "10.0.0.7"];
        let config = from_environment(&address_flags);
        assert_eq!((config.listen.port(), config.advertise.is_some()), (PORT, true));
        let config = from_environment(&[&["--dev"], &address_flags[..]].concat());
        assert_eq!(
            (config.listen.to_string().as_str(), config.advertise),
            ("127.0.0.1:0", None)
        );
    }

    #[test]
    fn invalid_setting_reports_expected_value() {
        let long = format!("/{}", "x".repeat(120));
        for (flags, expect) in [
            (
                vec!["--state-dir", "relative"],
                "state-dir: expected an absolute path",
            ),
            (
                vec!["--run-dir", long.as_str()],
                "run-dir: expected a path short enough",
            ),
            (
                vec!["--dev", "--listen", "0.0.0.0:1"],
                "listen: expected a loopback address",
            ),
            (
                vec!["--insecure-registry", "http://x"],
                "insecure-registries: expected host[:port]",
            ),
            (
                vec!["--registry-mirror", "mirror.example"],
                "registry-mirrors: expected http[s]://HOST",
            ),
            (vec!["--label", "ssd"], "labels: expected KEY=VALUE"),
            (vec!["--label", "=ssd"], "labels: expected keys of one line"),
            (vec!["--label", "a=1,a=2"], "labels: expected one value"),
            (vec!["--log-level", "=="], "log-level: expected error, warn"),
            (
                vec!["--generic-resource", "gpu"],
                "generic-resources: expected KIND=COUNT",
            ),
            (
                vec!["--generic-resource", "gpu=2,gpu=a"],
                "generic-resources: expected one number",
            ),
            (
                vec!["--open-host-port", "0"],
                "open-host-ports: expected a port from 1",
            ),
            (
                vec!["--default-addr-pool", "10.9.0.0"],
                "default-addr-pools: expected a range such as",
            ),
            (
                vec!["--default-addr-pool-ipv6", "10.9.0.0/16"],
                "default-addr-pool-ipv6: expected a /48",
            ),
            (
                vec!["--image-gc-low-threshold", "90"],
                "image-gc-low-threshold: expected no more than",
            ),
            (
                vec!["--open-host-port", "80/dccp"],
                "open-host-ports: expected a port from 1",
            ),
        ] {
            let error = build(&flags, "").unwrap_err().to_string();
            assert!(error.starts_with(expect), "{error}");
        }
        assert!(
            toml::from_str::<SettingsFile>("stat-dir = 'x'").is_err(),
            "unknown keys are rejected"
        );
        let missing = read_file(Path::new("/nonexistent/shoald.toml"), false)
            .unwrap_err()
            .to_string();
        assert_eq!(missing, "reading settings from /nonexistent/shoald.toml");
    }

    #[test]
    fn reads_windows_encodings() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("shoald.toml");
        let utf16 = "\u{feff}log-level = 'debug'\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes);
        for bytes in [utf16.collect(), b"log-level = 'debug' # Gr\xf6\xdfe\r\n".to_vec()] {
            std::fs::write(&path, bytes).unwrap();
            assert_eq!(
                read_file(&path, false).unwrap().log_level.as_deref(),
                Some("debug")
            );
        }
    }
}
