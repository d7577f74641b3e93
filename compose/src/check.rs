//! The managers' own checks, run on what was read, with their fields turned back into lines of the file.
//!
//! A manager would refuse the same with the path of a spec's field; here the user gets the key that he
//! wrote and its place.

use crate::{
    report::Report,
    tree::{At, Node, Value},
};
use shoal_core::{model::StackSpec, validate};

/// Faults that are located in the file; each takes a search through its services.
const MAX_FAULTS: usize = 200;

/// Reports every fault of the stack at the key it comes from.
pub(crate) fn check(report: &mut Report, stack: &StackSpec, tree: &Node) {
    for fault in validate::stack(stack).into_iter().take(MAX_FAULTS) {
        let (at, path) = place(tree, &with_names(stack, &fault.field));
        // What could not be read has a message already, and what follows from that needs none.
        if report.has_error_within(&path) || is_incomplete(tree, &fault.field) {
            continue;
        }
        let message = if fault.unsupported {
            format!("not supported: {}", fault.message)
        } else {
            fault.message
        };
        report.error(at, &path, message);
    }
}

/// Could the service not be extended? The key is gone otherwise.
fn is_incomplete(tree: &Node, field: &str) -> bool {
    let service = in_service(tree, field).and_then(|(name, _)| tree.get("services")?.get(name));
    service.is_some_and(|service| service.get("extends").is_some())
}

/// Fields of a service's spec, and the keys of the file that set them; the first that is there counts.
const KEYS: &[(&str, &[&str])] = &[
    ("update", &["deploy.update_config"]),
    ("rollback", &["deploy.rollback_config"]),
    ("depends_on", &["depends_on"]),
    ("labels", &["deploy.labels"]),
    ("mode", &["deploy.replicas", "scale", "deploy.mode"]),
    ("ports", &["ports"]),
    ("endpoint_mode", &["deploy.endpoint_mode"]),
    ("task.networks", &["networks"]),
    ("task.placement", &["deploy.placement"]),
    ("task.restart", &["deploy.restart_policy", "restart"]),
    ("task.reservations.cpu", &["deploy.resources.reservations.cpus"]),
    (
        "task.reservations.memory",
        &["deploy.resources.reservations.memory", "mem_reservation"],
    ),
    (
        "task.container.limits.cpu",
        &["deploy.resources.limits.cpus", "cpus"],
    ),
    (
        "task.container.limits.memory",
        &["deploy.resources.limits.memory", "mem_limit"],
    ),
    (
        "task.container.limits.pids",
        &["deploy.resources.limits.pids", "pids_limit"],
    ),
    ("task.container.command", &["entrypoint"]),
    ("task.container.args", &["command"]),
    ("task.container.env", &["environment", "env_file"]),
    ("task.container.workdir", &["working_dir"]),
    ("task.container.groups", &["group_add"]),
    ("task.container.mounts", &["volumes", "tmpfs"]),
    ("task.container.payloads", &["secrets", "configs"]),
    ("task.container.cap_add", &["cap_add"]),
    ("task.container.cap_drop", &["cap_drop"]),
    ("task.container.devices", &["devices"]),
    (
        "task.container.cdi",
        &["gpus", "deploy.resources.reservations.devices", "devices"],
    ),
    ("task.container.apparmor", &["security_opt"]),
    ("task.container.seccomp_profile", &["security_opt"]),
    (
        "task.generic_reservations",
        &["deploy.resources.reservations.generic_resources"],
    ),
    ("task.container.hostname", &["hostname"]),
    ("task.container.network", &["network_mode", "networks"]),
    ("task.container.block_io", &["blkio_config"]),
    ("task.container.mac_address", &["mac_address"]),
    ("task.container.pid_service", &["pid"]),
    ("task.container.ipc_service", &["ipc"]),
    ("task.container.dns.servers", &["dns"]),
    ("task.container.dns.search", &["dns_search"]),
    ("task.container.dns.options", &["dns_opt"]),
    ("task.container.stop_grace", &["stop_grace_period"]),
    ("task.container.log", &["logging.options"]),
    ("task.container.health", &["healthcheck"]),
    ("task.container", &[""]),
];

/// A service's networks are in another order than in the file, and named there.
fn with_names(stack: &StackSpec, field: &str) -> String {
    let named = || {
        let (service, rest) = field.strip_prefix("services.")?.split_once(".task.networks[")?;
        let (index, rest) = rest.split_once(']')?;
        let networks = &stack.services.get(service)?.task.networks;
        let network = &networks.get(index.parse::<usize>().ok()?)?.network;
        Some(format!("services.{service}.task.networks.{network}{rest}"))
    };
    named().unwrap_or_else(|| field.to_owned())
}

/// Fields of a network's spec that the file writes elsewhere.
const NETWORK_KEYS: &[(&str, &str)] = &[(".subnets", ".ipam.config"), (".options", ".driver_opts")];

/// The place of a spec's field in the file, and its path there.
fn place(tree: &Node, field: &str) -> (At, String) {
    let Some((name, inner)) = in_service(tree, field) else {
        let moved = NETWORK_KEYS.iter().find_map(|(spec, key)| {
            let (network, rest) = field.split_once(spec)?;
            Some(format!("{network}{key}{rest}"))
        });
        return deepest(tree, "", moved.as_deref().unwrap_or(field));
    };
    let service = format!("services.{name}");
    let Some((spec, keys)) = KEYS.iter().find(|(spec, _)| {
        inner
            .strip_prefix(spec)
            .is_some_and(|tail| tail.is_empty() || tail.starts_with(['.', '[']))
    }) else {
        return deepest(tree, &service, "");
    };
    let tail = inner[spec.len()..].trim_start_matches('.');
    let found = keys
        .iter()
        .map(|key| {
            (
                format!("{service}.{key}"),
                deepest(tree, &service, &format!("{key}.{tail}")),
            )
        })
        .find(|(wanted, (_, path))| path.starts_with(wanted.trim_end_matches('.')) && *path != service)
        .map(|(_, found)| found);
    found.unwrap_or_else(|| deepest(tree, &service, ""))
}

/// Follows a path as far as the file goes. Names may have dots, so that the longest key that fits is the next one.
fn deepest(tree: &Node, start: &str, path: &str) -> (At, String) {
    let whole = format!("{start}.{path}");
    let (mut node, mut at, mut reached, mut rest) = (tree, tree.at, String::new(), whole.as_str());
    loop {
        rest = rest.trim_start_matches('.');
        match &node.value {
            Value::Mapping(entries) => {
                let next = entries
                    .iter()
                    .filter_map(|entry| Some((entry, after(rest, &entry.key)?)));
                let Some((entry, tail)) = next.max_by_key(|(entry, _)| entry.key.len()) else {
                    return (at, reached);
                };
                (node, at, rest) = (&entry.value, entry.at, tail);
                let dot = if reached.is_empty() { "" } else { "." };
                reached = format!("{reached}{dot}{}", entry.key);
            }
            Value::Sequence(items) => {
                let index = rest.strip_prefix('[').and_then(|rest| rest.split_once(']'));
                let item = index
                    .and_then(|(index, tail)| Some((index, items.get(index.parse::<usize>().ok()?)?, tail)));
                let Some((index, item, tail)) = item else {
                    return (at, reached);
                };
                (node, at, rest) = (item, item.at, tail);
                reached = format!("{reached}[{index}]");
            }
            Value::Scalar(_) => return (at, reached),
        }
    }
}

/// What follows a key at the beginning of a path.
fn after<'a>(path: &'a str, key: &str) -> Option<&'a str> {
    let tail = path.strip_prefix(key).filter(|_| !key.is_empty())?;
    (tail.is_empty() || tail.starts_with(['.', '['])).then_some(tail)
}

/// The service that a field of a stack's spec is of, and the field within it.
fn in_service<'a>(tree: &Node, field: &'a str) -> Option<(&'a str, &'a str)> {
    let rest = field.strip_prefix("services.")?;
    let services = match tree.get("services").map(|services| &services.value) {
        Some(Value::Mapping(entries)) => entries.as_slice(),
        Some(Value::Scalar(_) | Value::Sequence(_)) | None => &[],
    };
    let named = services.iter().filter_map(|entry| after(rest, &entry.key));
    let inner = named.min_by_key(|inner| inner.len())?;
    Some((&rest[..rest.len() - inner.len()], inner.trim_start_matches('.')))
}
