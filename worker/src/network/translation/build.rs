//! Converts a service into overlay table entries: its backends and DNS names in each network, and the
//! backends of its published ports.
//!
//! Does no I/O. Every address of a task is a backend. A stack service's names are registered both
//! network-wide and in a per-stack DNS scope, which that stack's containers search first.

use super::hosts::{self, NamedTask, Phase};
use shoal_core::dispatcher::{TableEndpoint, TableNetwork, TableService, TableServiceNetwork};
use shoal_core::model::{self, PortMode, PublishedPort, ServiceId, Slot, StackId};
use shoal_overlay_net::address::Addresses;
use shoal_overlay_net::desired::{Group, GroupId, Name, NetworkId, PortKey, Protocol, Published};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// A reachable task of the service.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member<'a> {
    pub(super) endpoint: &'a TableEndpoint,
    /// Whether the task is on this node.
    pub(super) is_local: bool,
    pub(super) draining: bool,
}

/// A service's entries in the overlay's tables.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceEntries {
    pub(super) groups: BTreeMap<GroupId, Group>,
    pub(super) ports: BTreeMap<PortKey, Published>,
}

pub(super) fn build(
    id: &ServiceId,
    service: &TableService,
    networks: &BTreeMap<model::NetworkId, TableNetwork>,
    members: &[Member<'_>],
    tasks: &[NamedTask<'_>],
) -> ServiceEntries {
    let mut entries = ServiceEntries::default();
    for (network, use_) in &service.networks {
        // Skip the `ingress` network: its members are isolated from each other, so it needs no DNS names.
        let Some(described) = networks.get(network).filter(|network| !network.ingress) else {
            continue;
        };
        // Every cluster network ID is a valid overlay ID.
        let Ok(overlay_id) = network.as_str().parse::<NetworkId>() else {
            continue;
        };
        let is_reached = |is_local: bool| is_local || !described.local;
        let members = members
            .iter()
            .copied()
            .filter(|member| is_reached(member.is_local));
        let tasks: Vec<_> = tasks
            .iter()
            .copied()
            .filter(|task| is_reached(task.is_local))
            .collect();
        let names = Names::new(service, use_, &described.name);
        let group = group((overlay_id, network), names, use_, members, &tasks);
        let hostnames = hosts::hostnames(&tasks, network, &described.name);
        let mut task_records = hosts::short_ids(&tasks, network);
        task_records.extend(hostnames.clone());
        let stack = service
            .stack
            .as_ref()
            .and_then(|stack| stack_scope(stack, network));
        let stack_hosts = stack.as_ref().and_then(|stack| hosts::scope(stack.as_str()));
        let groups = [
            (
                "/hosts",
                names_only(hosts::scope(network.as_str()), &task_records),
            ),
            ("/stack/hosts", names_only(stack_hosts, &hostnames)),
            ("/stack", names_only(stack, &group.records)),
            ("", Some(group)),
        ];
        for (suffix, group) in groups {
            if let (Ok(key), Some(mut group)) = (format!("{id}/{network}{suffix}").parse(), group) {
                if !described.ipv6_names {
                    let records = group.records.values_mut();
                    records.for_each(|addresses| addresses.retain(IpAddr::is_ipv4));
                }
                entries.groups.insert(key, group);
            }
        }
    }
    let vip = ingress_vip(service, networks);
    for port in &service.ports {
        if let Some((key, published)) = published(port, vip, members) {
            entries.ports.insert(key, published);
        }
    }
    entries
}

/// Returns a stack's DNS scope in a network. The stack's containers search it first, because other stacks on
/// the network may use the same service names.
pub(super) fn stack_scope(stack: &StackId, network: &model::NetworkId) -> Option<NetworkId> {
    format!("{stack}-{network}").parse().ok()
}

/// Returns a group that only has DNS records, or `None` if there are none.
fn names_only(scope: Option<NetworkId>, records: &BTreeMap<Name, Vec<IpAddr>>) -> Option<Group> {
    Some(Group {
        network: scope.filter(|_| !records.is_empty())?,
        vip: Addresses::default(),
        backends: BTreeSet::new(),
        draining: BTreeSet::new(),
        records: records.clone(),
    })
}

fn group<'a>(
    (overlay_id, network): (NetworkId, &model::NetworkId),
    mut names: Names,
    use_: &TableServiceNetwork,
    members: impl Iterator<Item = Member<'a>>,
    tasks: &[NamedTask<'_>],
) -> Group {
    let vip = use_.vip.map(to_overlay).unwrap_or_default();
    let (mut backends, mut draining) = (BTreeSet::new(), BTreeSet::new());
    let mut served_slots = BTreeSet::new();
    for member in members {
        let carried = member.endpoint.attachments.iter();
        let attachments = carried.chain(&member.endpoint.on_wire);
        let addresses: Vec<IpAddr> = attachments
            .filter(|attachment| attachment.network == *network)
            .flat_map(|attachment| attachment.addresses.iter())
            .collect();
        if member.draining {
            draining.extend(addresses);
        } else {
            if !addresses.is_empty() {
                served_slots.insert(&member.endpoint.slot);
            }
            names.add(|name| format!("tasks.{name}"), &addresses);
            names.slot(&member.endpoint.slot, &addresses);
            backends.extend(addresses);
        }
    }
    // Publish the slot names of starting tasks too: replicas of a clustered application may need to find each
    // other to become healthy.
    for task in tasks {
        if task.phase == Phase::Starting && !served_slots.contains(&task.names.slot) {
            names.slot(&task.names.slot, &task.addresses(network));
        }
    }
    let service_addresses: Vec<IpAddr> = match use_.vip {
        Some(vip) => vip.iter().collect(),
        None => backends.iter().copied().collect(),
    };
    names.service(&service_addresses);
    Group {
        network: overlay_id,
        vip,
        backends,
        draining,
        records: names.records,
    }
}

/// The DNS names of a service in one network.
struct Names {
    names: BTreeSet<String>,
    network: String,
    records: BTreeMap<Name, Vec<IpAddr>>,
}

impl Names {
    fn new(service: &TableService, use_: &TableServiceNetwork, network: &str) -> Self {
        let names = std::iter::once(&service.name).chain(&use_.aliases);
        let names = names.map(|name| name.to_ascii_lowercase()).collect();
        let mut all = Self {
            names,
            network: network.to_ascii_lowercase(),
            records: BTreeMap::new(),
        };
        // Register `tasks.<service>` even without tasks, so that a query gets an empty response instead of
        // being forwarded upstream.
        all.add(|name| format!("tasks.{name}"), &[]);
        all
    }

    fn service(&mut self, addresses: &[IpAddr]) {
        self.add(str::to_owned, addresses);
        for name in &self.names {
            if let Some(name) = in_network(name, &self.network) {
                add_record(&mut self.records, &name, addresses);
            }
        }
    }

    fn slot(&mut self, slot: &Slot, addresses: &[IpAddr]) {
        let slot = match slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        self.add(|name| format!("{slot}.{name}"), addresses);
        self.add(|name| format!("{name}-{slot}.{name}"), addresses);
    }

    fn add(&mut self, form: impl Fn(&str) -> String, addresses: &[IpAddr]) {
        for name in &self.names {
            add_record(&mut self.records, &form(name), addresses);
        }
    }
}

pub(super) fn add_record(records: &mut BTreeMap<Name, Vec<IpAddr>>, name: &str, addresses: &[IpAddr]) {
    // Skip names that are not valid host names, usually because a prefix made them too long.
    if let Ok(name) = name.parse::<Name>() {
        records.entry(name).or_default().extend(addresses);
    }
}

/// Returns `<service>.<network>`, such as `web.front`, as in Docker. Returns `None` if that could collide
/// with a task name of a service called `front`: `3.front`, `tasks.front` or `front-3.front`.
fn in_network(name: &str, network: &str) -> Option<String> {
    let numbered = name.strip_prefix(network).and_then(|rest| rest.strip_prefix('-'));
    let slot = numbered.unwrap_or(name);
    let ambiguous = name == "tasks" || slot.parse::<u64>().is_ok();
    (!ambiguous).then(|| format!("{name}.{network}"))
}

/// Returns the service's VIP in `ingress`, which is used only to balance published ports.
fn ingress_vip(service: &TableService, networks: &BTreeMap<model::NetworkId, TableNetwork>) -> Addresses {
    let mut uses = service.networks.iter();
    let ingress = uses.find(|(id, _)| networks.get(id).is_some_and(|network| network.ingress));
    ingress
        .and_then(|(_, use_)| use_.vip)
        .map(to_overlay)
        .unwrap_or_default()
}

pub(crate) fn protocol(protocol: model::Protocol) -> Protocol {
    match protocol {
        model::Protocol::Tcp => Protocol::Tcp,
        model::Protocol::Udp => Protocol::Udp,
        model::Protocol::Sctp => Protocol::Sctp,
    }
}

fn published(port: &PublishedPort, vip: Addresses, members: &[Member<'_>]) -> Option<(PortKey, Published)> {
    let key = PortKey {
        protocol: protocol(port.protocol),
        address: port.host_ip,
        port: port.published,
    };
    let host_mode = port.mode == PortMode::Host;
    let reached = members.iter().filter(|member| member.is_local || !host_mode);
    let targets: Vec<_> = reached
        .filter_map(|member| Some((member, target_port(port, member.endpoint)?)))
        .collect();
    if host_mode && targets.is_empty() {
        return None;
    }
    let mut published = Published {
        // A host-mode port has a single task, and packets go to it directly.
        vip: if host_mode { Addresses::default() } else { vip },
        ..Published::default()
    };
    for (member, target) in targets {
        let sockets = backend_addresses(member.endpoint).map(|address| SocketAddr::new(address, target));
        if member.draining {
            published.draining.extend(sockets);
        } else {
            published.backends.extend(sockets);
        }
    }
    Some((key, published))
}

/// Returns the container port to which `port` forwards for this task. A task of an older revision uses its
/// own port list: first the entry that differs at most in its target port, then (ingress mode only) one with
/// the same protocol and target port. Returns `None` if neither exists.
fn target_port(port: &PublishedPort, endpoint: &TableEndpoint) -> Option<u16> {
    let Some(task_port) = &endpoint.ports else {
        return Some(port.target);
    };
    let same = |task_port: &&PublishedPort| {
        PublishedPort {
            target: 0,
            ..**task_port
        } == PublishedPort { target: 0, ..*port }
    };
    let renumbered =
        |task_port: &&PublishedPort| (task_port.protocol, task_port.target) == (port.protocol, port.target);
    let found = task_port.iter().find(same).or_else(|| {
        let mut others = task_port.iter().filter(|_| port.mode == PortMode::Ingress);
        others.find(renumbered)
    });
    found.map(|task_port| task_port.target)
}

/// Returns the addresses that published ports forward to: the first of each family.
fn backend_addresses(endpoint: &TableEndpoint) -> impl Iterator<Item = IpAddr> {
    let attachments = || endpoint.attachments.iter().map(|attachment| attachment.addresses);
    let v4 = attachments().find_map(|addresses| addresses.v4);
    let v6 = attachments().find_map(|addresses| addresses.v6);
    v4.map(IpAddr::V4).into_iter().chain(v6.map(IpAddr::V6))
}

fn to_overlay(addresses: model::Addresses) -> Addresses {
    addresses.iter().collect()
}
