//! The DNS records of the node's networks. Pure: changed by updates and read by queries.
//!
//! A name is visible only to members of its network. Records of the same name in one network are merged.
//! Across networks, the first one that has the name answers, as in Docker.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::address::Prefix;
use crate::desired::{GroupId, Name, NetworkId};
use crate::message::{GroupNames, Update};

/// The DNS records of all networks.
#[derive(Debug, Default)]
pub struct Names {
    pools: Vec<Prefix>,
    /// Whether each network is internal.
    networks: BTreeMap<NetworkId, bool>,
    groups: BTreeMap<GroupId, (NetworkId, Vec<Name>)>,
    by_network: BTreeMap<NetworkId, NetworkRecords>,
}

/// The records of one network.
#[derive(Debug, Default)]
struct NetworkRecords {
    addresses: BTreeMap<Name, BTreeMap<GroupId, Box<[IpAddr]>>>,
    names: BTreeMap<IpAddr, BTreeSet<Name>>,
}

impl Names {
    /// Applies one part of an update.
    pub fn apply(&mut self, update: &Update) {
        if update.fresh {
            *self = Self::default();
        }
        if let Some(pools) = &update.pools {
            self.pools.clone_from(pools);
        }
        for (id, internal) in &update.networks {
            match internal {
                Some(internal) => self.networks.insert(id.clone(), *internal),
                None => self.networks.remove(id),
            };
        }
        for (id, names) in &update.groups {
            self.remove(id);
            if let Some(names) = names {
                self.add(id, names);
            }
        }
    }

    fn add(&mut self, id: &GroupId, group: &GroupNames) {
        let names = group.records.iter().map(|(name, _)| name.clone()).collect();
        self.groups.insert(id.clone(), (group.network.clone(), names));
        if group.records.is_empty() {
            return;
        }
        let records = self.by_network.entry(group.network.clone()).or_default();
        for (name, addresses) in &group.records {
            let by_group = records.addresses.entry(name.clone()).or_default();
            by_group.insert(id.clone(), addresses.as_slice().into());
            for address in addresses {
                records.names.entry(*address).or_default().insert(name.clone());
            }
        }
    }

    fn remove(&mut self, id: &GroupId) {
        let Some((network, names)) = self.groups.remove(id) else {
            return;
        };
        let Some(records) = self.by_network.get_mut(&network) else {
            return;
        };
        for name in names {
            records.remove(&name, id);
        }
        if records.addresses.is_empty() {
            self.by_network.remove(&network);
        }
    }

    /// Removes these addresses from all records. Names are kept even if they have no address left.
    pub fn remove_addresses(&mut self, gone: &BTreeSet<IpAddr>) {
        for records in self.by_network.values_mut() {
            for addresses in records.addresses.values_mut().flat_map(BTreeMap::values_mut) {
                if addresses.iter().any(|address| gone.contains(address)) {
                    let remaining = addresses.iter().filter(|address| !gone.contains(*address));
                    *addresses = remaining.copied().collect();
                }
            }
            records.names.retain(|address, _| !gone.contains(address));
        }
    }

    /// Returns the addresses of a name in the first of these networks that has it. `None` means that no
    /// network does, which differs from a name without addresses.
    pub fn addresses<'a>(
        &self,
        networks: impl IntoIterator<Item = &'a NetworkId>,
        name: &str,
    ) -> Option<BTreeSet<IpAddr>> {
        // Resolve a task name such as `3.web` in the first network that has the service `web`. Otherwise it
        // could match a task of a different `web` in a later network.
        let service = task_service(name).filter(|service| !service.contains('.'));
        let knows = |records: &&NetworkRecords| {
            let mut names = [Some(name), service].into_iter().flatten();
            names.any(|name| records.addresses.contains_key(name))
        };
        let mut networks = networks.into_iter().filter_map(|id| self.by_network.get(id));
        let by_group = networks.find(knows)?.addresses.get(name)?;
        Some(by_group.values().flatten().copied().collect())
    }

    /// Returns whether a name has the form of a task name (`9.web`, `web-9.web`) of a service in these
    /// networks.
    ///
    /// Other subdomains of a service name are not the cluster's: a service may be named like a public domain,
    /// whose hosts must still resolve. For the same reason, a service name with dots never matches.
    pub fn is_slot<'a>(&self, networks: impl IntoIterator<Item = &'a NetworkId>, name: &str) -> bool {
        task_service(name)
            .is_some_and(|service| !service.contains('.') && self.addresses(networks, service).is_some())
    }

    /// Returns the most specific name of an address in these networks: the one with the fewest addresses,
    /// then a task name, then the longest.
    pub fn reverse_lookup<'a>(
        &self,
        networks: impl IntoIterator<Item = &'a NetworkId>,
        address: IpAddr,
    ) -> Option<Name> {
        let known = networks
            .into_iter()
            .filter_map(|network| self.by_network.get(network));
        let all = known.flat_map(|records| {
            let names = records.names.get(&address).into_iter().flatten();
            names.map(|name| (records.count(name), name))
        });
        let closest = all.min_by(|(one, a), (two, b)| {
            let slot = |name: &Name| task_service(name.as_str()).is_some();
            let slots = slot(b).cmp(&slot(a));
            let longer = b.as_str().len().cmp(&a.as_str().len());
            one.cmp(two).then(slots).then(longer).then_with(|| a.cmp(b))
        });
        closest.map(|(_, name)| name.clone())
    }

    /// Returns whether an address is in one of the cluster's subnets, whether or not it is in use.
    pub fn is_ours(&self, address: IpAddr) -> bool {
        self.pools.iter().any(|pool| pool.contains(address))
    }

    /// Returns whether members of these networks may have their queries forwarded.
    pub fn allows_forwarding<'a>(&self, networks: impl IntoIterator<Item = &'a NetworkId>) -> bool {
        let mut known = networks.into_iter().map(|network| self.networks.get(network));
        known.any(|internal| internal == Some(&false))
    }
}

/// Returns the service in a task name: `web` for `3.web` and `web-3.web`.
fn task_service(name: &str) -> Option<&str> {
    let (task, service) = name.split_once('.')?;
    let behind = task.strip_prefix(service).and_then(|rest| rest.strip_prefix('-'));
    let slot = behind.unwrap_or(task);
    let number = !slot.is_empty() && slot.bytes().all(|byte| byte.is_ascii_digit());
    number.then_some(service)
}

impl NetworkRecords {
    fn count(&self, name: &Name) -> usize {
        let groups = self.addresses.get(name).into_iter().flat_map(BTreeMap::values);
        groups.map(|addresses| addresses.len()).sum()
    }

    fn remove(&mut self, name: &Name, group: &GroupId) {
        let Some(groups) = self.addresses.get_mut(name) else {
            return;
        };
        let gone = groups.remove(group).unwrap_or_default();
        let remaining: BTreeSet<IpAddr> = groups.values().flatten().copied().collect();
        if groups.is_empty() {
            self.addresses.remove(name);
        }
        for address in gone.iter().filter(|address| !remaining.contains(*address)) {
            if let Some(names) = self.names.get_mut(address) {
                names.remove(name);
                if names.is_empty() {
                    self.names.remove(address);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Names;
    use crate::desired::{GroupId, NetworkId};
    use crate::message::{GroupNames, Update};
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    fn group(network: &str, records: &[(&str, &[&str])]) -> GroupNames {
        let addresses = |list: &[&str]| list.iter().map(|a| a.parse().unwrap()).collect();
        GroupNames {
            network: network.parse().unwrap(),
            records: records
                .iter()
                .map(|(name, list)| (name.parse().unwrap(), addresses(list)))
                .collect(),
        }
    }

    fn resolve(names: &Names, networks: &[&str], name: &str) -> Option<String> {
        let networks: Vec<NetworkId> = networks.iter().map(|n| n.parse().unwrap()).collect();
        let found = names.addresses(&networks, name)?;
        Some(
            found
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" "),
        )
    }

    #[test]
    fn merges_within_networks_and_isolates_between_them() {
        let mut names = Names::default();
        let put = |id: &str, group| Update {
            groups: vec![(id.parse().unwrap(), group)],
            ..Update::default()
        };
        names.apply(&put(
            "a",
            Some(group("blue", &[("web", &["10.0.0.1"]), ("empty", &[])])),
        ));
        names.apply(&put("b", Some(group("blue", &[("web", &["10.0.0.2"])]))));
        names.apply(&put("c", Some(group("red", &[("web", &["10.0.1.1"])]))));
        for (networks, name, expect) in [
            (&["blue"][..], "web", Some("10.0.0.1 10.0.0.2")),
            (&["red"], "web", Some("10.0.1.1")),
            (&["blue", "red"], "web", Some("10.0.0.1 10.0.0.2")),
            (&["red", "blue"], "web", Some("10.0.1.1")),
            (&["red", "blue"], "empty", Some("")),
            (&["blue"], "empty", Some("")),
            (&["red"], "empty", None),
            (&["blue"], "other", None),
            (&[], "web", None),
        ] {
            assert_eq!(
                resolve(&names, networks, name).as_deref(),
                expect,
                "{networks:?} {name}"
            );
        }
        let gone = ["10.0.0.2", "10.0.1.1"].map(|address| address.parse().unwrap());
        names.remove_addresses(&gone.into());
        assert_eq!(
            resolve(&names, &["blue", "red"], "web").as_deref(),
            Some("10.0.0.1")
        );
        assert_eq!(resolve(&names, &["red"], "web").as_deref(), Some(""));
        let red = ["red".parse().unwrap()];
        assert_eq!(names.reverse_lookup(&red, gone[1]), None);
        names.apply(&put("b", Some(group("blue", &[("web", &["10.0.0.2"])]))));
        names.apply(&put("a", None));
        assert_eq!(resolve(&names, &["blue"], "web").as_deref(), Some("10.0.0.2"));
        assert_eq!(resolve(&names, &["blue"], "empty"), None);
    }

    #[test]
    fn first_network_with_service_decides_task_names() {
        let mut names = Names::default();
        let put = |network: &str, records: &[(&str, &[&str])]| Update {
            groups: vec![(network.parse().unwrap(), Some(group(network, records)))],
            ..Update::default()
        };
        let blue: &[(&str, &[&str])] = &[("web", &["10.0.0.9"]), ("1.web", &["10.0.0.1"])];
        let red: &[(&str, &[&str])] = &[
            ("web", &["10.0.1.9"]),
            ("2.web", &["10.0.1.2"]),
            ("2.db", &["10.0.1.3"]),
        ];
        names.apply(&put("blue", blue));
        names.apply(&put("red", red));
        let found = |networks: &[&str], name: &str| resolve(&names, networks, name);
        assert_eq!(found(&["blue", "red"], "1.web").as_deref(), Some("10.0.0.1"));
        assert_eq!(found(&["blue", "red"], "2.web"), None);
        assert_eq!(found(&["red", "blue"], "2.web").as_deref(), Some("10.0.1.2"));
        assert_eq!(found(&["blue", "red"], "2.db").as_deref(), Some("10.0.1.3"));
    }

    #[test]
    fn reverse_lookup_prefers_most_specific_name() {
        let mut names = Names::default();
        let records: &[(&str, &[&str])] = &[
            ("tasks.web", &["10.0.0.2", "10.0.0.3"]),
            ("2.web", &["10.0.0.2"]),
            ("web-2.web", &["10.0.0.2"]),
            ("3.web", &["10.0.0.3"]),
            ("one", &["10.0.0.5"]),
            ("one.frontends", &["10.0.0.5"]),
            ("one-1.one", &["10.0.0.5"]),
        ];
        names.apply(&Update {
            groups: vec![("a".parse().unwrap(), Some(group("blue", records)))],
            ..Update::default()
        });
        let name = |network: &str, address: &str| {
            let network: NetworkId = network.parse().unwrap();
            let found = names.reverse_lookup([&network], address.parse().unwrap());
            found.map(|name| name.to_string()).unwrap_or_default()
        };
        assert_eq!(name("blue", "10.0.0.2"), "web-2.web");
        assert_eq!(name("blue", "10.0.0.3"), "3.web");
        assert_eq!(name("blue", "10.0.0.5"), "one-1.one");
        assert_eq!(name("blue", "10.0.0.4"), "");
        assert_eq!(name("red", "10.0.0.2"), "");
    }

    proptest! {
        /// The table depends only on the current groups, not on the order of updates.
        #[test]
        fn updates_leave_nothing_behind(
            steps in proptest::collection::vec((0..4_u8, proptest::option::of((0..2_u8, proptest::collection::vec((0..3_u8, 0..4_u8), 0..4)))), 0..30),
        ) {
            let (mut names, mut model) = (Names::default(), BTreeMap::new());
            for (id, value) in steps {
                let id: GroupId = format!("g{id}").parse().unwrap();
                let value = value.map(|(network, records)| {
                    let mut all: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
                    for (name, host) in records {
                        all.entry(format!("n{name}")).or_default().push([10, 0, 0, host].into());
                    }
                    GroupNames {
                        network: format!("net{network}").parse().unwrap(),
                        records: all.into_iter().map(|(n, a)| (n.parse().unwrap(), a)).collect(),
                    }
                });
                names.apply(&Update { groups: vec![(id.clone(), value.clone())], ..Update::default() });
                match value {
                    Some(value) => drop(model.insert(id, value)),
                    None => drop(model.remove(&id)),
                }
            }
            let mut again = Names::default();
            for (id, value) in model {
                again.apply(&Update { groups: vec![(id, Some(value))], ..Update::default() });
            }
            prop_assert_eq!(format!("{names:?}"), format!("{again:?}"));
        }
    }
}
