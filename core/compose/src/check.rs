//! Runs the managers' validation on the loaded stack and maps each error back to the Compose file.
//!
//! A manager would report the same errors by spec field. Here the user sees the key and its location instead.

use crate::{
    report::Report,
    tree::{Location, Node, Value},
};
use shoal_core::{model::StackSpec, request::validate};

/// Maximum errors to report, since locating each one searches the services.
const MAX_ERRORS: usize = 200;

/// Reports each validation error at the key that caused it.
pub(crate) fn check(report: &mut Report, stack: &StackSpec, tree: &Node) {
    for fault in validate::stack(stack).into_iter().take(MAX_ERRORS) {
        let (at, path) = locate(tree, &with_network_name(stack, &fault.field));
        // Skip follow-up errors for values that already failed to parse.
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

/// Returns whether the field belongs to a service whose `extends` could not be resolved. Resolving removes
/// the `extends` key, so a remaining one indicates failure.
fn is_incomplete(tree: &Node, field: &str) -> bool {
    let service = split_service_field(tree, field).and_then(|(name, _)| tree.get("services")?.get(name));
    service.is_some_and(|service| service.get("extends").is_some())
}

/// Maps service spec fields to the Compose keys that set them. The first key present is used.
const SERVICE_KEYS: &[(&str, &[&str])] = &[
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
    ("task.container.user_namespace", &["userns_mode"]),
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
    ("task.container.probe", &["x-shoal.health"]),
    ("routing", &["x-shoal"]),
    ("automation.affinity", &["x-shoal.placement"]),
    ("automation", &["x-shoal"]),
    ("task.container", &[""]),
];

/// Replaces a network index in `field` with the network's name, because the spec orders networks differently
/// from the file.
fn with_network_name(stack: &StackSpec, field: &str) -> String {
    let named = || {
        let (service, rest) = field.strip_prefix("services.")?.split_once(".task.networks[")?;
        let (index, rest) = rest.split_once(']')?;
        let networks = &stack.services.get(service)?.task.networks;
        let network = &networks.get(index.parse::<usize>().ok()?)?.network;
        Some(format!("services.{service}.task.networks.{network}{rest}"))
    };
    named().unwrap_or_else(|| field.to_owned())
}

/// Network spec fields that have a different path in the file.
const NETWORK_KEYS: &[(&str, &str)] = &[(".subnets", ".ipam.config"), (".options", ".driver_opts")];

/// Returns the location and key path in the file for a spec field.
fn locate(tree: &Node, field: &str) -> (Location, String) {
    let Some((name, inner)) = split_service_field(tree, field) else {
        let moved = NETWORK_KEYS.iter().find_map(|(spec, key)| {
            let (network, rest) = field.split_once(spec)?;
            Some(format!("{network}{key}{rest}"))
        });
        return deepest_match(tree, "", moved.as_deref().unwrap_or(field));
    };
    let service = format!("services.{name}");
    let Some((spec, keys)) = SERVICE_KEYS.iter().find(|(spec, _)| {
        inner
            .strip_prefix(spec)
            .is_some_and(|tail| tail.is_empty() || tail.starts_with(['.', '[']))
    }) else {
        return deepest_match(tree, &service, "");
    };
    let tail = inner[spec.len()..].trim_start_matches('.');
    let found = keys
        .iter()
        .map(|key| {
            (
                format!("{service}.{key}"),
                deepest_match(tree, &service, &format!("{key}.{tail}")),
            )
        })
        .find(|(key_path, (_, path))| path.starts_with(key_path.trim_end_matches('.')) && *path != service)
        .map(|(_, found)| found);
    found.unwrap_or_else(|| deepest_match(tree, &service, ""))
}

/// Follows `path` as far as it exists in the tree. Keys may contain dots, so the longest matching key wins.
fn deepest_match(tree: &Node, start: &str, path: &str) -> (Location, String) {
    let full_path = format!("{start}.{path}");
    let mut node = tree;
    let mut at = tree.at;
    let mut reached = String::new();
    let mut rest = full_path.as_str();
    loop {
        rest = rest.trim_start_matches('.');
        match &node.value {
            Value::Mapping(entries) => {
                let next = entries
                    .iter()
                    .filter_map(|entry| Some((entry, strip_key(rest, &entry.key)?)));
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

/// Returns the rest of `path` if it starts with the whole key `key`.
fn strip_key<'a>(path: &'a str, key: &str) -> Option<&'a str> {
    if key.is_empty() {
        return None;
    }
    let tail = path.strip_prefix(key)?;
    (tail.is_empty() || tail.starts_with(['.', '['])).then_some(tail)
}

/// Splits a stack spec field into the service name and the field within that service.
fn split_service_field<'a>(tree: &Node, field: &'a str) -> Option<(&'a str, &'a str)> {
    let rest = field.strip_prefix("services.")?;
    let services = match tree.get("services").map(|services| &services.value) {
        Some(Value::Mapping(entries)) => entries.as_slice(),
        Some(Value::Scalar(_) | Value::Sequence(_)) | None => &[],
    };
    let named = services.iter().filter_map(|entry| strip_key(rest, &entry.key));
    let inner = named.min_by_key(|inner| inner.len())?;
    Some((&rest[..rest.len() - inner.len()], inner.trim_start_matches('.')))
}
