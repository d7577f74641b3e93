//! The overlay's groups and published ports for one service, updated one entry at a time.
//!
//! Does no I/O. A stack service's names are registered both network-wide and in a per-stack DNS scope, which
//! that stack's containers search first.

use super::build::{Entry, Layout, NameKind, RecordName, protocol};
use super::hosts::{self, Phase};
use shoal_core::model::{PortMode, ServiceId};
use shoal_overlay_net::address::Addresses;
use shoal_overlay_net::desired::{Group, GroupId, NetworkId, OrdSet, PortKey, Published, Records};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A service's entries in the overlay's tables.
#[derive(Debug, Default)]
pub(super) struct ServiceEntries {
    pub(super) groups: BTreeMap<GroupId, Group>,
    pub(super) ports: BTreeMap<PortKey, Published>,
}

/// The sum of the entries of a service and its tasks.
#[derive(Debug)]
pub(super) struct ServiceTables {
    layout: Layout,
    /// The number of tasks that contribute each entry.
    counts: BTreeMap<Entry, u32>,
    /// One element for each network of `layout`.
    networks: Vec<NetworkEntries>,
    /// One element for each port of `layout`.
    ports: Vec<Published>,
}

#[derive(Clone, Debug, Default)]
struct NetworkEntries {
    backends: OrdSet<IpAddr>,
    fallbacks: OrdSet<IpAddr>,
    draining: OrdSet<IpAddr>,
    service_names: Records,
    host_names: Records,
    stack_host_names: Records,
}

impl ServiceTables {
    /// Creates the tables of a service without tasks.
    pub(super) fn new(layout: Layout) -> Self {
        let ports = layout.ports.iter().map(|port| Published {
            // A host-mode port has a single task, and packets go to it directly.
            vip: if port.mode == PortMode::Host {
                Addresses::default()
            } else {
                layout.port_vip
            },
            sources: layout
                .sources
                .iter()
                .filter(|it| it.applies_to(port.target))
                .map(|it| crate::network::node_side::to_prefix(&it.subnet))
                .collect(),
            ..Published::default()
        });
        let mut tables = Self {
            counts: BTreeMap::new(),
            networks: vec![NetworkEntries::default(); layout.networks.len()],
            ports: ports.collect(),
            layout,
        };
        tables.add(&tables.layout.service_entries());
        tables
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Adds entries that were computed from this layout.
    pub(super) fn add(&mut self, entries: &[Entry]) {
        for entry in entries {
            match self.counts.get_mut(entry) {
                Some(count) => *count += 1,
                None => self.set(entry, true),
            }
        }
    }

    /// Removes entries that were added earlier.
    pub(super) fn remove(&mut self, entries: &[Entry]) {
        for entry in entries {
            match self.counts.get_mut(entry) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => self.set(entry, false),
            }
        }
    }

    /// Returns the groups and ports. They share their collections with earlier results.
    pub(super) fn entries(&self, id: &ServiceId) -> ServiceEntries {
        let mut entries = ServiceEntries::default();
        for (network, current) in self.layout.networks.iter().zip(&self.networks) {
            let group = network.id.as_str().parse().ok().map(|overlay_id| Group {
                network: overlay_id,
                vip: network.vip.unwrap_or_default(),
                backends: if current.backends.is_empty() {
                    current.fallbacks.clone()
                } else {
                    current.backends.clone()
                },
                draining: current.draining.clone(),
                records: current.service_names.clone(),
            });
            let stack_hosts = network
                .stack
                .as_ref()
                .and_then(|stack| hosts::scope(stack.as_str()));
            for (suffix, group) in [
                (
                    "/hosts",
                    names_only(hosts::scope(network.id.as_str()), &current.host_names),
                ),
                ("/stack/hosts", names_only(stack_hosts, &current.stack_host_names)),
                (
                    "/stack",
                    names_only(network.stack.clone(), &current.service_names),
                ),
                ("", group),
            ] {
                let key = format!("{id}/{}{suffix}", network.id).parse().ok();
                entries.groups.extend(key.zip(group));
            }
        }
        for (port, published) in self.layout.ports.iter().zip(&self.ports) {
            let key = PortKey {
                protocol: protocol(port.protocol),
                address: port.host_ip,
                port: port.published,
            };
            let has_tasks = !published.backends.is_empty() || !published.draining.is_empty();
            if has_tasks || port.mode != PortMode::Host {
                entries.ports.insert(key, published.clone());
            }
        }
        entries
    }

    /// Adds the first or removes the last occurrence of an entry.
    fn set(&mut self, entry: &Entry, present: bool) {
        let preferred = match entry {
            Entry::Record(name, ..) => self.preferred_phase(name),
            Entry::Backend { .. } | Entry::Fallback { .. } | Entry::PortBackend { .. } => None,
        };
        if present {
            self.counts.insert(entry.clone(), 1)
        } else {
            self.counts.remove(entry)
        };
        match entry {
            Entry::Backend {
                network,
                address,
                draining,
            } => {
                let group = &mut self.networks[*network];
                let set = if *draining {
                    &mut group.draining
                } else {
                    &mut group.backends
                };
                set_member(set, *address, present);
            }
            Entry::Fallback { network, address } => {
                set_member(&mut self.networks[*network].fallbacks, *address, present);
            }
            Entry::PortBackend {
                port,
                address,
                draining,
            } => {
                let port = &mut self.ports[*port];
                let set = if *draining {
                    &mut port.draining
                } else {
                    &mut port.backends
                };
                set_member(set, *address, present);
            }
            Entry::Record(name, phase, address) => {
                if preferred == Some(*phase) {
                    self.records(name).set((*address, name.name.clone()), present);
                }
                self.switch_phase(name, preferred);
            }
        }
    }

    /// Replaces a name's records if its preferred phase is no longer `before`.
    fn switch_phase(&mut self, name: &RecordName, before: Option<Phase>) {
        let after = self.preferred_phase(name);
        if before == after {
            return;
        }
        for (phase, present) in [(before, false), (after, true)] {
            let Some(phase) = phase else { continue };
            let of_phase = self
                .addresses_from(name, phase)
                .take_while(|(other, _)| *other == phase);
            let addresses: Vec<_> = of_phase.map(|(_, address)| address).collect();
            for address in addresses {
                self.records(name).set((address, name.name.clone()), present);
            }
        }
    }

    fn preferred_phase(&self, name: &RecordName) -> Option<Phase> {
        let first = self.addresses_from(name, Phase::Serving).next();
        first.map(|(phase, _)| phase)
    }

    /// Returns a name's addresses in order of preference, starting at `phase`.
    fn addresses_from(
        &self,
        name: &RecordName,
        phase: Phase,
    ) -> impl Iterator<Item = (Phase, Option<IpAddr>)> {
        let from = self.counts.range(Entry::Record(name.clone(), phase, None)..);
        from.map_while(move |(entry, _)| match entry {
            Entry::Record(other, phase, address) if other == name => Some((*phase, *address)),
            _ => None,
        })
    }

    fn records(&mut self, name: &RecordName) -> &mut Records {
        let network = &mut self.networks[name.network];
        match name.kind {
            NameKind::Service => &mut network.service_names,
            NameKind::Host => &mut network.host_names,
            NameKind::StackHost => &mut network.stack_host_names,
        }
    }
}

fn set_member<T: Ord + Clone>(set: &mut OrdSet<T>, member: T, present: bool) {
    if present {
        set.insert(member)
    } else {
        set.remove(&member)
    };
}

/// Returns a group that only has DNS records, or `None` if there are none.
pub(super) fn names_only(scope: Option<NetworkId>, records: &Records) -> Option<Group> {
    if records.is_empty() {
        return None;
    }
    Some(Group {
        network: scope?,
        vip: Addresses::default(),
        backends: OrdSet::new(),
        draining: OrdSet::new(),
        records: records.clone(),
    })
}
