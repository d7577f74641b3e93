//! The scheduler's node filters, and the messages that explain why nodes were rejected.
//!
//! Filters run in the order in which a user would consider them: node properties before free resources. If no
//! node passes, the tasks report the filter that rejected the node that got furthest.

use super::{Requirements, generic, table::NodeInfo};
use crate::{
    data::host_paths,
    model::{
        CpuNanos, HostPath, Node, NodeId, NodeState, Platform, Resources, WaitCode,
        constraint::normalize_arch,
    },
    plan::devices,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of nodes whose own reasons a wait quotes.
const MAX_OBSTACLES: usize = 3;

/// The filters, in the order in which they are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Filter {
    Ready,
    Platform,
    Constraint,
    Device,
    VolumeDriver,
    Encryption,
    UserNamespace,
    Version,
    /// The required affinity rule with this index.
    Affinity(usize),
    Resources,
    HostPort,
    MaxReplicas,
    /// Last, so that a node which fails it has passed all others.
    HostPath,
}

/// Returns the first filter that rejects the node, if any.
pub(crate) fn check(entry: &NodeInfo, requirements: &Requirements) -> Result<(), Filter> {
    let node = &entry.node;
    let is_available = if requirements.is_standalone {
        node.status.state == NodeState::Ready
    } else {
        entry.is_schedulable()
    };
    if !is_available {
        return Err(Filter::Ready);
    }
    let platform = node.description.as_ref().map(|described| &described.platform);
    if !requirements.platforms.is_empty()
        && !requirements
            .platforms
            .iter()
            .any(|p| supports_platform(platform, p))
    {
        return Err(Filter::Platform);
    }
    if !requirements
        .constraints
        .iter()
        .all(|constraint| constraint.matches(node))
    {
        return Err(Filter::Constraint);
    }
    let has_devices = || {
        let described = node.description.as_ref();
        let present = described.map_or(&[][..], |described| &described.devices);
        devices::choose(&requirements.devices, present).is_ok()
    };
    if !requirements.devices.is_empty() && !has_devices() {
        return Err(Filter::Device);
    }
    let described = node.description.as_ref();
    let has_driver = |name| described.is_some_and(|described| described.volume_drivers.contains(name));
    if !requirements.volume_drivers.iter().all(has_driver) {
        return Err(Filter::VolumeDriver);
    }
    let has_key = described.is_some_and(|described| described.encryption.is_some());
    if !requirements.encrypted.is_empty() && !has_key {
        return Err(Filter::Encryption);
    }
    if requirements.has_private_users && node.user_namespace_obstacle().is_some() {
        return Err(Filter::UserNamespace);
    }
    if described.map_or(0, |described| described.model_version) < requirements.model_version {
        return Err(Filter::Version);
    }
    if let Some(rule) = requirements.affinity.first_unmet(node) {
        return Err(Filter::Affinity(rule));
    }
    if requirements.resources.cpu > entry.free.cpu
        || requirements.resources.memory > entry.free.memory
        || !generic::fits(&entry.free_generic, &requirements.generic)
    {
        return Err(Filter::Resources);
    }
    if requirements.ports.iter().any(|port| entry.has_port(port)) {
        return Err(Filter::HostPort);
    }
    if requirements.max_replicas != 0
        && entry.tasks_of(&requirements.key.service) >= requirements.max_replicas
    {
        return Err(Filter::MaxReplicas);
    }
    let lacks = |path: &String| host_paths::state(node, path) == Some(HostPath::Missing);
    if requirements.host_paths.iter().any(lacks) {
        return Err(Filter::HostPath);
    }
    Ok(())
}

/// Returns whether the node can run the image. As in Swarm, an empty OS or architecture matches any.
fn supports_platform(node: Option<&Platform>, image: &Platform) -> bool {
    let same = |found: &str, wanted: &str| wanted.is_empty() || found.eq_ignore_ascii_case(wanted);
    node.is_some_and(|node| {
        let node_arch = normalize_arch(&node.arch);
        let image_arch = normalize_arch(&image.arch);
        // 64-bit CPUs also run the corresponding 32-bit architecture.
        let sibling = matches!((node_arch, image_arch), ("amd64", "386") | ("arm64", "arm"));
        same(&node.os, &image.os) && (sibling || same(node_arch, image_arch))
    })
}

/// The number of nodes that each filter rejected, and the nodes that got furthest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rejections {
    nodes: BTreeMap<Filter, usize>,
    nearest: BTreeSet<NodeId>,
    /// The reasons of the first nodes that cannot create user namespaces, by their names.
    obstacles: BTreeMap<String, String>,
}

impl Rejections {
    pub(crate) fn add(&mut self, filter: Filter, node: &Node) {
        if let Some(obstacle) = own_reason(filter, node) {
            self.obstacles.insert(node.name().to_owned(), obstacle.to_owned());
            if self.obstacles.len() > MAX_OBSTACLES {
                self.obstacles.pop_last();
            }
        }
        let furthest = self.furthest();
        if furthest < Some(filter) {
            self.nearest.clear();
        }
        if furthest <= Some(filter) {
            self.nearest.insert(node.id.clone());
        }
        *self.nodes.entry(filter).or_default() += 1;
    }

    /// Adds nodes that are not ready and active.
    pub(crate) fn add_unschedulable(&mut self, count: usize) {
        if count > 0 {
            *self.nodes.entry(Filter::Ready).or_default() += count;
        }
    }

    /// Returns the last filter that any node reached.
    fn furthest(&self) -> Option<Filter> {
        self.nodes.last_key_value().map(|(filter, _)| *filter)
    }

    /// Records that a node now fails `filter`, or is gone if `None`. Returns whether this changes the last
    /// filter that any node reaches, and with it the reason why the tasks wait.
    pub(crate) fn update(&mut self, node: &NodeId, filter: Option<Filter>) -> bool {
        let furthest = self.furthest();
        if filter > furthest {
            return true;
        }
        if filter == furthest {
            self.nearest.insert(node.clone());
            return false;
        }
        self.nearest.remove(node) && self.nearest.is_empty()
    }

    pub(crate) fn code(&self) -> WaitCode {
        match self.furthest() {
            None | Some(Filter::Ready) => WaitCode::NoReadyNode,
            Some(
                Filter::Platform
                | Filter::Constraint
                | Filter::Device
                | Filter::VolumeDriver
                | Filter::Encryption
                | Filter::UserNamespace
                | Filter::Version
                | Filter::Affinity(_)
                | Filter::HostPath,
            ) => WaitCode::ConstraintUnmet,
            Some(Filter::Resources) => WaitCode::InsufficientResources,
            Some(Filter::HostPort) => WaitCode::HostPortTaken,
            Some(Filter::MaxReplicas) => WaitCode::MaxReplicasReached,
        }
    }
}

impl Rejections {
    /// Describes how many nodes each filter rejected, and the requirement that they failed.
    pub(crate) fn describe(&self, requirements: &Requirements) -> String {
        if self.nodes.is_empty() {
            return "the cluster has no nodes".to_owned();
        }
        let parts: Vec<String> = self
            .nodes
            .iter()
            .rev()
            .map(|(filter, count)| {
                let nodes = if *count == 1 { "node" } else { "nodes" };
                let text = format!("{} on {count} {nodes}", describe_filter(*filter, requirements));
                if *filter != Filter::UserNamespace {
                    return text;
                }
                let reasons = self
                    .obstacles
                    .iter()
                    .map(|(node, reason)| format!("{node}: {reason}"));
                format!("{text} ({})", join(reasons))
            })
            .collect();
        parts.join("; ")
    }
}

/// Describes why a filter has rejected this node.
pub(crate) fn describe_rejection(filter: Filter, requirements: &Requirements, node: &Node) -> String {
    let text = describe_filter(filter, requirements);
    match own_reason(filter, node) {
        Some(reason) => format!("{text} ({reason})"),
        None => text,
    }
}

fn own_reason(filter: Filter, node: &Node) -> Option<&str> {
    if filter == Filter::UserNamespace {
        node.user_namespace_obstacle()
    } else {
        None
    }
}

fn describe_filter(filter: Filter, requirements: &Requirements) -> String {
    match filter {
        Filter::Ready => "not ready and active".to_owned(),
        Filter::Platform => {
            let platforms = requirements
                .platforms
                .iter()
                .map(|platform| format!("{}/{}", platform.os, platform.arch));
            format!("not a platform of the image ({})", join(platforms))
        }
        Filter::Constraint => {
            format!(
                "placement constraints not met ({})",
                join(requirements.constraints.iter().map(ToString::to_string))
            )
        }
        Filter::Affinity(rule) => format!(
            "placement rule not met ({})",
            requirements.affinity.describe(rule)
        ),
        Filter::Device => format!(
            "no CDI spec describes the requested devices ({})",
            join(devices::describe_all(&requirements.devices))
        ),
        Filter::VolumeDriver => format!(
            "volume plugin not installed or not responding ({})",
            join(requirements.volume_drivers.iter().cloned())
        ),
        Filter::Encryption => format!(
            "no key for encrypted networks ({}): the node's version of Shoal is too old for them",
            join(requirements.encrypted.iter().cloned())
        ),
        Filter::UserNamespace => "no private user namespaces".to_owned(),
        Filter::Version => "Shoal must be upgraded for a setting that the service uses".to_owned(),
        Filter::Resources => {
            let Resources { cpu, memory } = requirements.resources;
            let cpu = (cpu.0 > 0).then(|| format!("{} cpus", cores(cpu)));
            let memory = (memory.0 > 0).then(|| format!("memory {memory}"));
            let generic = requirements
                .generic
                .iter()
                .map(|(kind, count)| format!("{count} {kind}"));
            format!(
                "insufficient resources ({} to be reserved)",
                join(cpu.into_iter().chain(memory).chain(generic))
            )
        }
        Filter::HostPort => {
            let ports = requirements
                .ports
                .iter()
                .map(|port| format!("{}/{}", port.published, port.protocol.name()));
            format!("host port already in use ({})", join(ports))
        }
        Filter::HostPath => format!(
            "a bound path that another node has is missing ({})",
            join(requirements.host_paths.iter().cloned())
        ),
        Filter::MaxReplicas => format!(
            "maximum of {} replicas per node reached",
            requirements.max_replicas
        ),
    }
}

fn join(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(", ")
}

/// Formats CPU as cores, with up to three decimals.
pub(crate) fn cores(cpu: CpuNanos) -> String {
    let thousandths = cpu.0 / 1_000_000;
    let text = format!("{}.{:03}", thousandths / 1000, thousandths % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::{Platform, supports_platform};

    #[test]
    fn processors_run_the_images_of_their_32_bit_siblings() {
        let of = |arch: &str| Platform {
            os: "linux".to_owned(),
            arch: arch.to_owned(),
        };
        for (node, image, expect) in [
            ("x86_64", "amd64", true),
            ("amd64", "386", true),
            ("386", "amd64", false),
            ("aarch64", "arm", true),
            ("arm", "arm64", false),
            ("amd64", "arm", false),
            ("amd64", "", true),
        ] {
            assert_eq!(
                supports_platform(Some(&of(node)), &of(image)),
                expect,
                "{image} on {node}"
            );
        }
    }
}
