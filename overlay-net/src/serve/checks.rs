//! Selects the containers for each periodic check, so that its cost does not grow with their number.
//!
//! A few containers are checked in turn. If the kernel reports that one has deleted its DNS redirect, all
//! redirects are checked within the next few rounds.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;

use super::redirect::TABLE;
use crate::desired::EndpointId;
use crate::namespace::Namespace;
use crate::netlink::{Listener, Notification, Protocol, attributes};
use crate::nft::wire::{NFT_MSG_DELCHAIN, NFT_MSG_DELRULE, NFT_MSG_DELTABLE, NFTA_TABLE_NAME, nft};

/// Number of containers whose namespace and sockets are checked in each round, at three system calls each.
const SOCKETS_PER_ROUND: usize = 16;
/// Number of rounds that cover all redirects after a deletion. One redirect takes about 0.1 ms.
const ROUNDS_PER_SWEEP: usize = 3;
/// `NFNLGRP_NFTABLES`.
const TABLE_GROUPS: [u32; 1] = [7];

/// The progress of the periodic checks.
#[derive(Debug, Default)]
pub(super) struct Checks {
    sockets: Rotation,
    redirects: Rotation,
    /// Receives the nftables notifications of all containers that are linked to the router.
    listener: Option<Listener>,
    /// Remaining rounds of the sweep after a deletion.
    sweep_rounds: usize,
}

/// The last container that was selected.
#[derive(Debug, Default)]
struct Rotation(Option<EndpointId>);

impl Checks {
    /// Returns the containers whose namespace and sockets to check in this round.
    pub(super) fn next_sockets<T>(&mut self, endpoints: &BTreeMap<EndpointId, T>) -> Vec<EndpointId> {
        self.sockets.advance(endpoints, SOCKETS_PER_ROUND)
    }

    /// Returns the containers whose redirect to check in this round.
    pub(super) fn next_redirects<T>(
        &mut self,
        endpoints: &BTreeMap<EndpointId, T>,
        router: &Path,
    ) -> Vec<EndpointId> {
        if endpoints.is_empty() {
            self.listener = None;
        } else {
            self.listen(router);
        }
        if self.may_have_deletions() {
            self.sweep_rounds = ROUNDS_PER_SWEEP;
        }
        let count = match self.sweep_rounds {
            0 => 1,
            _ => endpoints.len().div_ceil(ROUNDS_PER_SWEEP),
        };
        self.sweep_rounds = self.sweep_rounds.saturating_sub(1);
        self.redirects.advance(endpoints, count)
    }

    /// Subscribes to notifications, unless that is already done. Earlier deletions need a sweep.
    pub(super) fn listen(&mut self, router: &Path) {
        if self.listener.is_none() {
            let open =
                |router: Namespace| router.enter(|| Listener::open(Protocol::Netfilter, &TABLE_GROUPS));
            self.listener = Namespace::open(router).and_then(open).ok().and_then(Result::ok);
            self.sweep_rounds = ROUNDS_PER_SWEEP;
        }
    }

    /// Returns whether notifications report a deleted redirect, or were lost.
    fn may_have_deletions(&mut self) -> bool {
        let Some(listener) = &mut self.listener else {
            return false;
        };
        let mut deleted = false;
        let complete = listener.drain(|notification| deleted |= deletes_redirect(&notification));
        deleted || !matches!(complete, Ok(true))
    }
}

impl Rotation {
    /// Returns the next `count` containers, starting over after the last.
    fn advance<T>(&mut self, endpoints: &BTreeMap<EndpointId, T>, count: usize) -> Vec<EndpointId> {
        let after = self.0.take().map_or(Bound::Unbounded, Bound::Excluded);
        let cycle = endpoints.range((after, Bound::Unbounded)).chain(endpoints);
        let next: Vec<_> = cycle
            .take(count.min(endpoints.len()))
            .map(|(id, _)| id.clone())
            .collect();
        self.0 = next.last().cloned();
        next
    }
}

fn deletes_redirect(notification: &Notification<'_>) -> bool {
    let deletions = [NFT_MSG_DELTABLE, NFT_MSG_DELCHAIN, NFT_MSG_DELRULE].map(nft);
    // The table's name is the same attribute in all of these messages.
    let table = notification
        .body
        .get(4..)
        .and_then(|list| attributes(list).text(NFTA_TABLE_NAME));
    deletions.contains(&notification.kind) && table == Some(TABLE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::{Family, NftSocket, Operation, TableName};
    use std::collections::BTreeSet;

    #[test]
    fn checks_one_redirect_per_round_until_one_is_deleted() {
        let id = |number| format!("c{number}").parse().unwrap();
        let endpoints: BTreeMap<EndpointId, ()> = (0..100).map(|number| (id(number), ())).collect();
        let mut checks = Checks::default();
        let mut checked = |rounds| -> BTreeSet<EndpointId> {
            let router = Path::new("/proc/thread-self/ns/net");
            (0..rounds)
                .flat_map(|_| checks.next_redirects(&endpoints, router))
                .collect()
        };
        let change = |operation| {
            let table = TableName {
                family: Family::V4.into(),
                name: TABLE.to_owned(),
            };
            NftSocket::open().unwrap().commit([(&table, &operation)]).unwrap();
        };
        let test = || {
            assert_eq!(
                checked(ROUNDS_PER_SWEEP).len(),
                100,
                "earlier deletions are unknown"
            );
            change(Operation::AddTable);
            assert_eq!(checked(5).len(), 5);
            change(Operation::RemoveTable);
            assert_eq!(checked(ROUNDS_PER_SWEEP).len(), 100);
            assert_eq!(checked(100).len(), 100, "each has its turn");
        };
        Namespace::unnamed().unwrap().enter(test).unwrap();
    }
}
