//! Applies the managers' changes to the network tables as they arrive, and keeps them until the disk has stored them.
//!
//! Traffic must follow a task that stops or starts even while this node's disk is slow or full. The node confirms only the
//! version that is also stored, so the tables that a restarted daemon finds never name an address that has been reused.

use super::{APPLY_TIMEOUT, Departure, NetworkHub, locked, wait_until_applied};
use crate::network::translation::difference;
use crate::tasks::assignment::{AssignmentUpdate, Position};
use shoal_core::model::TaskId;
use shoal_core::plan::dispatcher::TablesDiff;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// The length of the queue of previews. A diff that does not fit waits for the supervisor.
const MAX_PREVIEWS: usize = 64;

/// The network's part of an update from the managers.
#[derive(Clone, Debug)]
pub(crate) struct TablesUpdate {
    /// The version that a diff follows, or `None` if these are the full tables.
    pub(crate) prev: Option<Position>,
    pub(crate) at: Position,
    pub(crate) tables: TablesDiff,
}

/// The difference between the tables in memory and those on disk.
pub(super) struct Journal {
    received: Position,
    stored: Position,
    unstored: TablesDiff,
    /// The number of the hub's last change that came from the managers, or 0 once an update has waited for it.
    last_change: u64,
}

impl TablesUpdate {
    /// Moves the tables out of an update.
    pub(crate) fn take(update: &mut AssignmentUpdate) -> Self {
        let (prev, at) = match update {
            AssignmentUpdate::Full { at, .. } => (None, *at),
            AssignmentUpdate::Diff { prev, at, .. } => (Some(*prev), *at),
        };
        Self {
            prev,
            at,
            tables: update.take_tables().0,
        }
    }

    /// Copies the tables of a diff. A full set must first be checked against the stored assignments.
    pub(crate) fn of_diff(update: &AssignmentUpdate) -> Option<Self> {
        let AssignmentUpdate::Diff { prev, at, tables, .. } = update else {
            return None;
        };
        Some(Self {
            prev: Some(*prev),
            at: *at,
            tables: tables.clone(),
        })
    }
}

impl Journal {
    pub(super) fn stored_at(at: Position) -> Self {
        Self {
            received: at,
            stored: at,
            unstored: TablesDiff::default(),
            last_change: 0,
        }
    }
}

impl NetworkHub {
    /// Returns the cluster state version of the tables that are both in the kernel and on disk.
    pub(crate) fn applied_position(&self) -> Position {
        let in_kernel = self.overlay.status().borrow().revision;
        let stored = locked(&self.journal).stored;
        self.state().position(in_kernel).min(stored)
    }

    /// Returns a queue of diffs to preview, so that the session's thread need not translate them.
    pub(crate) fn previews(self: &Arc<Self>) -> mpsc::Sender<TablesUpdate> {
        let (sender, mut queue) = mpsc::channel(MAX_PREVIEWS);
        let hub = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some((update, hub)) = queue.recv().await.zip(hub.upgrade()) {
                hub.preview(update);
            }
        });
        sender
    }

    /// Starts to apply a diff that has just arrived, if it follows the present tables. The supervisor passes it in again.
    pub(super) fn preview(&self, update: TablesUpdate) {
        let mut journal = locked(&self.journal);
        if update.prev == Some(journal.received) && update.at > journal.received {
            self.begin(&mut journal, update);
        }
    }

    /// Applies an update unless it was previewed, and passes all changes that the disk lacks to `store`. Then waits, with a
    /// timeout, until the update takes effect.
    pub(crate) async fn update<E>(
        &self,
        update: TablesUpdate,
        store: impl AsyncFnOnce(&TablesDiff) -> Result<(), E>,
    ) -> Result<(), E> {
        let at = update.at;
        let (mut unstored, change) = {
            let mut journal = locked(&self.journal);
            if update.prev.is_none() || at > journal.received || update.prev == Some(at) {
                self.begin(&mut journal, update);
            }
            (
                std::mem::take(&mut journal.unstored),
                std::mem::take(&mut journal.last_change),
            )
        };
        if let Err(error) = store(&unstored).await {
            let mut journal = locked(&self.journal);
            unstored.merge(std::mem::take(&mut journal.unstored));
            journal.unstored = unstored;
            return Err(error);
        }
        locked(&self.journal).stored = at;
        wait_until_applied(self.applied.clone(), change, &*self.overlay).await;
        Ok(())
    }

    fn begin(&self, journal: &mut Journal, TablesUpdate { prev, at, tables }: TablesUpdate) {
        let mut translation = self.state();
        let diff = match prev {
            Some(_) => tables,
            None => difference(translation.source(), &tables),
        };
        let leaving = translation.leaving(&diff);
        let ports = Vec::from_iter(leaving.keys().map(|task| translation.routed_ports(task)));
        if translation.update(at, &diff) {
            self.changes.send_modify(|changes| *changes += 1);
            journal.last_change = *self.changes.borrow();
        }
        drop(translation);
        journal.received = at;
        journal.unstored.merge(diff);
        let change = *self.changes.borrow();
        self.announce_departures(leaving, ports, change);
    }

    /// Asks the other nodes to stop sending connections to local tasks, once this node has applied the `change` that takes
    /// them out of service. That runs in the background, so that it does not delay task starts.
    fn announce_departures(
        &self,
        leaving: BTreeMap<TaskId, Vec<IpAddr>>,
        ports: Vec<BTreeSet<u16>>,
        change: u64,
    ) {
        let addresses = Vec::from_iter(leaving.values().flatten().copied());
        if addresses.is_empty() {
            return;
        }
        let (done, confirmed) = watch::channel(());
        let departures = ports.into_iter().map(|routed_ports| Departure {
            confirmed: confirmed.clone(),
            routed_ports,
        });
        locked(&self.departures).extend(leaving.into_keys().zip(departures));
        let overlay = Arc::clone(&self.overlay);
        let applied = self.applied.clone();
        tokio::spawn(async move {
            wait_until_applied(applied, change, &*overlay).await;
            // The overlay has its own timeout of one second. This one guards against an unresponsive overlay.
            let _timeout = tokio::time::timeout(APPLY_TIMEOUT, overlay.leave(addresses)).await;
            drop(done);
        });
    }
}
