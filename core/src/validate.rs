//! What a spec must be before it is stored: every fault is collected, each with the path of its field.
//!
//! Called by `request` on every user's write, and by the CLI's and compose's tests; nothing downstream
//! checks again. What is known but not built yet is refused here as unsupported, with its field.

mod capabilities;
mod container;
mod cycles;
mod external_ca;
mod hooks;
mod names;
mod network;
mod payload;
mod service;
mod stack;
#[cfg(test)]
mod tests;

pub use capabilities::CAPABILITIES;
pub use network::network;
pub use payload::{MAX_CONFIG_BYTES, MAX_SECRET_BYTES};
pub use service::service;
pub(crate) use service::{scaled, service_of_stack};
pub use stack::stack;

use crate::{
    devices::is_device_name,
    model::{
        ClusterSpec, ClusterStatus, Content, GenericAmount, Labels, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS,
        MAX_NODE_VOLUMES, NodeDescription, NodeSpec, PayloadSpec,
    },
    refusal::FieldFault,
};
use std::{fmt::Display, time::Duration};

/// Bytes of all labels, or of all environment variables, of one object: they are replicated and kept in
/// memory.
const MAX_TEXT_BYTES: usize = 64 * 1024;

/// The longest host name of Linux is 64 bytes, of DNS 253.
const MAX_WORD_BYTES: usize = 255;

/// Routes that a node may report: every new network is compared with them.
pub const MAX_ROUTES: usize = 1024;
/// Nodes that a node reaches badly: more than there are in the largest clusters.
pub const MAX_PATHS: usize = 1024;

/// Problems that a node may report: a person reads them.
pub const MAX_PROBLEMS: usize = 64;

/// CDI devices that a node may report, and names of one generic resource: each card has several, each part of it too.
pub const MAX_DEVICES: usize = 1024;

/// Kinds of generic resources of one node or task.
pub const MAX_GENERIC_KINDS: usize = 64;

/// Bytes of a problem, or of what would help.
const MAX_PROBLEM_BYTES: usize = 1024;

/// Faults that are collected of one object; users see only the first few.
const MAX_FAULTS: usize = 1000;

/// The check of a signal that a user names.
pub fn signal(signal: &str) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    names::check_signal(&mut faults, "signal", signal);
    faults.found
}

/// The checks of a node's spec.
pub fn node(spec: &NodeSpec) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    labels(&mut faults, "labels", &spec.labels);
    faults.found
}

/// The checks of a secret or config, and of its content where there is another one.
pub fn payload(spec: &PayloadSpec, content: Option<&Content>) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    payload::check(&mut faults, spec, content);
    faults.found
}

/// The checks of what a node says of itself: it is stored by every manager and shown to users, and a node may be
/// in anybody's hands.
pub fn description(description: &NodeDescription) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    for (field, text) in [
        ("hostname", &description.hostname),
        ("os", &description.platform.os),
        ("arch", &description.platform.arch),
        ("engine_version", &description.engine_version),
        ("address", &description.address),
    ] {
        if text.len() > MAX_WORD_BYTES || text.chars().any(char::is_control) {
            let found = format!("{} bytes: {:.64?}", text.len(), text);
            faults.expected(field, "one line of at most 255 bytes", found);
        }
    }
    labels(&mut faults, "engine_labels", &description.engine_labels);
    if description.routes.len() > MAX_ROUTES {
        faults.expected("routes", "at most 1024", description.routes.len());
    }
    if description.paths.len() > MAX_PATHS {
        faults.expected("paths", "at most 1024", description.paths.len());
    }
    if description.problems.len() > MAX_PROBLEMS {
        faults.expected("problems", "at most 64", description.problems.len());
    }
    if description.volumes.len() > MAX_NODE_VOLUMES {
        faults.expected("volumes", "at most 500", description.volumes.len());
    }
    let is_long = |name: &&String| name.len() > MAX_WORD_BYTES;
    if let Some(name) = description.volumes.iter().find(is_long) {
        let found = format!("{} bytes: {name:.64?}", name.len());
        faults.expected("volumes", "names of at most 255 bytes", found);
    }
    for (n, problem) in description.problems.iter().enumerate() {
        for (part, text) in [("what", &problem.what), ("remedy", &problem.remedy)] {
            if text.len() > MAX_PROBLEM_BYTES || text.chars().any(char::is_control) {
                let found = format!("{} bytes: {text:.64?}", text.len());
                faults.expected(
                    format!("problems[{n}].{part}"),
                    "one line of at most 1024 bytes",
                    found,
                );
            }
        }
    }
    named_devices(&mut faults, description);
    host_paths(&mut faults, description);
    faults.found
}

fn host_paths(faults: &mut Faults, description: &NodeDescription) {
    let paths = &description.host_paths;
    if paths.len() > MAX_HOST_PATHS {
        faults.expected("host_paths", "at most 500", paths.len());
    }
    if let Some(path) = paths.keys().find(|path| path.len() > MAX_HOST_PATH_BYTES) {
        let found = format!("{} bytes: {path:.64?}", path.len());
        faults.expected("host_paths", "paths of at most 512 bytes", found);
    }
}

/// The CDI devices and generic resources of a node.
fn named_devices(faults: &mut Faults, description: &NodeDescription) {
    let devices = &description.devices;
    if devices.len() > MAX_DEVICES {
        faults.expected("devices", "at most 1024", devices.len());
    }
    let is_name = |name: &String| name.len() <= MAX_WORD_BYTES && is_device_name(name);
    if let Some(name) = devices.iter().find(|name| !is_name(name)) {
        faults.expected("devices", "names of CDI devices", format!("{name:.64?}"));
    }
    let generic = &description.generic;
    if generic.len() > MAX_GENERIC_KINDS {
        faults.expected("generic", "at most 64 kinds", generic.len());
    }
    for (kind, amount) in generic {
        let names = match amount {
            GenericAmount::Count(_) => &[][..],
            GenericAmount::Names(names) => names,
        };
        if names.len() > MAX_DEVICES {
            faults.expected("generic", "at most 1024 names of a kind", names.len());
        }
        if !is_kind(kind) || !names.iter().all(|name| is_generic_name(name)) {
            faults.expected(
                "generic",
                "kinds and names without spaces and commas",
                format!("{kind:.64?}"),
            );
        }
    }
}

/// The name of a generic resource: names are handed to containers with commas between them.
pub fn is_generic_name(name: &str) -> bool {
    let plain = |c: char| !c.is_whitespace() && !c.is_control() && c != ',';
    (1..=MAX_WORD_BYTES).contains(&name.len()) && name.chars().all(plain)
}

/// The kind of a generic resource: a part of a variable's name.
pub fn is_kind(kind: &str) -> bool {
    is_generic_name(kind) && !kind.contains('=')
}

/// The checks of the labels that a node is started with.
pub fn engine_labels(given: &Labels) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    labels(&mut faults, "engine_labels", given);
    faults.found
}

/// The checks of the cluster's spec.
pub fn cluster(spec: &ClusterSpec) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    if spec.name != "default" {
        names::check(&mut faults, "name", &spec.name);
    }
    labels(&mut faults, "labels", &spec.labels);
    // Ended tasks are replicated; ten times Swarm's five is plenty.
    if spec.task_history_limit > 50 {
        faults.invalid(
            "task_history_limit",
            format!("expected at most 50, found {}", spec.task_history_limit),
        );
    }
    let heartbeat = Duration::from_millis(200)..=Duration::from_secs(60);
    if !heartbeat.contains(&spec.heartbeat_period) {
        faults.invalid(
            "heartbeat_period",
            format!("expected 200ms to 60s, found {:?}", spec.heartbeat_period),
        );
    }
    let hour = Duration::from_secs(3600);
    // A hundred years: users of Swarm ask for 99, and wall time ends in 2262.
    if !(hour..=hour * 876_000).contains(&spec.certificate_life) {
        faults.invalid(
            "certificate_life",
            format!(
                "expected at least 1h and at most 100 years, found {:?}",
                spec.certificate_life
            ),
        );
    }
    network::pools(&mut faults, &spec.pools);
    // Swarm's range: neither a system port nor a dynamic one.
    if !(1024..=49151).contains(&spec.data_path_port) {
        faults.expected("data_path_port", "a port from 1024 to 49151", spec.data_path_port);
    }
    if spec.snapshot_interval == 0 {
        faults.expected("snapshot_interval", "at least 1 log entry", 0);
    }
    // Each is a copy of the whole state on every manager's disk.
    if spec.max_snapshots > 1000 {
        faults.expected("max_snapshots", "at most 1000", spec.max_snapshots);
    }
    external_ca::check(&mut faults, &spec.external_cas);
    faults.found
}

/// The checks of an update's external CAs against the root that the cluster has.
pub fn external_cas(spec: &ClusterSpec, status: &ClusterStatus) -> Vec<FieldFault> {
    let mut faults = Faults::default();
    external_ca::check_against_root(&mut faults, &spec.external_cas, status);
    faults.found
}

/// Collects faults in the order of the checks.
#[derive(Debug, Default)]
struct Faults {
    found: Vec<FieldFault>,
}

impl Faults {
    fn invalid(&mut self, field: impl Into<String>, message: impl Into<String>) {
        if self.found.len() >= MAX_FAULTS {
            return;
        }
        self.found.push(FieldFault {
            unsupported: false,
            field: field.into(),
            message: message.into(),
        });
    }

    fn expected(&mut self, field: impl Into<String>, expected: &str, found: impl Display) {
        self.invalid(field, format!("expected {expected}, found {found}"));
    }
}

fn labels(faults: &mut Faults, field: &str, labels: &Labels) {
    for key in labels.keys() {
        if key.is_empty() || key.contains(['\0', '\n']) {
            faults.expected(
                field,
                "a key of at least one character, on one line",
                format!("{key:?}"),
            );
        }
    }
    let bytes: usize = labels.iter().map(|(key, value)| key.len() + value.len()).sum();
    if bytes > MAX_TEXT_BYTES {
        faults.expected(field, "at most 64 KiB in all", format!("{bytes} bytes"));
    }
}
