//! Limits on the number of things in a request, checked before any other work on it.
//!
//! The checks here only count, so clients and managers run them first. They apply to new requests; stored objects are never
//! checked again. Limits on single fields are in `validate`. `docs/limits.md` lists all of them.

use crate::{
    model::{Mode, ServiceSpec, StackSpec},
    refusal::FieldFault,
};

/// Replicas or completions of one service, of one stack, and added by one request: the largest cluster that is planned for.
pub const MAX_REPLICAS: u32 = 100_000;

/// Published ports of one service: ranges of a few hundred are in use, and each is a rule of every node.
pub const MAX_PORTS: usize = 1024;

/// Published ports of all services of one stack.
pub const MAX_STACK_PORTS: usize = 16 * MAX_PORTS;

/// Items of any other list of a service: mounts, secrets and configs, devices, dependencies.
pub const MAX_ITEMS: usize = 4096;

/// Constraints of one service: each is evaluated on every node.
pub const MAX_CONSTRAINTS: usize = 1024;

/// Spread preferences of one service: each is a level of the scheduler's tree.
pub const MAX_PREFERENCES: usize = 64;

/// Services of one stack, and its secrets and configs together: each is two of a transaction's `MAX_CHANGES`.
pub const MAX_STACK_OBJECTS: usize = 4096;

/// Networks of one stack: each subnet is compared with those of all other networks.
pub const MAX_STACK_NETWORKS: usize = 1024;

/// Users of one cluster.
pub const MAX_USERS: usize = 4096;

/// Valid certificates of one user: each change writes all of them again.
pub const MAX_CERTIFICATES: usize = 1024;

/// Returns the limits that a service or a standalone container exceeds.
pub fn service(spec: &ServiceSpec) -> Vec<FieldFault> {
    let (container, placement) = (&spec.task.container, &spec.task.placement);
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
            placement.platforms.len(),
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
    mode(spec.mode).into_iter().chain(lists).collect()
}

/// Returns the limits that a stack or one of its services exceeds.
pub fn stack(spec: &StackSpec) -> Vec<FieldFault> {
    let mut faults = Vec::new();
    for (name, one) in &spec.services {
        faults.extend(service(one).into_iter().map(|fault| FieldFault {
            field: format!("services.{name}.{}", fault.field),
            ..fault
        }));
    }
    if !faults.is_empty() {
        return faults;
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
pub fn encoded_bytes(spec: &ServiceSpec) -> usize {
    postcard::to_extend(spec, Vec::new()).map_or(0, |bytes| bytes.len())
}

/// Returns the fault of a mode with too many replicas or completions.
pub(crate) fn mode(mode: Mode) -> Option<FieldFault> {
    match mode {
        Mode::Replicated { replicas } => exceeded("mode.replicated.replicas", replicas, MAX_REPLICAS, ""),
        Mode::ReplicatedJob { completions, .. } => {
            exceeded("mode.replicated_job.completions", completions, MAX_REPLICAS, "")
        }
        Mode::Global | Mode::GlobalJob => None,
    }
}

/// Returns the number of slots that a mode asks for. A global service asks for none: the nodes decide.
pub(crate) fn replicas(mode: Mode) -> u64 {
    match mode {
        Mode::Replicated { replicas } => replicas.into(),
        Mode::ReplicatedJob { completions, .. } => completions.into(),
        Mode::Global | Mode::GlobalJob => 0,
    }
}

fn exceeded<N: Ord + std::fmt::Display>(field: &str, count: N, max: N, unit: &str) -> Option<FieldFault> {
    (count > max).then(|| FieldFault {
        unsupported: false,
        field: field.to_owned(),
        message: format!("expected at most {max}{unit}, found {count}"),
    })
}
