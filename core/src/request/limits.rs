//! Limits on the number of items in a request, checked before any other work on it.
//!
//! These checks only count, so clients and managers run them first. They apply to new requests; stored
//! objects are never checked again. Limits on single fields are in `validate`. `docs/limits.md` lists all of
//! them.

use crate::{
    model::{Labels, Mode, MountSource, ServiceSpec, StackSpec},
    request::rejection::FieldError,
};

/// Maximum replicas or completions per service, per stack, and added by one request. Matches the largest
/// supported cluster.
pub const MAX_REPLICAS: u32 = 100_000;

/// Maximum published ports per service. Ranges of a few hundred occur in practice, and each port is a rule on
/// every node.
pub const MAX_PORTS: usize = 1024;

/// Maximum published ports across all services of a stack.
pub const MAX_STACK_PORTS: usize = 16 * MAX_PORTS;

/// Maximum length of a service's other lists: mounts, secrets and configs, devices, dependencies.
pub const MAX_ITEMS: usize = 4096;

/// Maximum constraints per service. Each is evaluated on every node.
pub const MAX_CONSTRAINTS: usize = 1024;

/// Maximum spread preferences per service. Each adds a level to the scheduler's tree.
pub const MAX_PREFERENCES: usize = 64;

/// Maximum services per stack, and maximum secrets and configs combined. Each of them takes two of the
/// `MAX_CHANGES` changes that a transaction may contain.
pub const MAX_STACK_OBJECTS: usize = 4096;

/// Maximum networks per stack. Each subnet is compared with those of all other networks.
pub const MAX_STACK_NETWORKS: usize = 1024;

/// Maximum users per cluster.
pub const MAX_USERS: usize = 4096;

/// Maximum valid certificates and tokens per user. Every change rewrites all of them.
pub const MAX_CERTIFICATES: usize = 1024;

/// Maximum number of backup stores in a cluster.
pub const MAX_BACKUP_STORES: usize = 64;

/// Maximum number of volume names with a record. The leader examines every record once a second.
pub const MAX_VOLUME_RECORDS: usize = 10_000;

/// Maximum number of operations on volumes that run at once, and of volumes in one operation.
pub const MAX_VOLUME_OPERATIONS: usize = 128;
pub const MAX_OPERATION_VOLUMES: usize = 64;

/// Maximum size of a volume's labels, and of its options. Even when escaped as JSON, both fit into its record.
pub const MAX_VOLUME_TEXT_BYTES: usize = 64 << 10;

/// Maximum standalone containers of a worker, beyond which it cannot create more itself.
pub const MAX_NODE_CONTAINERS: usize = 1024;

/// Maximum published ports of a worker's standalone containers. Fewer than the cluster has dynamic ports.
pub const MAX_NODE_PORTS: usize = 2 * MAX_PORTS;

/// Maximum total size of the specs of a worker's standalone containers: 16 KiB each on average.
pub const MAX_NODE_BYTES: usize = 16 << 20;

/// Maximum bridge networks of a worker. Docker's default address pools allow about 30.
pub const MAX_NODE_NETWORKS: usize = 64;

/// Returns the limits that a service or a standalone container exceeds.
pub fn service(spec: &ServiceSpec) -> Vec<FieldError> {
    let container = &spec.task.container;
    let placement = &spec.task.placement;
    let counts = [
        ("ports", spec.ports.len(), MAX_PORTS),
        ("depends_on", spec.depends_on.len(), MAX_ITEMS),
        (
            "task.placement.constraints",
            placement.constraints.len(),
            MAX_CONSTRAINTS,
        ),
        (
            "task.placement.preferences",
            placement.preferences.len(),
            MAX_PREFERENCES,
        ),
        (
            "task.placement.platforms",
            placement.platforms.len().max(placement.selected_platforms.len()),
            MAX_CONSTRAINTS,
        ),
        ("task.container.mounts", container.mounts.len(), MAX_ITEMS),
        ("task.container.payloads", container.payloads.len(), MAX_ITEMS),
        ("task.container.devices", container.devices.len(), MAX_ITEMS),
        (
            "task.container.device_rules",
            container.device_rules.len(),
            MAX_ITEMS,
        ),
        ("task.container.groups", container.groups.len(), MAX_ITEMS),
        ("task.container.cap_add", container.cap_add.len(), MAX_ITEMS),
        ("task.container.cap_drop", container.cap_drop.len(), MAX_ITEMS),
        ("task.container.sysctls", container.sysctls.len(), MAX_ITEMS),
        ("task.container.ulimits", container.ulimits.len(), MAX_ITEMS),
    ];
    let lists = counts
        .into_iter()
        .filter_map(|(field, count, max)| exceeded(field, count, max, ""));
    let mut errors: Vec<_> = mode(spec.mode).into_iter().chain(lists).collect();
    for (index, mount) in container.mounts.iter().enumerate() {
        if let MountSource::Volume { labels, driver, .. } = &mount.source {
            errors.extend(volume(labels, &driver.options).map(|error| FieldError {
                field: format!("task.container.mounts[{index}].{}", error.field),
                ..error
            }));
        }
    }
    errors
}

/// Returns the first limit that a new volume's labels or options exceed.
pub fn volume(labels: &Labels, options: &Labels) -> Option<FieldError> {
    [("labels", labels), ("options", options)]
        .into_iter()
        .find_map(|(field, pairs)| {
            let bytes = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
            exceeded(field, pairs.len(), MAX_ITEMS, "")
                .or_else(|| exceeded(field, bytes, MAX_VOLUME_TEXT_BYTES, " bytes"))
        })
}

/// Returns the limits that a stack or one of its services exceeds.
pub fn stack(spec: &StackSpec) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (name, one) in &spec.services {
        errors.extend(service(one).into_iter().map(|error| FieldError {
            field: format!("services.{name}.{}", error.field),
            ..error
        }));
    }
    if !errors.is_empty() {
        return errors;
    }
    let services = spec.services.values();
    let ports = services.clone().map(|service| service.ports.len()).sum();
    let replicas: u64 = services.map(|service| replicas(service.mode)).sum();
    let payloads = spec.secrets.len() + spec.configs.len();
    let payloads_field = if spec.secrets.is_empty() {
        "configs"
    } else {
        "secrets"
    };
    let totals = [
        exceeded(
            "services",
            spec.services.len(),
            MAX_STACK_OBJECTS,
            " services in a stack",
        ),
        exceeded("services", replicas, MAX_REPLICAS.into(), " replicas in a stack"),
        exceeded("services", ports, MAX_STACK_PORTS, " published ports in a stack"),
        exceeded(
            "networks",
            spec.networks.len(),
            MAX_STACK_NETWORKS,
            " networks in a stack",
        ),
        exceeded(
            payloads_field,
            payloads,
            MAX_STACK_OBJECTS,
            " secrets and configs in a stack",
        ),
    ];
    totals.into_iter().flatten().collect()
}

/// Returns the size of a spec in a compact encoding, which is close to its size in the log.
pub fn encoded_bytes(spec: &impl serde::Serialize) -> usize {
    postcard::to_extend(spec, Vec::new()).map_or(0, |bytes| bytes.len())
}

/// Returns an error if the mode has too many replicas or completions.
pub(crate) fn mode(mode: Mode) -> Option<FieldError> {
    match mode {
        Mode::Replicated { replicas } => exceeded("mode.replicated.replicas", replicas, MAX_REPLICAS, ""),
        Mode::ReplicatedJob { completions, .. } => {
            exceeded("mode.replicated_job.completions", completions, MAX_REPLICAS, "")
        }
        Mode::Global | Mode::GlobalJob => None,
    }
}

/// Returns the number of slots that a mode requests, or 0 for a global mode, where it depends on the nodes.
pub(crate) fn replicas(mode: Mode) -> u64 {
    match mode {
        Mode::Replicated { replicas } => replicas.into(),
        Mode::ReplicatedJob { completions, .. } => completions.into(),
        Mode::Global | Mode::GlobalJob => 0,
    }
}

fn exceeded<N: Ord + std::fmt::Display>(field: &str, count: N, max: N, unit: &str) -> Option<FieldError> {
    (count > max).then(|| FieldError {
        unsupported: false,
        field: field.to_owned(),
        message: format!("expected at most {max}{unit}, found {count}"),
    })
}
