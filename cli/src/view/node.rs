//! Renders a node as a row of `node ls`, as JSON, and as text.
//!
//! The output combines the managers' view of the node with the node's own description.

use super::{capitalize, format_labels};
use crate::{
    output::{Column, Listing},
    units::{ago, human_size, rfc3339},
};
use serde_json::{Value, json};
use shoal_core::model::split_version;
use shoal_core::model::{GenericAmount, GenericResources, Node, NodeState, PathFault, Resources, WallTime};
use shoal_docker_json::{
    Dialect,
    node::{self, Reachability, wireguard_name},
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

impl Summary {
    pub(crate) fn hostname(&self) -> &str {
        let description = self.node.description.as_ref();
        description.map_or(self.node.id.as_str(), |description| &description.hostname)
    }
}

/// Maximum number of peers that a row names for each kind of problem.
const MAX_LISTED_PEERS: usize = 5;

const COLUMNS: &[Column] = &[
    Column::hidden("ID", "ID"),
    // The ID, followed by `*` for the connected node.
    Column::new("MarkedID", "ID"),
    Column::new("Hostname", "HOSTNAME"),
    Column::new("Status", "STATUS"),
    Column::new("Availability", "AVAILABILITY"),
    Column::new("ManagerStatus", "MANAGER STATUS"),
    Column::new("EngineVersion", "ENGINE VERSION"),
    // Peers to which container traffic is blocked, lossy or slow.
    Column::new("Network", "NETWORK"),
    Column::new("Conditions", "CONDITIONS"),
    Column::hidden("Self", "SELF"),
    Column::hidden("Tasks", "TASKS"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("TLSStatus", "TLS STATUS"),
    Column::hidden("GitCommit", "GIT COMMIT"),
];

/// Renders the nodes that pass `is_shown`. Takes all nodes, because a row may name others that are filtered
/// out.
pub(crate) fn listing(nodes: &[Summary], is_shown: impl Fn(&Summary) -> bool) -> Listing {
    let mut listing = Listing::new(COLUMNS);
    let peers = by_address(nodes);
    let root_step = nodes.iter().map(|it| it.node.root_step).max();
    for summary in nodes.iter().filter(|summary| is_shown(summary)) {
        let node = &summary.node;
        let description = node.description.as_ref();
        let (version, commit) = split_version(description.map_or("", |it| &it.engine_version));
        let tls_status = match description {
            None => "Unknown",
            Some(_) if Some(node.root_step) == root_step => "Ready",
            Some(_) => "Needs Rotation",
        };
        let mark = if summary.is_self { " *" } else { "" };
        listing.push(vec![
            node.id.as_str().into(),
            format!("{}{mark}", node.id).into(),
            description.map_or("", |description| &description.hostname).into(),
            capitalize(node.status.state.name()).into(),
            capitalize(node.spec.availability.name()).into(),
            manager_status(summary).into(),
            version.into(),
            format_path_faults(node, &peers).into(),
            node.health().into(),
            summary.is_self.into(),
            summary.running_tasks.into(),
            format_labels(&node.spec.labels).into(),
            tls_status.into(),
            commit.into(),
        ]);
    }
    listing
}

fn is_down(node: &Node) -> bool {
    node.status.state == NodeState::Down
}

/// Indexes the nodes by address. A live node takes precedence over a down one that had the same address.
fn by_address(nodes: &[Summary]) -> BTreeMap<&str, &Summary> {
    let mut index = BTreeMap::new();
    for summary in nodes {
        if let Some(description) = &summary.node.description {
            let known = index.entry(description.address.as_str()).or_insert(summary);
            if is_down(&known.node) {
                *known = summary;
            }
        }
    }
    index
}

/// Formats the node's connectivity problems with its peers as `blocked: node2, node3; slow: node4`, or
/// returns an empty string. Nodes that are down are skipped: they are expected to be unreachable, and their
/// own reports are stale.
fn format_path_faults(node: &Node, peers: &BTreeMap<&str, &Summary>) -> String {
    if is_down(node) {
        return String::new();
    }
    let paths = node.description.iter().flat_map(|description| &description.paths);
    let mut faults: BTreeMap<PathFault, Vec<String>> = BTreeMap::new();
    for (address, fault) in paths {
        let address = address.to_string();
        let peer = peers.get(address.as_str());
        if !peer.is_some_and(|peer| is_down(&peer.node)) {
            let name = peer.map_or(address, |peer| peer.hostname().to_owned());
            faults.entry(*fault).or_default().push(name);
        }
    }
    let faults = faults.into_iter().map(|(fault, names)| {
        let fault = match fault {
            PathFault::Blocked => "blocked",
            PathFault::Lossy => "lossy",
            PathFault::Slow => "slow",
        };
        format!("{fault}: {}", format_peers(&names))
    });
    faults.collect::<Vec<_>>().join("; ")
}

fn format_peers(names: &[String]) -> String {
    match names.split_at_checked(MAX_LISTED_PEERS) {
        Some((listed, others)) if !others.is_empty() => {
            format!("{} and {} more", listed.join(", "), others.len())
        }
        _ => names.join(", "),
    }
}

fn manager_status(summary: &Summary) -> String {
    match (&summary.node.manager, summary.leader) {
        (_, true) => "Leader".to_owned(),
        (Some(_), false) => capitalize(summary.reachability.name()),
        (None, false) => String::new(),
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

pub(crate) fn json(summary: &Summary) -> Value {
    let mut object = node::write(
        &summary.node,
        summary.leader,
        summary.reachability,
        Dialect::Shoal,
    );
    if let Some(Value::Object(encryption)) = object.pointer_mut("/Description/Encryption") {
        let handshakes = summary.handshakes.iter().map(|(node, at)| (node, rfc3339(*at)));
        encryption.insert("Handshakes".to_owned(), handshakes.collect());
    }
    object["Reserved"] =
        json!({"NanoCPUs": summary.reserved.cpu.0, "MemoryBytes": summary.reserved.memory.0});
    object["RunningTasks"] = summary.running_tasks.into();
    object
}

/// Returns the output of `inspect --pretty`.
pub(crate) fn pretty(summary: &Summary, now: WallTime) -> String {
    let node = &summary.node;
    let mut lines = vec![("ID", node.id.to_string())];
    let mut add = |name, value: String| lines.push((name, value));
    add("Labels", format_labels(&node.spec.labels));
    add("Role", node.spec.role.name().to_owned());
    add("Availability", capitalize(node.spec.availability.name()));
    add(
        "State",
        format!(
            "{} since {}",
            capitalize(node.status.state.name()),
            ago(node.status.since, now).to_lowercase()
        ),
    );
    add("Message", node.status.message.clone());
    add("Manager", manager_status(summary));
    if let Some(description) = &node.description {
        add("Hostname", description.hostname.clone());
        add(
            "Platform",
            format!("{}/{}", description.platform.os, description.platform.arch),
        );
        if let Some(encryption) = description.encryption {
            let text = format!(
                "WireGuard ({}), key {}",
                wireguard_name(encryption),
                encryption.key
            );
            add("Encryption", text);
            for (node, at) in &summary.handshakes {
                add("Handshake", format!("{node}, {}", ago(*at, now)));
            }
        }
        let cpu = |nanos: u64| {
            format!(
                "{}.{:02}",
                nanos / 1_000_000_000,
                nanos % 1_000_000_000 / 10_000_000
            )
        };
        let total = &description.resources;
        let reserved = &summary.reserved;
        add(
            "Cpus",
            format!("{}, {} reserved", cpu(total.cpu.0), cpu(reserved.cpu.0)),
        );
        let memory = human_size(total.memory.0);
        let taken = human_size(reserved.memory.0);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_list_of_peers_ends_with_a_count() {
        let names = |count: usize| (1..=count).map(|number| format!("n{number}")).collect::<Vec<_>>();
        assert_eq!(format_peers(&names(5)), "n1, n2, n3, n4, n5");
        assert_eq!(format_peers(&names(3000)), "n1, n2, n3, n4, n5 and 2995 more");
    }
}
