//! The DNS records of the node's networks. Pure: changed by updates and read by queries.
//!
//! A name is visible only to members of its network. Records of the same name in one network are merged.
//! Across networks, the first one that has the name answers, as in Docker.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::address::Prefix;
use crate::desired::{GroupId, Name, NetworkId, Record};
use crate::message::{GroupNames, Update};

/// The DNS records of all networks.
#[derive(Debug, Default)]
pub struct Names {
    pools: Vec<Prefix>,
    /// Whether each network is internal.
    networks: BTreeMap<NetworkId, bool>,
    groups: BTreeMap<GroupId, (NetworkId, BTreeSet<Record>)>,
    by_network: BTreeMap<NetworkId, NetworkRecords>,
}

/// The records of one network.
#[derive(Debug, Default)]
struct NetworkRecords {
    /// The records of each name, with the number of groups that have them.
    addresses: BTreeMap<Name, BTreeMap<Option<IpAddr>, u32>>,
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
        for (id, changes) in &update.records {
            for (record, present) in changes {
                self.set_record(id, record, *present);
            }
        }
    }

    fn add(&mut self, id: &GroupId, group: &GroupNames) {
        self.groups
            .insert(id.clone(), (group.network.clone(), BTreeSet::new()));
        for (name, addresses) in &group.records {
            let without_address = addresses.is_empty().then_some(None);
            for address in addresses.iter().copied().map(Some).chain(without_address) {
                self.set_record(id, &(address, name.clone()), true);
            }
        }
    }

    fn remove(&mut self, id: &GroupId) {
        let records = self.groups.get(id).map(|(_, records)| records.clone());
        for record in records.iter().flatten() {
            self.set_record(id, record, false);
        }
        self.groups.remove(id);
    }

    /// Adds a record to a group or removes it. Does nothing if the group is unknown.
    fn set_record(&mut self, id: &GroupId, record: &Record, present: bool) {
        let Some((network, of_group)) = self.groups.get_mut(id) else {
            return;
        };
        let records = self.by_network.entry(network.clone()).or_default();
        if present && of_group.insert(record.clone()) {
            records.add(record);
        } else if !present && of_group.remove(record) {
            records.remove(record);
        }
        if records.addresses.is_empty() {
            self.by_network.remove(network);
        }
    }

    /// Removes these addresses from all records. Names are kept even if they have no address left.
    pub fn remove_addresses(&mut self, gone: &BTreeSet<IpAddr>) {
        let mut affected = Vec::new();
        for (id, (_, records)) in &self.groups {
            let is_gone = |(address, _): &&Record| address.is_some_and(|address| gone.contains(&address));
            affected.extend(
                records
                    .iter()
                    .filter(is_gone)
                    .map(|record| (id.clone(), record.clone())),
            );
        }
        for (id, record) in affected {
            self.set_record(&id, &(None, record.1.clone()), true);
            self.set_record(&id, &record, false);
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
        // could match a task of a different `web` in a later network. `tasks.web` marks the service, because
        // a task's own scope has `web` but none of its tasks.
        let tasks = task_service(name)
            .filter(|service| !service.contains('.'))
            .map(|service| format!("tasks.{service}"));
        let knows = |records: &&NetworkRecords| {
            let mut names = [Some(name), tasks.as_deref()].into_iter().flatten();
            names.any(|name| records.addresses.contains_key(name))
        };
        let mut networks = networks.into_iter().filter_map(|id| self.by_network.get(id));
        let records = networks.find(knows)?.addresses.get(name)?;
        Some(records.keys().flatten().copied().collect())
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
        let records = self.addresses.get(name);
        records.map_or(0, |records| {
            records.len() - usize::from(records.contains_key(&None))
        })
    }

    fn add(&mut self, (address, name): &Record) {
        *self
            .addresses
            .entry(name.clone())
            .or_default()
            .entry(*address)
            .or_default() += 1;
        if let Some(address) = address {
            self.names.entry(*address).or_default().insert(name.clone());
        }
    }

    fn remove(&mut self, (address, name): &Record) {
        let Some(records) = self.addresses.get_mut(name) else {
            return;
        };
        if let Some(groups) = records.get_mut(address).filter(|groups| **groups > 1) {
            *groups -= 1;
            return;
        }
        records.remove(address);
        if records.is_empty() {
            self.addresses.remove(name);
        }
        if let Some(address) = address
            && let Some(names) = self.names.get_mut(address)
        {
            names.remove(name);
            if names.is_empty() {
                self.names.remove(address);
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
    fn changes_single_records() {
        let mut names = Names::default();
        let records: &[(&str, &[&str])] = &[("web", &[]), ("web", &["10.0.0.1"]), ("1.web", &["10.0.0.1"])];
        let change =
            |address: &str, name: &str, added| ((address.parse().ok(), name.parse().unwrap()), added);
        let changes = vec![
            change("10.0.0.1", "web", false),
            change("10.0.0.1", "1.web", false),
            change("10.0.0.2", "2.web", true),
        ];
        names.apply(&Update {
            groups: vec![("a".parse().unwrap(), Some(group("blue", records)))],
            records: vec![("a".parse().unwrap(), changes)],
            ..Update::default()
        });
        let found = ["web", "1.web", "2.web"].map(|name| resolve(&names, &["blue"], name));
        assert_eq!(found, [Some(String::new()), None, Some("10.0.0.2".to_owned())]);
    }

    #[test]
    fn first_network_with_service_decides_task_names() {
        let mut names = Names::default();
        let put = |network: &str, records: &[(&str, &[&str])]| Update {
            groups: vec![(network.parse().unwrap(), Some(group(network, records)))],
            ..Update::default()
        };
        let blue: &[(&str, &[&str])] = &[("tasks.web", &[]), ("1.web", &["10.0.0.1"])];
        let red: &[(&str, &[&str])] = &[
            ("tasks.web", &[]),
            ("2.web", &["10.0.1.2"]),
            ("2.db", &["10.0.1.3"]),
        ];
        names.apply(&put("blue", blue));
        names.apply(&put("red", red));
        names.apply(&put("own", &[("web", &["10.0.0.3"])]));
        let found = |networks: &[&str], name: &str| resolve(&names, networks, name);
        assert_eq!(found(&["blue", "red"], "1.web").as_deref(), Some("10.0.0.1"));
        assert_eq!(found(&["own", "blue"], "1.web").as_deref(), Some("10.0.0.1"));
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
            let mut names = Names::default();
            let mut model = BTreeMap::new();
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
