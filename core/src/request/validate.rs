//! Validates specs before they are stored. All errors are collected, each with the path of its field.
//!
//! Called by `request` on every user write, and by the CLI's and compose's tests. Nothing downstream
//! validates again. Features that are known but not implemented are reported as unsupported.

mod automation;
pub mod backup;
mod capabilities;
mod container;
mod cycles;
mod external_ca;
mod hooks;
mod names;
mod network;
mod payload;
mod route_options;
mod routing;
mod sandbox;
mod service;
mod stack;
#[cfg(test)]
mod tests;
pub(crate) mod user;

pub use capabilities::CAPABILITIES;
pub use names::is_container_name;
pub use network::network;
pub use payload::{MAX_CONFIG_BYTES, MAX_SECRET_BYTES};
pub use service::service;
pub(crate) use service::{scaled, service_of_stack};
pub use stack::stack;

use crate::{
    model::{
        ClusterSpec, ClusterStatus, GenericAmount, Labels, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS,
        MAX_NODE_VOLUMES, NodeDescription, NodeSpec, PayloadContent, PayloadSpec,
    },
    plan::devices::is_device_name,
    request::rejection::FieldError,
};
use std::{fmt::Display, time::Duration};

/// Maximum total size of one object's labels, or of its environment variables. They are replicated and kept
/// in memory.
const MAX_TEXT_BYTES: usize = 64 * 1024;

/// Maximum length of a name-like string. Linux host names have at most 64 bytes, DNS names 253.
const MAX_NAME_BYTES: usize = 255;

/// Maximum routes that a node may report. Every new network is compared with them.
pub const MAX_ROUTES: usize = 1024;
/// Maximum number of faulty network paths to peers that a node may report. It exceeds the node count of the
/// largest clusters.
pub const MAX_PATHS: usize = 1024;

/// Maximum problems that a node may report. They are meant to be read by a person.
pub const MAX_PROBLEMS: usize = 64;

/// Maximum number of volume plugins that a node reports.
const MAX_VOLUME_DRIVERS: usize = 100;

/// Maximum CDI devices per node, and names per generic resource. Each GPU and each of its partitions has
/// several names.
pub const MAX_DEVICES: usize = 1024;

/// Maximum kinds of generic resources per node or task.
pub const MAX_GENERIC_KINDS: usize = 64;

/// Maximum length of a problem's description or remedy.
const MAX_PROBLEM_BYTES: usize = 1024;

/// Maximum errors collected per object. Users see only the first few.
const MAX_ERRORS: usize = 1000;

/// Validates a signal name or number.
pub fn signal(signal: &str) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    names::check_signal(&mut errors, "signal", signal);
    errors.list
}

/// Validates a node spec.
pub fn node(spec: &NodeSpec) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    labels(&mut errors, "labels", &spec.labels);
    errors.list
}

/// Validates a secret or config, and its content if given.
pub fn payload(spec: &PayloadSpec, content: Option<&PayloadContent>) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    payload::check(&mut errors, spec, content);
    errors.list
}

/// Validates a node's description. Every manager stores it and users see it, and the node is untrusted.
pub fn description(description: &NodeDescription) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    for (field, text) in [
        ("hostname", &description.hostname),
        ("os", &description.platform.os),
        ("arch", &description.platform.arch),
        ("engine_version", &description.engine_version),
        ("address", &description.address),
    ] {
        if text.len() > MAX_NAME_BYTES || text.chars().any(char::is_control) {
            let found = format!("{} bytes: {:.64?}", text.len(), text);
            errors.expected(field, "one line of at most 255 bytes", found);
        }
    }
    labels(&mut errors, "engine_labels", &description.engine_labels);
    if description.routes.len() > MAX_ROUTES {
        errors.expected("routes", "at most 1024", description.routes.len());
    }
    if description.paths.len() > MAX_PATHS {
        errors.expected("paths", "at most 1024", description.paths.len());
    }
    if description.problems.len() > MAX_PROBLEMS {
        errors.expected("problems", "at most 64", description.problems.len());
    }
    if description.volumes.len() > MAX_NODE_VOLUMES {
        errors.expected("volumes", "at most 500", description.volumes.len());
    }
    let is_long = |name: &&String| name.len() > MAX_NAME_BYTES;
    if let Some(name) = description.volumes.iter().find(is_long) {
        let found = format!("{} bytes: {name:.64?}", name.len());
        errors.expected("volumes", "names of at most 255 bytes", found);
    }
    let is_invalid = |name: &String| is_long(&name) || name.contains(char::is_control);
    let drivers = &description.volume_drivers;
    if drivers.len() > MAX_VOLUME_DRIVERS || drivers.iter().any(is_invalid) {
        let found = format!("{} names", drivers.len());
        errors.expected("volume_drivers", "at most 100 lines of at most 255 bytes", found);
    }
    for (n, problem) in description.problems.iter().enumerate() {
        reported_line(&mut errors, &format!("problems[{n}].what"), &problem.what);
        reported_line(&mut errors, &format!("problems[{n}].remedy"), &problem.remedy);
    }
    for obstacle in description
        .user_namespaces
        .iter()
        .flat_map(|support| &support.obstacle)
    {
        reported_line(&mut errors, "user_namespaces.obstacle", obstacle);
    }
    named_devices(&mut errors, description);
    host_paths(&mut errors, description);
    if !crate::data::volumes::identity::is_within_limits(description) {
        errors.expected(
            "data",
            "at most 1000 records with short names",
            description.data.len(),
        );
    }
    errors.list
}

fn host_paths(errors: &mut FieldErrors, description: &NodeDescription) {
    let paths = &description.host_paths;
    if paths.len() > MAX_HOST_PATHS {
        errors.expected("host_paths", "at most 500", paths.len());
    }
    if let Some(path) = paths.keys().find(|path| path.len() > MAX_HOST_PATH_BYTES) {
        let found = format!("{} bytes: {path:.64?}", path.len());
        errors.expected("host_paths", "paths of at most 512 bytes", found);
    }
}

/// Validates a node's CDI devices and generic resources.
fn named_devices(errors: &mut FieldErrors, description: &NodeDescription) {
    let devices = &description.devices;
    if devices.len() > MAX_DEVICES {
        errors.expected("devices", "at most 1024", devices.len());
    }
    let is_name = |name: &String| name.len() <= MAX_NAME_BYTES && is_device_name(name);
    if let Some(name) = devices.iter().find(|name| !is_name(name)) {
        errors.expected("devices", "names of CDI devices", format!("{name:.64?}"));
    }
    let generic = &description.generic;
    if generic.len() > MAX_GENERIC_KINDS {
        errors.expected("generic", "at most 64 kinds", generic.len());
    }
    for (kind, amount) in generic {
        let names = match amount {
            GenericAmount::Count(_) => &[][..],
            GenericAmount::Names(names) => names,
        };
        if names.len() > MAX_DEVICES {
            errors.expected("generic", "at most 1024 names of a kind", names.len());
        }
        if !is_generic_kind(kind) || !names.iter().all(|name| is_generic_name(name)) {
            errors.expected(
                "generic",
                "kinds and names without spaces and commas",
                format!("{kind:.64?}"),
            );
        }
    }
}

/// Returns whether `name` is valid for a generic resource. Names are passed to containers as a
/// comma-separated list.
pub fn is_generic_name(name: &str) -> bool {
    let plain = |c: char| !c.is_whitespace() && !c.is_control() && c != ',';
    (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(plain)
}

/// Returns whether `kind` is a valid generic resource kind. It becomes part of an environment variable's
/// name.
pub fn is_generic_kind(kind: &str) -> bool {
    is_generic_name(kind) && !kind.contains('=')
}

/// Validates a node's engine labels.
pub fn engine_labels(given: &Labels) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    labels(&mut errors, "engine_labels", given);
    errors.list
}

/// Validates a cluster spec.
pub fn cluster(spec: &ClusterSpec) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    if spec.name != "default" {
        names::check(&mut errors, "name", &spec.name);
    }
    labels(&mut errors, "labels", &spec.labels);
    // Finished tasks are replicated; ten times Swarm's default is plenty.
    if spec.task_history_limit > 50 {
        errors.invalid(
            "task_history_limit",
            format!("expected at most 50, found {}", spec.task_history_limit),
        );
    }
    let heartbeat = Duration::from_millis(200)..=Duration::from_secs(60);
    if !heartbeat.contains(&spec.heartbeat_period) {
        errors.invalid(
            "heartbeat_period",
            format!("expected 200ms to 60s, found {:?}", spec.heartbeat_period),
        );
    }
    let hour = Duration::from_secs(3600);
    // At most a hundred years: Swarm users ask for 99, and `WallTime` overflows in 2262.
    if !(hour..=hour * 876_000).contains(&spec.certificate_life) {
        errors.invalid(
            "certificate_life",
            format!(
                "expected at least 1h and at most 100 years, found {:?}",
                spec.certificate_life
            ),
        );
    }
    network::pools(&mut errors, &spec.pools);
    // Swarm's range, which excludes system and ephemeral ports.
    if !(1024..=49151).contains(&spec.data_path_port) {
        errors.expected("data_path_port", "a port from 1024 to 49151", spec.data_path_port);
    }
    if spec.snapshot_interval == 0 {
        errors.expected("snapshot_interval", "at least 1 log entry", 0);
    }
    // Each snapshot is a copy of the whole state on every manager's disk.
    if spec.max_snapshots > 1000 {
        errors.expected("max_snapshots", "at most 1000", spec.max_snapshots);
    }
    // A lower limit would break ordinary programs in the whole cluster at once. The kernel has at most 2^22 process IDs.
    if let Some(limit) = spec
        .default_pids_limit
        .filter(|limit| !(64..=1 << 22).contains(limit))
    {
        errors.expected(
            "default_pids_limit",
            "64 to 4194304 processes, or no limit",
            limit,
        );
    }
    external_ca::check(&mut errors, &spec.external_cas);
    routing::settings(&mut errors, &spec.routing);
    routing::dashboard_host(&mut errors, &spec.dashboard_host);
    errors.list
}

fn reported_line(errors: &mut FieldErrors, field: &str, text: &str) {
    if text.len() > MAX_PROBLEM_BYTES || text.chars().any(char::is_control) {
        let found = format!("{} bytes: {text:.64?}", text.len());
        errors.expected(field, "one line of at most 1024 bytes", found);
    }
}

/// Validates an update's external CAs against the cluster's root certificate.
pub fn external_cas(spec: &ClusterSpec, status: &ClusterStatus) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    external_ca::check_against_root(&mut errors, &spec.external_cas, status);
    errors.list
}

/// Collects field errors in the order in which they are found.
#[derive(Debug, Default)]
struct FieldErrors {
    list: Vec<FieldError>,
}

impl FieldErrors {
    fn invalid(&mut self, field: impl Into<String>, message: impl Into<String>) {
        if self.list.len() >= MAX_ERRORS {
            return;
        }
        self.list.push(FieldError {
            unsupported: false,
            field: field.into(),
            message: message.into(),
        });
    }

    fn expected(&mut self, field: impl Into<String>, expected: &str, found: impl Display) {
        self.invalid(field, format!("expected {expected}, found {found}"));
    }
}

fn labels(errors: &mut FieldErrors, field: &str, labels: &Labels) {
    for key in labels.keys() {
        if key.is_empty() || key.contains(['\0', '\n']) {
            errors.expected(
                field,
                "a key of at least one character, on one line",
                format!("{key:?}"),
            );
        }
    }
    let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > MAX_TEXT_BYTES {
        errors.expected(field, "at most 64 KiB in all", format!("{bytes} bytes"));
    }
}
