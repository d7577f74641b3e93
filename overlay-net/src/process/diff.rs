//! Computes the updates that bring `shoal-net` to the desired state. Pure.
//!
//! A large update is split into bounded parts. The last part applies it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde::Serialize;

use crate::changed::{changed, changed_entries, changed_members, same};
use crate::desired::{EndpointId, Group, GroupId, PortKey, Published, Tables};
use crate::message::{BackendState, DnsClient, GroupNames, PortBackends, UPDATE_PART_LEN, Update};

/// Maximum number of record changes in one entry of an update. Even with the longest names they fit one part.
const RECORDS_PER_ENTRY: usize = 500;

/// The complete state sent to `shoal-net`.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProcessState {
    /// The network state from which the published ports are taken.
    pub(crate) ports: Arc<Tables>,
    /// The network state from which the DNS records are taken.
    pub(crate) names: Arc<Tables>,
    /// The DNS clients.
    pub(crate) endpoints: BTreeMap<EndpointId, DnsClient>,
    /// The link names of its WireGuard devices, with their configuration sockets.
    pub(crate) devices: BTreeMap<String, PathBuf>,
}

/// Splits an update into parts.
struct UpdateBuilder {
    done: Vec<Update>,
    current: Update,
    size: usize,
    /// Whether there is anything to send.
    any: bool,
}

impl ProcessState {
    /// Returns the updates since `before`, or the full state if `before` is `None`.
    pub(crate) fn diff(&self, before: Option<&Self>, number: u64) -> Vec<Update> {
        let empty = Self::default();
        let fresh = before.is_none();
        let before = before.unwrap_or(&empty);
        let mut parts = UpdateBuilder::new(number, fresh, self);
        // Send the subnets in use, not the whole pools. Reverse lookups for the rest of a pool must be
        // forwarded upstream, because other hosts may have those addresses.
        if fresh || before.names.subnets().ne(self.names.subnets()) {
            let subnets: Vec<_> = self.names.subnets().collect();
            parts.add(&subnets).pools = Some(subnets.clone());
        }
        if fresh || !Arc::ptr_eq(&before.names, &self.names) {
            let before = &before.names;
            let now = &self.names;
            for (id, [_, network]) in changed(&before.networks, &now.networks, same) {
                let change = (id.clone(), network.map(|network| network.internal));
                parts.add(&change).networks.push(change);
            }
            for (id, [old, new]) in changed_entries(&before.groups, &now.groups) {
                parts.add_group(id, old.map(Arc::as_ref), new.map(Arc::as_ref));
            }
        }
        if fresh || !Arc::ptr_eq(&before.ports, &self.ports) {
            for (key, [old, new]) in changed(&before.ports.ports, &self.ports.ports, same) {
                parts.add_port(*key, old.map(Arc::as_ref), new.map(Arc::as_ref));
            }
        }
        for (id, [_, client]) in changed(&before.endpoints, &self.endpoints, PartialEq::eq) {
            let change = (id.clone(), client.cloned());
            parts.add(&change).endpoints.push(change);
        }
        for (name, [_, socket]) in changed(&before.devices, &self.devices, PartialEq::eq) {
            let change = (name.clone(), socket.cloned());
            parts.add(&change).devices.push(change);
        }
        parts.finish()
    }
}

impl UpdateBuilder {
    fn new(number: u64, fresh: bool, state: &ProcessState) -> Self {
        let current = Update {
            number,
            fresh,
            revision: state.names.revision,
            ..Update::default()
        };
        Self {
            done: Vec::new(),
            current,
            size: 0,
            any: fresh,
        }
    }

    fn add_group(&mut self, id: &GroupId, old: Option<&Group>, new: Option<&Group>) {
        let Some((old, new)) = old.zip(new).filter(|(old, new)| old.network == new.network) else {
            let change = (id.clone(), new.map(names));
            return self.add(&change).groups.push(change);
        };
        let changes = new.records.changes_since(&old.records);
        let changes: Vec<_> = changes.map(|(record, added)| (record.clone(), added)).collect();
        for chunk in changes.chunks(RECORDS_PER_ENTRY) {
            let change = (id.clone(), chunk.to_vec());
            self.add(&change).records.push(change);
        }
    }

    fn add_port(&mut self, key: PortKey, old: Option<&Published>, new: Option<&Published>) {
        let Some((old, new)) = old.zip(new) else {
            let change = (key, new.map(port_backends));
            return self.add(&change).ports.push(change);
        };
        let active = changed_members(&old.backends, &new.backends);
        for (backend, _) in active.chain(changed_members(&old.draining, &new.draining)) {
            let change = (key, *backend, backend_state(new, backend));
            self.add(&change).backends.push(change);
        }
    }

    /// Returns the part to add `change` to, starting a new one if the current one is full.
    fn add(&mut self, change: &impl Serialize) -> &mut Update {
        let size = postcard::experimental::serialized_size(change).unwrap_or(UPDATE_PART_LEN);
        if self.size > 0 && self.size + size > UPDATE_PART_LEN {
            let next = Update {
                number: self.current.number,
                revision: self.current.revision,
                ..Update::default()
            };
            self.done.push(std::mem::replace(&mut self.current, next));
            self.size = 0;
        }
        self.size += size;
        self.any = true;
        &mut self.current
    }

    fn finish(mut self) -> Vec<Update> {
        if self.any {
            self.current.last = true;
            self.done.push(self.current);
        }
        self.done
    }
}

fn names(group: &Group) -> GroupNames {
    let mut records = group.records.by_name();
    // An empty list marks a name that must outlive its addresses.
    records.retain(|_, addresses| !addresses.is_empty());
    let kept = group.records.iter().take_while(|(address, _)| address.is_none());
    GroupNames {
        network: group.network.clone(),
        records: kept
            .map(|(_, name)| (name.clone(), Vec::new()))
            .chain(records)
            .collect(),
    }
}

fn backend_state(port: &Published, backend: &SocketAddr) -> BackendState {
    if port.backends.contains(backend) {
        BackendState::Active
    } else if port.draining.contains(backend) {
        BackendState::Draining
    } else {
        BackendState::Removed
    }
}

fn port_backends(published: &Published) -> PortBackends {
    PortBackends {
        backends: published.backends.iter().copied().collect(),
        draining: published.draining.iter().copied().collect(),
    }
}

/// Returns the tables without the ports that could not be bound, so that DNAT does not take traffic from the
/// program that owns them.
pub(crate) fn without_ports<V>(tables: &Arc<Tables>, taken: &BTreeMap<PortKey, V>) -> Arc<Tables> {
    if taken.keys().all(|key| !tables.ports.contains_key(key)) {
        return Arc::clone(tables);
    }
    let mut filtered = Tables::clone(tables);
    filtered.ports.retain(|key, _| !taken.contains_key(key));
    Arc::new(filtered)
}

#[cfg(test)]
mod tests {
    use super::{ProcessState, UPDATE_PART_LEN};
    use crate::address::Addresses;
    use crate::desired::{Group, Tables};
    use crate::message::{Request, encode_frame};
    use std::net::IpAddr;
    use std::sync::Arc;

    fn address(number: usize) -> IpAddr {
        format!("fd00::{number:x}").parse().unwrap()
    }

    fn state(groups: impl IntoIterator<Item = (String, usize)>) -> ProcessState {
        let group = |count: usize| Group {
            network: "n".parse().unwrap(),
            vip: Addresses::default(),
            backends: Default::default(),
            draining: Default::default(),
            records: [("web".parse().unwrap(), (0..count).map(address).collect())]
                .into_iter()
                .collect(),
        };
        let groups = groups.into_iter().map(|(id, count)| {
            (
                id.parse::<crate::desired::GroupId>().unwrap(),
                Arc::new(group(count)),
            )
        });
        let names = Tables {
            groups: groups.collect(),
            ..Tables::default()
        };
        ProcessState {
            names: Arc::new(names),
            ..ProcessState::default()
        }
    }

    #[test]
    fn sends_only_differences() {
        let before = state([("a".to_owned(), 1), ("b".to_owned(), 1), ("c".to_owned(), 1)]);
        let after = state([("a".to_owned(), 1), ("b".to_owned(), 2)]);
        assert!(before.diff(Some(&before.clone()), 1).is_empty());
        let parts = after.diff(Some(&before), 2);
        assert_eq!(parts.len(), 1);
        let groups: Vec<_> = parts[0]
            .groups
            .iter()
            .map(|(id, value)| (id.to_string(), value.is_some()))
            .collect();
        assert_eq!(groups, [("c".to_owned(), false)]);
        let added = ((Some(address(1)), "web".parse().unwrap()), true);
        assert_eq!(parts[0].records, [("b".parse().unwrap(), vec![added])]);
        assert!(parts[0].last && !parts[0].fresh);
        let parts = ProcessState::default().diff(None, 3);
        assert!(parts.len() == 1 && parts[0].fresh && parts[0].last);
    }

    #[test]
    fn splits_large_updates() {
        let parts = state((0..100).map(|n| (format!("g{n}"), 1000))).diff(None, 1);
        assert!(parts.len() > 5);
        assert!(parts[0].fresh && parts[1..].iter().all(|part| !part.fresh));
        let (last, others) = parts.split_last().unwrap();
        assert!(last.last && others.iter().all(|part| !part.last));
        assert_eq!(parts.iter().map(|part| part.groups.len()).sum::<usize>(), 100);
        for part in parts {
            assert!(encode_frame(&Request::Update(part)).unwrap().len() < UPDATE_PART_LEN + 1000);
        }
    }
}
