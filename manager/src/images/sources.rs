//! Chooses the node from which another node copies an image.
//!
//! Each node that has the image sends two copies, and each receiver then does the same, so the number of
//! sources doubles with every round. Nothing here does I/O or reads a clock.

#[cfg(test)]
mod tests;

use shoal_core::model::{NodeId, TaskId};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Number of copies that a node sends while more sources can be expected.
pub(super) const FAN_OUT: usize = 2;

/// Maximum number of copies of one image that a node sends at the same time.
const MAX_UPLOADS: usize = 3;

/// If no transfer has started or ended for this long, a source sends another copy, so that slow receivers do
/// not hold up all others.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// After this long, a transfer no longer occupies its source, and other nodes stop waiting for it.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);

/// The result of choosing a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Source(NodeId),
    /// A source becomes available when a transfer ends.
    Wait,
    /// No usable node has the image or is receiving it.
    NoSource,
}

/// The progress of one image through the cluster.
#[derive(Debug)]
pub(super) struct Distribution {
    /// The nodes that have the image, each with the number of copies that it was chosen for.
    copies: BTreeMap<NodeId, usize>,
    /// The transfers in progress, by receiver.
    transfers: BTreeMap<NodeId, Transfer>,
    /// When a transfer last started or succeeded.
    pub(super) updated: Instant,
}

#[derive(Debug)]
struct Transfer {
    source: NodeId,
    /// The receiver's task that needs the image.
    task: TaskId,
    started: Instant,
}

impl Distribution {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            copies: BTreeMap::new(),
            transfers: BTreeMap::new(),
            updated: now,
        }
    }

    /// Chooses the usable source that has sent the fewest copies, unless waiting will yield a better one.
    pub(super) fn choose(&self, is_usable: impl Fn(&NodeId) -> bool, now: Instant) -> Choice {
        let mut uploads: BTreeMap<&NodeId, usize> = BTreeMap::new();
        for transfer in self.transfers.values() {
            *uploads.entry(&transfer.source).or_default() += 1;
        }
        let usable = || self.copies.iter().filter(|(node, _)| is_usable(node));
        let best = usable()
            .filter(|(node, _)| uploads.get(node).is_none_or(|count| *count < MAX_UPLOADS))
            .min_by_key(|(_, copies)| **copies);
        let expects_source = self.transfers.keys().any(&is_usable);
        let is_stalled = now.duration_since(self.updated) >= STALL_TIMEOUT;
        match best {
            Some((node, copies)) if *copies < FAN_OUT || !expects_source || is_stalled => {
                Choice::Source(node.clone())
            }
            None if !expects_source && usable().next().is_none() => Choice::NoSource,
            Some(_) | None => Choice::Wait,
        }
    }

    /// Records that the node has the image.
    pub(super) fn add_source(&mut self, node: &NodeId) {
        self.copies.entry(node.clone()).or_default();
    }

    /// Records that the node does not have the image and is not receiving it.
    pub(super) fn remove(&mut self, node: &NodeId) {
        self.copies.remove(node);
        self.transfers.remove(node);
    }

    pub(super) fn start(&mut self, source: &NodeId, (receiver, task): (&NodeId, &TaskId), now: Instant) {
        *self.copies.entry(source.clone()).or_default() += 1;
        let transfer = Transfer {
            source: source.clone(),
            task: task.clone(),
            started: now,
        };
        self.transfers.insert(receiver.clone(), transfer);
        self.updated = now;
    }

    /// Records that the node has received the image, from another node or from its registry.
    pub(super) fn complete(&mut self, receiver: &NodeId, now: Instant) {
        self.transfers.remove(receiver);
        self.add_source(receiver);
        self.updated = now;
    }

    /// Drops the transfers that have timed out, or whose task no longer waits for the image.
    pub(super) fn expire(&mut self, is_waiting: impl Fn(&TaskId) -> bool, now: Instant) {
        self.transfers.retain(|_, transfer| {
            now.duration_since(transfer.started) < TRANSFER_TIMEOUT && is_waiting(&transfer.task)
        });
    }
}
