//! Where each member is reached: by the store, and by what the member itself said when it connected.
//!
//! A member that has moved says so with its next connection, which needs no leader; the store follows. Before a new member
//! has a store, what it is told by those who connect is all it has.

use shoal_core::store::StoreView;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// Shared by everyone who reaches other managers; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses(Arc<watch::Sender<Book>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Book {
    /// This member, by its own word.
    own: Option<(u64, String)>,
    /// By Raft id. The store of a member that starts, or is far behind, may say where another one was long ago.
    stored: BTreeMap<u64, String>,
    heard: BTreeMap<u64, String>,
}

impl Book {
    fn address(&self, member: u64) -> Option<&String> {
        let own = self.own.as_ref().filter(|(own, _)| *own == member);
        let heard = own.map(|(_, address)| address).or(self.heard.get(&member));
        heard.or(self.stored.get(&member))
    }
}

impl Addresses {
    pub(crate) fn of(&self, member: u64) -> Option<String> {
        self.0.borrow().address(member).cloned()
    }

    /// Every member's that is known, by Raft id.
    pub(crate) fn all(&self) -> BTreeMap<u64, String> {
        let book = self.0.borrow();
        let own = book.own.iter().map(|(member, _)| member);
        let members = book.stored.keys().chain(own);
        members
            .filter_map(|member| Some((*member, book.address(*member)?.clone())))
            .collect()
    }

    /// This member is there, whatever the store says.
    pub(crate) fn own(&self, member: u64, address: String) {
        self.change(|book| book.own = Some((member, address)));
    }

    pub(crate) fn store_says(&self, view: &StoreView) {
        let managers = view.nodes().filter_map(|node| node.manager.as_ref());
        let stored = managers
            .filter(|manager| !manager.address.is_empty())
            .map(|manager| (manager.raft_id, manager.address.clone()))
            .collect();
        self.change(|book| book.stored = stored);
    }

    pub(crate) fn heard(&self, member: u64, address: String) {
        self.change(|book| drop(book.heard.insert(member, address)));
    }

    /// Nobody answers there: if the store says something else, that is tried next.
    pub(super) fn failed(&self, member: u64, address: Option<&str>) {
        self.change(|book| {
            if book.heard.get(&member).map(String::as_str) == address {
                book.heard.remove(&member);
            }
        });
    }

    /// Waits until the member has another address than `address`, or this member moves. Either ends their connections.
    pub(crate) async fn changed_from(&self, member: u64, address: Option<&str>) {
        let mut book = self.0.subscribe();
        let own = book.borrow().own.clone();
        let moved =
            book.wait_for(|book| book.address(member).map(String::as_str) != address || book.own != own);
        // The sender is `self`: it does not end before this.
        drop(moved.await);
    }

    fn change(&self, change: impl FnOnce(&mut Book)) {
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
    fn a_members_own_word_counts_until_nobody_answers_there() {
        let addresses = Addresses::default();
        let stored = |address: &str| {
            let entry = (1, address.to_owned());
            addresses.change(|book| book.stored = [entry].into());
        };
        let found = || addresses.of(1).unwrap_or_default();
        assert_eq!(found(), "");
        addresses.heard(1, "b:1".to_owned());
        stored("a:1");
        assert_eq!(found(), "b:1", "the store was read late");
        addresses.failed(1, Some("a:1"));
        assert_eq!(found(), "b:1");
        stored("c:1");
        addresses.failed(1, Some("b:1"));
        assert_eq!(found(), "c:1");
        addresses.own(2, "d:1".to_owned());
        addresses.heard(2, "e:1".to_owned());
        assert_eq!(
            addresses.all(),
            [(1, "c:1".to_owned()), (2, "d:1".to_owned())].into()
        );
    }
}
