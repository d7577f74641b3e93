//! The address of each member, from the store and from what the member advertised when it connected.
//!
//! A member that has moved advertises its new address on its next connection, which needs no leader; the
//! store is updated later. A new member without a store knows only the advertised addresses.

use shoal_core::store::StoreView;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// The shared address book of the managers. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ManagerAddresses(Arc<watch::Sender<AddressBook>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AddressBook {
    /// This member's Raft id and configured address.
    own: Option<(u64, String)>,
    /// Addresses by Raft id. They may be outdated on a member that is starting or far behind.
    stored: BTreeMap<u64, String>,
    advertised: BTreeMap<u64, String>,
}

impl AddressBook {
    fn address(&self, member: u64) -> Option<&String> {
        let own = self.own.as_ref().filter(|(own, _)| *own == member);
        let preferred = own.map(|(_, address)| address).or(self.advertised.get(&member));
        preferred.or(self.stored.get(&member))
    }
}

impl ManagerAddresses {
    pub(crate) fn get(&self, member: u64) -> Option<String> {
        self.0.borrow().address(member).cloned()
    }

    /// Returns all known addresses by Raft id.
    pub(crate) fn all(&self) -> BTreeMap<u64, String> {
        let book = self.0.borrow();
        let own = book.own.iter().map(|(member, _)| member);
        let members = book.stored.keys().chain(own);
        members
            .filter_map(|member| Some((*member, book.address(*member)?.clone())))
            .collect()
    }

    /// Sets this member's address, overriding the store.
    pub(crate) fn set_own(&self, member: u64, address: String) {
        self.change(|book| book.own = Some((member, address)));
    }

    pub(crate) fn update_from_store(&self, view: &StoreView) {
        let managers = view.managers().filter_map(|node| node.manager.as_ref());
        let stored = managers
            .filter(|manager| !manager.address.is_empty())
            .map(|manager| (manager.raft_id, manager.address.clone()))
            .collect();
        self.change(|book| book.stored = stored);
    }

    pub(crate) fn set_advertised(&self, member: u64, address: String) {
        self.change(|book| drop(book.advertised.insert(member, address)));
    }

    /// Forgets an advertised address that is unreachable, so that the stored one is tried next.
    pub(super) fn mark_unreachable(&self, member: u64, address: Option<&str>) {
        self.change(|book| {
            if book.advertised.get(&member).map(String::as_str) == address {
                book.advertised.remove(&member);
            }
        });
    }

    /// Waits until the member's address differs from `address` or this member's own address changes. Either
    /// invalidates their connections.
    pub(crate) async fn changed_from(&self, member: u64, address: Option<&str>) {
        let mut book = self.0.subscribe();
        let own = book.borrow().own.clone();
        let moved =
            book.wait_for(|book| book.address(member).map(String::as_str) != address || book.own != own);
        // This cannot fail, because `self` holds the sender.
        drop(moved.await);
    }

    fn change(&self, change: impl FnOnce(&mut AddressBook)) {
        self.0.send_if_modified(|book| {
            let before = book.clone();
            change(book);
            *book != before
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_address_wins_until_unreachable() {
        let addresses = ManagerAddresses::default();
        let stored = |address: &str| {
            let entry = (1, address.to_owned());
            addresses.change(|book| book.stored = [entry].into());
        };
        let found = || addresses.get(1).unwrap_or_default();
        assert_eq!(found(), "");
        addresses.set_advertised(1, "b:1".to_owned());
        stored("a:1");
        assert_eq!(found(), "b:1", "the store was read late");
        addresses.mark_unreachable(1, Some("a:1"));
        assert_eq!(found(), "b:1");
        stored("c:1");
        addresses.mark_unreachable(1, Some("b:1"));
        assert_eq!(found(), "c:1");
        addresses.set_own(2, "d:1".to_owned());
        addresses.set_advertised(2, "e:1".to_owned());
        assert_eq!(
            addresses.all(),
            [(1, "c:1".to_owned()), (2, "d:1".to_owned())].into()
        );
    }
}
