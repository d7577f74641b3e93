//! The DNS records of one backend group.

use std::collections::BTreeMap;
use std::net::IpAddr;

use imbl::OrdSet;

use super::Name;
use crate::changed::changed_members;

/// One address of a name. Without an address, it makes the name exist even while it has no addresses.
pub type Record = (Option<IpAddr>, Name);

/// A persistent set of records. They are sorted by address, because backends are removed by address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records(OrdSet<Record>);

impl Records {
    /// Adds a record if `present` is set, and otherwise removes it.
    pub fn set(&mut self, record: Record, present: bool) {
        if present {
            self.0.insert(record)
        } else {
            self.0.remove(&record)
        };
    }

    /// Returns whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns every name with its sorted addresses.
    pub fn by_name(&self) -> BTreeMap<Name, Vec<IpAddr>> {
        let mut names: BTreeMap<Name, Vec<IpAddr>> = BTreeMap::new();
        for (address, name) in &self.0 {
            names.entry(name.clone()).or_default().extend(address);
        }
        names
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.0.iter()
    }

    pub(crate) fn contains(&self, record: &Record) -> bool {
        self.0.contains(record)
    }

    /// Returns the names that have this address.
    pub(crate) fn names_of(&self, address: IpAddr) -> impl Iterator<Item = &Name> {
        let from = self.0.range((Some(address), Name::lowest())..);
        from.map_while(move |(other, name)| (*other == Some(address)).then_some(name))
    }

    /// Returns the records that differ from `old`, each with whether it was added.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = (&'a Record, bool)> {
        changed_members(&old.0, &self.0)
    }
}

impl FromIterator<(Name, Vec<IpAddr>)> for Records {
    fn from_iter<I: IntoIterator<Item = (Name, Vec<IpAddr>)>>(names: I) -> Self {
        let records = names.into_iter().flat_map(|(name, addresses)| {
            let addresses = addresses.into_iter().map(Some).chain([None]);
            addresses.map(move |address| (address, name.clone()))
        });
        Self(records.collect())
    }
}
