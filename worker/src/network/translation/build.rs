//! Computes the entries that a service and each of its tasks contribute to the overlay's tables: backends and
//! DNS records in each network, and backends of published ports.
//!
//! Does no I/O. Every address of a task is a backend. A task's entries do not depend on any other task.

use super::hosts::{NamedTask, Phase};
use shoal_core::model::{self, PortMode, PublishedPort, Slot, StackId};
use shoal_core::plan::dispatcher::{TableEndpoint, TableNetwork, TableService};
use shoal_overlay_net::address::Addresses;
use shoal_overlay_net::desired::{Name, NetworkId, Protocol, Records};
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

/// The settings of a service and its networks that its entries depend on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) networks: Vec<NetworkLayout>,
    pub(super) ports: Vec<PublishedPort>,
    pub(super) sources: Vec<model::PortSource>,
    /// The VIP of the ingress ports.
    pub(super) port_vip: Addresses,
    /// Whether this is a stack's service with one replica.
    single: bool,
}

/// A service's settings in one network.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NetworkLayout {
    pub(super) id: model::NetworkId,
    pub(super) vip: Option<Addresses>,
    /// The DNS scope of the service's stack.
    pub(super) stack: Option<NetworkId>,
    /// The network's name in lower case.
    name: String,
    /// The service's name and aliases in lower case.
    service_names: BTreeSet<String>,
    local: bool,
    ipv6_names: bool,
}

/// One backend or DNS record. `network` and `port` are indexes into the service's [`Layout`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entry {
    Backend {
        network: usize,
        address: IpAddr,
        draining: bool,
    },
    /// A task that gets the VIP's connections while there is no backend.
    Fallback { network: usize, address: IpAddr },
    PortBackend {
        port: usize,
        address: SocketAddr,
        draining: bool,
    },
    /// A name resolves only to its addresses of the most preferred phase.
    Record(RecordName, Phase, Option<IpAddr>),
}

/// A DNS name in one scope of a network.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordName {
    pub(super) network: usize,
    pub(super) kind: NameKind,
    pub(super) name: Name,
}

/// The kinds of names, each of which has its own DNS scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NameKind {
    /// Names derived from the service's names.
    Service,
    /// Host names and short IDs.
    Host,
    /// Host names, for the containers of the same stack.
    StackHost,
}

impl Layout {
    /// Creates a service's layout. A port bound to another node's address is omitted: only that node publishes
    /// it, and forwards to the tasks here.
    pub(super) fn new(
        service: &TableService,
        networks: &BTreeMap<model::NetworkId, TableNetwork>,
        is_other_node: impl Fn(IpAddr) -> bool,
    ) -> Self {
        let layouts = service.networks.iter().filter_map(|(id, use_)| {
            // Skip the `ingress` network: its members are isolated from each other, so it needs no DNS names.
            let network = networks.get(id).filter(|network| !network.ingress)?;
            let names = std::iter::once(&service.name).chain(&use_.aliases);
            Some(NetworkLayout {
                id: id.clone(),
                vip: use_.vip.map(to_overlay),
                stack: service.stack.as_ref().and_then(|stack| stack_scope(stack, id)),
                name: network.name.to_ascii_lowercase(),
                service_names: names.map(|name| name.to_ascii_lowercase()).collect(),
                local: network.local,
                ipv6_names: network.ipv6_names,
            })
        });
        let is_elsewhere =
            |port: &PublishedPort| port.mode == PortMode::Ingress && port.host_ip.is_some_and(&is_other_node);
        Self {
            networks: layouts.collect(),
            ports: service
                .ports
                .iter()
                .filter(|port| !is_elsewhere(port))
                .copied()
                .collect(),
            sources: service.publish_from.clone(),
            port_vip: ingress_vip(service, networks),
            single: service.single,
        }
    }

    /// Returns the service's own entries. Its names exist even without tasks, so that a query gets an empty
    /// response instead of being forwarded upstream.
    pub(super) fn service_entries(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (index, network) in self.networks.iter().enumerate() {
            let vips = network.vip.iter().flat_map(|vip| vip.iter());
            let addresses: Vec<_> = vips.map(Some).chain([None]).collect();
            let scope = (index, NameKind::Service, Phase::Serving);
            // Without a VIP, the empty record must not hide the tasks that are starting.
            let phase = network.vip.map_or(Phase::Stopping, |_| Phase::Serving);
            entries.extend(network.records(
                (index, NameKind::Service, phase),
                network.vip_names(),
                &addresses,
            ));
            entries.extend(network.records(scope, network.tasks_names(), &[None]));
        }
        entries
    }

    /// Returns the entries of a task, which may be a backend, have its own names, or both.
    pub(super) fn task_entries(
        &self,
        member: Option<Member<'_>>,
        named: Option<NamedTask<'_>>,
    ) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (index, network) in self.networks.iter().enumerate() {
            if let Some(member) = member.filter(|member| member.is_local || !network.local) {
                network.add_member(index, member, &mut entries);
            }
            if let Some(task) = named.filter(|task| task.is_local || !network.local) {
                network.add_names(index, task, &mut entries);
                if task.awaits_health && network.stack.is_some() {
                    network.add_fallback(index, (task, self.single), &mut entries);
                }
            }
        }
        for (index, port) in self.ports.iter().enumerate() {
            if let Some(member) = member.filter(|member| member.is_local || port.mode != PortMode::Host)
                && let Some(target) = target_port(port, member.endpoint)
            {
                entries.extend(
                    backend_addresses(member.endpoint).map(|address| Entry::PortBackend {
                        port: index,
                        address: SocketAddr::new(address, target),
                        draining: member.draining,
                    }),
                );
            }
        }
        entries
    }

    /// Returns the records by which a local task finds itself under its service's names: always if it is the only replica,
    /// so that it can listen on them, and otherwise until it is healthy, so that its health check tests itself.
    ///
    /// Without a VIP, replicas use these names to discover each other, so they keep their meaning.
    pub(super) fn own_records(&self, task: NamedTask<'_>) -> Records {
        let mut records = Records::default();
        let mut known = BTreeSet::new();
        let attached = task.names.attachments.iter();
        for network in attached.filter_map(|it| self.networks.iter().find(|network| network.id == it.network))
        {
            let tests_itself = task.phase == Phase::Starting && network.vip.is_some();
            if !self.single && !tests_itself {
                continue;
            }
            // As for other names, the first network that has a name answers.
            let names = network.vip_names().filter(|name| known.insert(name.clone()));
            let addresses = network.addresses(task.names.attachments.iter());
            for entry in network.records((0, NameKind::Service, Phase::Serving), names, &addresses) {
                if let Entry::Record(name, _, address) = entry {
                    records.set((address, name.name), true);
                }
            }
        }
        records
    }
}

impl NetworkLayout {
    /// Lets other containers reach a stack's task before it is healthy, if the service has no healthy task. As in Compose, a
    /// database may need a setup job or its peers to become healthy. The name of a VIP never resolves to the task, because
    /// some clients resolve a name only once.
    fn add_fallback(&self, network: usize, (task, single): (NamedTask<'_>, bool), entries: &mut Vec<Entry>) {
        let addresses = self.addresses(task.names.attachments.iter());
        if self.vip.is_none() {
            let scope = (network, NameKind::Service, Phase::Starting);
            entries.extend(self.records(scope, self.vip_names(), &addresses));
        } else if single {
            let addresses = addresses.into_iter().flatten();
            entries.extend(addresses.map(|address| Entry::Fallback { network, address }));
        }
    }

    fn add_member(&self, network: usize, member: Member<'_>, entries: &mut Vec<Entry>) {
        let Member {
            endpoint, draining, ..
        } = member;
        let addresses = self.addresses(endpoint.attachments.iter().chain(&endpoint.on_wire));
        entries.extend(addresses.iter().flatten().map(|address| Entry::Backend {
            network,
            address: *address,
            draining,
        }));
        if !draining {
            let scope = (network, NameKind::Service, Phase::Serving);
            let names = self.tasks_names().chain(self.slot_names(&endpoint.slot));
            entries.extend(self.records(scope, names, &addresses));
            if self.vip.is_none() {
                entries.extend(self.records(scope, self.vip_names(), &addresses));
            }
        }
    }

    fn add_names(&self, network: usize, task: NamedTask<'_>, entries: &mut Vec<Entry>) {
        let addresses = self.addresses(task.names.attachments.iter());
        let scope = |kind| (network, kind, task.phase);
        // Publish the slot names of starting tasks too: replicas of a clustered application may need to find
        // each other to become healthy.
        if task.phase == Phase::Starting {
            entries.extend(self.records(
                scope(NameKind::Service),
                self.slot_names(&task.names.slot),
                &addresses,
            ));
        }
        let names = task.hostnames(&self.name).chain([task.names.short_id.clone()]);
        entries.extend(self.records(scope(NameKind::Host), names, &addresses));
        if self.stack.is_some() {
            entries.extend(self.records(scope(NameKind::StackHost), task.hostnames(&self.name), &addresses));
        }
    }

    /// Returns a task's addresses in this network, as records hold them.
    fn addresses<'a>(&self, attachments: impl Iterator<Item = &'a model::Attachment>) -> Vec<Option<IpAddr>> {
        let here = attachments.filter(|attachment| attachment.network == self.id);
        here.flat_map(|attachment| attachment.addresses.iter())
            .map(Some)
            .collect()
    }

    /// Returns a record for each pair of a name and an address.
    fn records(
        &self,
        (network, kind, phase): (usize, NameKind, Phase),
        names: impl Iterator<Item = String>,
        addresses: &[Option<IpAddr>],
    ) -> Vec<Entry> {
        let is_served = |address: &&Option<IpAddr>| self.ipv6_names || address.is_none_or(|it| it.is_ipv4());
        let mut records = Vec::new();
        // Skip names that are not valid host names, usually because a prefix made them too long.
        for name in names.filter_map(|name| name.parse().ok()) {
            let name = RecordName { network, kind, name };
            let served = addresses.iter().filter(is_served);
            records.extend(served.map(|address| Entry::Record(name.clone(), phase, *address)));
        }
        records
    }

    /// Returns the names that resolve to the VIP, or to all backends if there is none.
    fn vip_names(&self) -> impl Iterator<Item = String> {
        let qualified = self
            .service_names
            .iter()
            .filter_map(|name| in_network(name, &self.name));
        self.service_names.iter().cloned().chain(qualified)
    }

    fn tasks_names(&self) -> impl Iterator<Item = String> {
        self.service_names.iter().map(|name| format!("tasks.{name}"))
    }

    fn slot_names(&self, slot: &Slot) -> impl Iterator<Item = String> {
        let slot = match slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        let names = self.service_names.iter();
        names.flat_map(move |name| [format!("{slot}.{name}"), format!("{name}-{slot}.{name}")])
    }
}

/// Returns a stack's DNS scope in a network. The stack's containers search it first, because other stacks on
/// the network may use the same service names.
pub(super) fn stack_scope(stack: &StackId, network: &model::NetworkId) -> Option<NetworkId> {
    format!("{stack}-{network}").parse().ok()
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
        if port.mode == PortMode::Ingress {
            task_port.iter().find(renumbered)
        } else {
            None
        }
    });
    found.map(|task_port| task_port.target)
}

/// Returns the addresses that published ports forward to: the first of each family.
pub(super) fn backend_addresses(endpoint: &TableEndpoint) -> impl Iterator<Item = IpAddr> {
    let attachments = || endpoint.attachments.iter().map(|attachment| attachment.addresses);
    let v4 = attachments().find_map(|addresses| addresses.v4);
    let v6 = attachments().find_map(|addresses| addresses.v6);
    v4.map(IpAddr::V4).into_iter().chain(v6.map(IpAddr::V6))
}

fn to_overlay(addresses: model::Addresses) -> Addresses {
    addresses.iter().collect()
}
