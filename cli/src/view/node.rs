//! Renders a node as a row of `node ls`, as JSON, and as text.
//!
//! The output combines the managers' view of the node with the node's own description.

use super::{format_labels, meta_json, omit_empty};
use crate::{
    output::{Column, Listing},
    units::{ago, human_size, rfc3339},
};
use serde_json::{Value, json};
use shoal_core::model::{
    Availability, GenericAmount, GenericResources, Node, NodeEncryption, NodeState, PathFault, Resources,
    Role, WallTime,
};
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub(crate) node: Node,
    pub(crate) leader: bool,
    /// The time of the last WireGuard handshake with each peer, by address. Only the node itself can report
    /// it.
    pub(crate) handshakes: BTreeMap<String, WallTime>,
    /// Whether this is the connected node.
    pub(crate) is_self: bool,
    pub(crate) running_tasks: u32,
    pub(crate) reserved: Resources,
    /// Only meaningful for a manager.
    pub(crate) reachability: Reachability,
}

/// Whether the leader can reach a manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reachability {
    Reachable,
    Unreachable,
    /// It is catching up on the log and is not a voter yet.
    Joining,
    /// There is no leader to report it.
    Unknown,
}

impl Summary {
    pub(crate) fn hostname(&self) -> &str {
        let description = self.node.description.as_ref();
        description.map_or(self.node.id.as_str(), |description| &description.hostname)
    }
}

impl Reachability {
    fn name(self) -> &'static str {
        match self {
            Self::Reachable => "Reachable",
            Self::Unreachable => "Unreachable",
            Self::Joining => "Joining",
            Self::Unknown => "Unknown",
        }
    }
}

const COLUMNS: &[Column] = &[
    Column::hidden("ID", "ID"),
    // The table marks the connected node.
    Column::new("MarkedID", "ID"),
    Column::new("Hostname", "HOSTNAME"),
    Column::new("Status", "STATUS"),
    Column::new("Availability", "AVAILABILITY"),
    Column::new("ManagerStatus", "MANAGER STATUS"),
    Column::new("EngineVersion", "ENGINE VERSION"),
    // Peers to which container traffic is blocked, lossy or slow.
    Column::new("Network", "NETWORK"),
    Column::hidden("Self", "SELF"),
    Column::hidden("Tasks", "TASKS"),
    Column::hidden("Labels", "LABELS"),
];

/// Renders the nodes that pass `is_shown`. Takes all nodes, because a row may name others that are filtered
/// out.
pub(crate) fn listing(nodes: &[Summary], is_shown: impl Fn(&Summary) -> bool) -> Listing {
    let mut listing = Listing::new(COLUMNS);
    for summary in nodes.iter().filter(|summary| is_shown(summary)) {
        let node = &summary.node;
        let description = node.description.as_ref();
        let mark = if summary.is_self { " *" } else { "" };
        listing.push(vec![
            node.id.as_str().into(),
            format!("{}{mark}", node.id).into(),
            description.map_or("", |description| &description.hostname).into(),
            state_name(node.status.state).into(),
            availability_name(node.spec.availability).into(),
            manager_status(summary).into(),
            description
                .map_or("", |description| &description.engine_version)
                .into(),
            format_path_faults(node, nodes).into(),
            summary.is_self.into(),
            summary.running_tasks.into(),
            format_labels(&node.spec.labels).into(),
        ]);
    }
    listing
}

/// Formats the node's path faults as `blocked: two, three; slow: four`, or an empty string if there are none.
/// Nodes that are down are skipped: they are expected to be unreachable, and their own reports are stale.
fn format_path_faults(node: &Node, nodes: &[Summary]) -> String {
    let is_down = |node: &Node| node.status.state == NodeState::Down;
    if is_down(node) {
        return String::new();
    }
    let paths = node.description.iter().flat_map(|description| &description.paths);
    let mut faults: BTreeMap<PathFault, Vec<String>> = BTreeMap::new();
    for (address, fault) in paths {
        let address = address.to_string();
        let has_address = |other: &&Summary| {
            let description = other.node.description.as_ref();
            description.is_some_and(|description| description.address == address)
        };
        let other = nodes
            .iter()
            .filter(has_address)
            .min_by_key(|other| is_down(&other.node));
        if other.is_some_and(|other| is_down(&other.node)) {
            continue;
        }
        let name = other.map_or(address.clone(), |other| other.hostname().to_owned());
        faults.entry(*fault).or_default().push(name);
    }
    let faults = faults.into_iter().map(|(fault, names)| {
        let fault = match fault {
            PathFault::Blocked => "blocked",
            PathFault::Lossy => "lossy",
            PathFault::Slow => "slow",
        };
        format!("{fault}: {}", names.join(", "))
    });
    faults.collect::<Vec<_>>().join("; ")
}

pub(crate) fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Unknown => "Unknown",
        NodeState::Ready => "Ready",
        NodeState::Down => "Down",
    }
}

fn availability_name(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "Active",
        Availability::Pause => "Pause",
        Availability::Drain => "Drain",
    }
}

fn manager_status(summary: &Summary) -> &'static str {
    match (&summary.node.manager, summary.leader) {
        (_, true) => "Leader",
        (Some(_), false) => summary.reachability.name(),
        (None, false) => "",
    }
}

fn role_name(role: Role) -> &'static str {
    match role {
        Role::Worker => "worker",
        Role::Manager => "manager",
    }
}

/// Returns which WireGuard implementation a node uses.
fn wireguard(encryption: NodeEncryption) -> &'static str {
    if encryption.userspace {
        "shoal-net"
    } else {
        "kernel"
    }
}

/// Formats generic resources as `gpu=UUID1,UUID2 ssd=3`.
pub(super) fn format_generic(generic: &GenericResources) -> String {
    let texts = generic.iter().map(|(kind, amount)| match amount {
        GenericAmount::Count(count) => format!("{kind}={count}"),
        GenericAmount::Names(names) => format!("{kind}={}", names.join(",")),
    });
    texts.collect::<Vec<_>>().join(" ")
}

/// Returns generic resources as in Docker's API: one entry per count, and one per name.
pub(super) fn generic_json(generic: &GenericResources) -> Value {
    let entries = generic.iter().flat_map(|(kind, amount)| match amount {
        GenericAmount::Count(count) => vec![json!({"DiscreteResourceSpec": {"Kind": kind, "Value": count}})],
        GenericAmount::Names(names) => names
            .iter()
            .map(|name| json!({"NamedResourceSpec": {"Kind": kind, "Value": name}}))
            .collect(),
    });
    entries.collect()
}

pub(crate) fn json(summary: &Summary) -> Value {
    let node = &summary.node;
    let mut object = meta_json(node.id.as_str(), &node.meta);
    let mut put = |key: &str, value: Value| object.insert(key.to_owned(), value);
    put(
        "Spec",
        json!({
            "Labels": node.spec.labels,
            "Role": role_name(node.spec.role),
            "Availability": availability_name(node.spec.availability).to_lowercase(),
        }),
    );
    let handshakes = summary.handshakes.iter();
    let handshakes: BTreeMap<_, _> = handshakes.map(|(node, at)| (node, rfc3339(*at))).collect();
    let description = node.description.as_ref().map(|description| {
        let routes: Vec<_> = description.routes.iter().map(ToString::to_string).collect();
        let problems = description.problems.iter();
        let problems = problems.map(|problem| json!({"What": problem.what, "Remedy": problem.remedy}));
        json!({
            "Hostname": description.hostname,
            "Platform": {"Architecture": description.platform.arch, "OS": description.platform.os},
            "Resources": {
                "NanoCPUs": description.resources.cpu.0,
                "MemoryBytes": description.resources.memory.0,
            },
            "Engine": {"EngineVersion": description.engine_version, "Labels": description.engine_labels},
            "GenericResources": generic_json(&description.generic),
            "Devices": description.devices,
            "Routes": routes,
            "Problems": problems.collect::<Vec<_>>(),
            "Volumes": description.volumes,
            "HostPaths": description.host_paths,
            "Encryption": description.encryption.map(|encryption| json!({
                "PublicKey": encryption.key.to_string(),
                "WireGuard": wireguard(encryption),
                "Handshakes": handshakes,
            })),
        })
    });
    put("Description", json!(description));
    put(
        "Status",
        omit_empty(json!({
            "State": state_name(node.status.state).to_lowercase(),
            "Message": node.status.message,
            "Addr": node.description.as_ref().map(|description| description.address.clone()),
        })),
    );
    let manager = node.manager.as_ref();
    let manager = manager.map(
        |manager| json!({"Leader": summary.leader, "Reachability": summary.reachability.name().to_lowercase(), "Addr": manager.address}),
    );
    put("ManagerStatus", json!(manager));
    put(
        "Reserved",
        json!({"NanoCPUs": summary.reserved.cpu.0, "MemoryBytes": summary.reserved.memory.0}),
    );
    put("RunningTasks", json!(summary.running_tasks));
    Value::Object(object)
}

/// Returns the output of `inspect --pretty`.
pub(crate) fn pretty(summary: &Summary, now: WallTime) -> String {
    let node = &summary.node;
    let mut lines = vec![("ID", node.id.to_string())];
    let mut add = |name, value: String| lines.push((name, value));
    add("Labels", format_labels(&node.spec.labels));
    add("Role", role_name(node.spec.role).to_owned());
    add(
        "Availability",
        availability_name(node.spec.availability).to_owned(),
    );
    add(
        "State",
        format!(
            "{} since {}",
            state_name(node.status.state),
            ago(node.status.since, now)
        ),
    );
    add("Message", node.status.message.clone());
    add("Manager", manager_status(summary).to_owned());
    if let Some(description) = &node.description {
        add("Hostname", description.hostname.clone());
        add(
            "Platform",
            format!("{}/{}", description.platform.os, description.platform.arch),
        );
        if let Some(encryption) = description.encryption {
            let text = format!("WireGuard of {}, key {}", wireguard(encryption), encryption.key);
            add("Encryption", text);
            for (node, at) in &summary.handshakes {
                add("Last handshake", format!("{node}, {}", ago(*at, now)));
            }
        }
        let cpu = |nanos: u64| {
            format!(
                "{}.{:02}",
                nanos / 1_000_000_000,
                nanos % 1_000_000_000 / 10_000_000
            )
        };
        let (total, reserved) = (&description.resources, &summary.reserved);
        add(
            "Cpus",
            format!("{}, {} reserved", cpu(total.cpu.0), cpu(reserved.cpu.0)),
        );
        let (memory, taken) = (human_size(total.memory.0), human_size(reserved.memory.0));
        add("Memory", format!("{memory}, {taken} reserved"));
        add("Engine labels", format_labels(&description.engine_labels));
        add("Generic", format_generic(&description.generic));
        add("CDI devices", description.devices.join(", "));
        add("Version", description.engine_version.clone());
        add("Address", description.address.clone());
        let routes: Vec<_> = description.routes.iter().map(ToString::to_string).collect();
        add("Routes", routes.join(", "));
        for problem in &description.problems {
            add("Problem", problem.what.clone());
            add("Remedy", problem.remedy.clone());
        }
    }
    add("Tasks", summary.running_tasks.to_string());
    add("Joined", ago(node.meta.created_at, now));
    crate::output::fields(lines)
}
