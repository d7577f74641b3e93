//! Allocates the next free address of a network, and quarantines released ones.
//!
//! Addresses are handled as numbers: number N is the network's Nth address in each IP family. A released
//! number is not reused for a fixed period, and not until every live node has dropped it from its network
//! tables (the endpoints and routes that managers send it). This keeps stale table entries, caches and
//! connections from reaching the address's new owner.
//!
//! Used through a plan's draft or a request's transaction, which write each changed network once.

use super::{
    growth::{self, GrowthBlocker},
    quarantine::{QUARANTINE_PERIOD, TableProgress},
    ranges::{addresses, capacity, dynamic_ranges},
};
use crate::{
    model::{Attachment, Network, NetworkId, NodeId, QuarantinedRange, ResolvedNetworkUse, Timestamp},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of quarantined ranges per network. Above it, nearby ranges are merged, which also
/// quarantines the numbers between them. The limit is enough for a subnet of the default size, and that many
/// ranges take about 20 KiB of a Raft entry.
const MAX_QUARANTINED_RANGES: usize = 1024;

/// A network has no free address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AddressesExhausted {
    pub(crate) network: NetworkId,
    /// When the next quarantined address becomes free, if there is one.
    pub(crate) retry_at: Option<Timestamp>,
    /// A node that has not confirmed dropping a released address, and so keeps it in quarantine past the
    /// normal period.
    pub(crate) lagging_node: Option<NodeId>,
    /// Why the network did not grow, if it should have.
    pub(crate) growth_blocker: Option<GrowthBlocker>,
}

/// Allocation state of the networks in which a transaction has allocated or released addresses.
#[derive(Debug, Default)]
pub(crate) struct AddressAllocator {
    pools: BTreeMap<NetworkId, Pool>,
    progress: TableProgress,
    pub(crate) last_ports: super::ports::PortCursors,
}

#[derive(Debug)]
struct Pool {
    /// The network, with the subnets that this transaction has added.
    network: Arc<Network>,
    /// Inclusive ranges of the numbers available for dynamic allocation.
    dynamic_ranges: Vec<(u32, u32)>,
    last: u32,
    quarantined: Vec<QuarantinedRange>,
    progress: TableProgress,
    /// Static addresses of services in this transaction, excluded from dynamic allocation.
    reserved: BTreeSet<u32>,
    changed: bool,
    /// The cached error of a search that found no free number.
    exhausted: Option<AddressesExhausted>,
}

impl AddressAllocator {
    pub(crate) fn new(progress: TableProgress) -> Self {
        Self {
            progress,
            ..Self::default()
        }
    }

    pub(crate) fn set_table_progress(&mut self, progress: TableProgress) {
        for pool in self.pools.values_mut() {
            pool.progress = progress.clone();
        }
        self.progress = progress;
    }

    /// Allocates one address in each network, or none if any network is full and does not grow. The caller
    /// must then add the task or service that gets the addresses to the view.
    pub(crate) fn allocate<'a>(
        &mut self,
        view: &StoreView,
        networks: impl Iterator<Item = &'a NetworkId>,
        now: Timestamp,
    ) -> Result<Vec<Attachment>, AddressesExhausted> {
        let mut before = Vec::new();
        let attachments = networks.map(|network| {
            let pool = self.pool(view, network);
            before.extend(pool.map(|pool| (Arc::clone(&pool.network), pool.changed)));
            self.next(view, network, now)
        });
        let attachments = attachments.collect::<Result<Vec<_>, _>>();
        let attachments = attachments.inspect_err(|_| self.undo_growth(before))?;
        for attachment in &attachments {
            if let Some(pool) = self.pools.get_mut(&attachment.network) {
                pool.last = attachment.number;
                pool.changed = true;
            }
        }
        Ok(attachments)
    }

    /// Takes back the subnets that a failed allocation has added, given its networks as they were before.
    fn undo_growth(&mut self, before: Vec<(Arc<Network>, bool)>) {
        let mut has_undone = false;
        for (network, changed) in before {
            let Some(pool) = self.pools.get_mut(&network.id) else {
                continue;
            };
            if !Arc::ptr_eq(&pool.network, &network) {
                (pool.dynamic_ranges, pool.network, pool.changed) =
                    (dynamic_ranges(&network), network, changed);
                has_undone = true;
            }
            // The full network comes last, and may be able to grow into one of these subnets.
            pool.exhausted.take_if(|_| has_undone);
        }
    }

    /// Excludes a static address from dynamic allocation.
    pub(crate) fn reserve(&mut self, view: &StoreView, network: &NetworkId, number: u32) {
        if let Some(pool) = self.pool(view, network) {
            pool.reserved.insert(number);
        }
    }

    /// Returns whether the address is reserved for a service of this transaction.
    pub(crate) fn is_reserved(&self, attachment: &Attachment) -> bool {
        let pool = self.pools.get(&attachment.network);
        pool.is_some_and(|pool| pool.reserved.contains(&attachment.number))
    }

    /// Quarantines the addresses that a task or service has released.
    pub(crate) fn quarantine(&mut self, view: &StoreView, attachments: &[Attachment], now: Timestamp) {
        for attachment in attachments {
            if let Some(pool) = self.pool(view, &attachment.network) {
                pool.quarantine(attachment.number, now);
            }
        }
    }

    /// Releases addresses that no node ever used. They are free at once, without quarantine.
    pub(crate) fn release_unused(&mut self, attachments: &[Attachment]) {
        for attachment in attachments {
            if let Some(pool) = self.pools.get_mut(&attachment.network) {
                pool.exhausted = None;
            }
        }
    }

    /// Describes which of the networks are full and when an address becomes free. Returns `None` if none is
    /// full.
    pub(crate) fn describe_exhaustion(
        &mut self,
        view: &StoreView,
        networks: &[ResolvedNetworkUse],
        now: Timestamp,
    ) -> Option<String> {
        let mut parts = Vec::new();
        for used in networks {
            let next = self.next(view, &used.network, now);
            let (Err(exhausted), Some(network)) = (next, view.network(&used.network)) else {
                continue;
            };
            let name = &network.spec.name;
            let blocker = exhausted.growth_blocker.map(|blocker| format!("; {blocker}"));
            let when = exhausted.retry_at.map_or_else(
                || "none was released recently".to_owned(),
                |at| {
                    format!(
                        "a released address becomes available in {} s",
                        at.since(now).as_secs() + 1
                    )
                },
            );
            parts.push(format!(
                "network {name:?} has no free address ({} in total){}; {when}",
                capacity(network),
                blocker.unwrap_or_default()
            ));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// Returns the changed networks, which the caller must store.
    pub(crate) fn changed_networks(&self, view: &StoreView, now: Timestamp) -> Vec<Network> {
        let changed = self.pools.iter().filter(|(_, pool)| pool.changed);
        changed
            .filter_map(|(id, pool)| {
                let mut network = Network::clone(view.network(id)?);
                network.status.more.clone_from(&pool.network.status.more);
                network.status.last = pool.last;
                network.status.resting.clone_from(&pool.quarantined);
                network
                    .status
                    .resting
                    .retain(|range| self.progress.is_quarantined(range, now));
                Some(network)
            })
            .collect()
    }

    /// Returns when the network's last quarantine ends, including this transaction's releases.
    pub(crate) fn quarantined_until(&self, network: &Network, now: Timestamp) -> Option<Timestamp> {
        let pool = self.pools.get(&network.id);
        let quarantined = pool.map_or(&network.status.resting, |pool| &pool.quarantined);
        let ends = quarantined
            .iter()
            .filter_map(|range| self.progress.next_check(range, now));
        ends.max()
    }

    /// Returns a lagging node that keeps one of the network's addresses in quarantine past the normal period.
    pub(crate) fn lagging_node(&self, network: &Network, now: Timestamp) -> Option<&NodeId> {
        let mut quarantined = network.status.resting.iter();
        quarantined.find_map(|range| self.progress.awaited(range, now))
    }

    /// Returns the network's next free address, and grows the network if it has none.
    fn next(
        &mut self,
        view: &StoreView,
        id: &NetworkId,
        now: Timestamp,
    ) -> Result<Attachment, AddressesExhausted> {
        let missing = || AddressesExhausted {
            network: id.clone(),
            retry_at: None,
            lagging_node: None,
            growth_blocker: None,
        };
        // Each round adds a subnet, and a network has a limited number of them.
        loop {
            let pool = self.pool(view, id).ok_or_else(missing)?;
            if let Some(exhausted) = &pool.exhausted {
                return Err(exhausted.clone());
            }
            if let Some(number) = pool.next(view, now) {
                return Ok(Attachment {
                    network: id.clone(),
                    number,
                    addresses: addresses(&pool.network, number),
                });
            }
            // Include the subnets that this transaction has added to any network.
            let mut current = view.clone();
            for network in self.changed_networks(view, now) {
                current.put(network.into());
            }
            let grown = growth::grow(&current, current.network(id).ok_or_else(missing)?);
            let pool = self.pool(view, id).ok_or_else(missing)?;
            match grown {
                Ok(Some(network)) => {
                    pool.dynamic_ranges = dynamic_ranges(&network);
                    pool.network = Arc::new(network);
                    pool.changed = true;
                }
                refused => pool.exhausted = Some(pool.exhaustion(refused.err(), now)),
            }
        }
    }

    fn pool(&mut self, view: &StoreView, id: &NetworkId) -> Option<&mut Pool> {
        if !self.pools.contains_key(id) {
            let network = view.network(id)?.clone();
            let pool = Pool {
                dynamic_ranges: dynamic_ranges(&network),
                last: network.status.last,
                quarantined: network.status.resting.clone(),
                progress: self.progress.clone(),
                reserved: BTreeSet::new(),
                network,
                changed: false,
                exhausted: None,
            };
            self.pools.insert(id.clone(), pool);
        }
        self.pools.get_mut(id)
    }
}

/// Returns the seconds from `now` until `at`, rounded up.
pub(crate) fn seconds_until(at: Timestamp, now: Timestamp) -> u64 {
    let left = at.since(now);
    left.as_secs() + u64::from(left.subsec_nanos() > 0)
}

impl Pool {
    fn highest(&self) -> u32 {
        self.dynamic_ranges.last().map_or(0, |(_, last)| *last)
    }

    /// Returns the first dynamically allocatable number at or after `number`.
    fn next_dynamic(&self, number: u32) -> Option<u32> {
        let index = self.dynamic_ranges.partition_point(|(_, last)| *last < number);
        self.dynamic_ranges
            .get(index)
            .map(|(first, _)| number.max(*first))
    }

    fn next(&self, view: &StoreView, now: Timestamp) -> Option<u32> {
        let start = self.last.saturating_add(1);
        self.search(view, start, self.highest(), now)
            .or_else(|| self.search(view, 1, self.last.min(self.highest()), now))
    }

    fn exhaustion(&self, growth_blocker: Option<GrowthBlocker>, now: Timestamp) -> AddressesExhausted {
        let ranges = || self.quarantined.iter();
        let ends = ranges().filter_map(|range| self.progress.next_check(range, now));
        let lagging_node = ranges().find_map(|range| self.progress.overdue(range, now));
        AddressesExhausted {
            network: self.network.id.clone(),
            retry_at: ends.min(),
            lagging_node: lagging_node.cloned(),
            growth_blocker,
        }
    }

    /// Returns the first free number in `from..=to`, skipping whole ranges of allocated and quarantined
    /// numbers.
    fn search(&self, view: &StoreView, from: u32, to: u32, now: Timestamp) -> Option<u32> {
        let mut number = from;
        loop {
            number = view.free_number(&self.network.id, number);
            let candidate = self.next_dynamic(number)?;
            if candidate > to {
                return None;
            }
            if candidate > number {
                number = candidate;
                continue;
            }
            match self
                .range_containing(number)
                .filter(|range| self.progress.is_quarantined(range, now))
            {
                None if self.reserved.contains(&number) => number = number.checked_add(1)?,
                None => return Some(number),
                Some(range) => number = range.last.checked_add(1)?,
            }
        }
    }

    fn range_containing(&self, number: u32) -> Option<&QuarantinedRange> {
        let index = self.quarantined.partition_point(|range| range.last < number);
        self.quarantined.get(index).filter(|range| range.first <= number)
    }

    fn quarantine(&mut self, number: u32, now: Timestamp) {
        self.changed = true;
        let until = now.after(QUARANTINE_PERIOD);
        if let Some(exhausted) = &mut self.exhausted {
            exhausted.retry_at = Some(exhausted.retry_at.map_or(until, |at| at.min(until)));
        }
        let index = self.quarantined.partition_point(|range| range.last < number);
        let inside = self
            .quarantined
            .get(index)
            .copied()
            .filter(|range| range.first <= number);
        let mut parts = vec![QuarantinedRange {
            first: number,
            last: number,
            until,
        }];
        if let Some(around) = inside {
            self.quarantined.remove(index);
            if around.first < number {
                parts.insert(
                    0,
                    QuarantinedRange {
                        last: number - 1,
                        ..around
                    },
                );
            }
            if number < around.last {
                parts.push(QuarantinedRange {
                    first: number + 1,
                    ..around
                });
            }
        }
        self.quarantined.splice(index..index, parts);
        self.merge_adjacent(index.saturating_sub(1)..index + 3);
        if self.quarantined.len() > MAX_QUARANTINED_RANGES {
            self.quarantined
                .retain(|range| self.progress.is_quarantined(range, now));
            self.coarsen();
        }
    }

    /// Merges adjacent ranges whose quarantine ends at the same time.
    fn merge_adjacent(&mut self, indices: std::ops::Range<usize>) {
        for index in indices.rev() {
            let (Some(one), Some(next)) = (self.quarantined.get(index), self.quarantined.get(index + 1))
            else {
                continue;
            };
            if one.until == next.until && one.last.checked_add(1) == Some(next.first) {
                self.quarantined[index].last = next.last;
                self.quarantined.remove(index + 1);
            }
        }
    }

    /// If there are too many ranges, merges those with the smallest gaps until at most half of the limit
    /// remains.
    fn coarsen(&mut self) {
        if self.quarantined.len() <= MAX_QUARANTINED_RANGES {
            return;
        }
        let gap = |pair: &[QuarantinedRange]| pair[1].first - pair[0].last;
        let mut gaps: Vec<u32> = self.quarantined.windows(2).map(gap).collect();
        gaps.sort_unstable();
        let surplus = self.quarantined.len() - MAX_QUARANTINED_RANGES / 2;
        let widest = gaps.get(surplus - 1).copied().unwrap_or(u32::MAX);
        let mut coarse: Vec<QuarantinedRange> = Vec::with_capacity(MAX_QUARANTINED_RANGES);
        for range in &self.quarantined {
            match coarse.last_mut() {
                Some(before) if range.first - before.last <= widest => {
                    before.last = range.last;
                    before.until = before.until.max(range.until);
                }
                Some(_) | None => coarse.push(*range),
            }
        }
        self.quarantined = coarse;
    }
}
