//! Merges changes of other nodes' tasks while they arrive in quick succession.
//!
//! Applying an update costs about the same whether it holds one such change or ten. An idle node applies each at once, and
//! an update of this node's own tasks never waits.

use crate::tasks::assignment::AssignmentUpdate;
use std::time::{Duration, Instant};

/// The longest delay of a change, and the interval between updates under load. It leaves half of the time for which a
/// starting container waits until other nodes know its address.
const INTERVAL: Duration = Duration::from_millis(80);

/// The number of updates in a row that an idle node applies without delay: those of a few replaced tasks.
const BURST: u32 = 25;

/// An update with its history ID.
pub(super) type Update = (AssignmentUpdate, u64);

#[derive(Debug)]
pub(super) struct Batch {
    held: Option<Update>,
    /// When the next update may be applied. It lies in the past by the unused part of the burst.
    next_at: Instant,
}

impl Batch {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            held: None,
            next_at: burst_start(now),
        }
    }

    /// Adds an update, and returns those that must be applied now, oldest first.
    pub(super) fn push(&mut self, (update, history): Update, now: Instant) -> [Option<Update>; 2] {
        let may_wait = matches!(&update, AssignmentUpdate::Diff { changed, removed, .. } if changed.is_empty() && removed.is_empty());
        let (earlier, merged) = match self.held.take() {
            Some((mut held, held_history)) => match held.merge(update) {
                None => (None, held),
                Some(unmerged) => (Some((held, held_history)), unmerged),
            },
            None => (None, update),
        };
        self.held = Some((merged, history));
        let waits = may_wait && earlier.is_none() && now < self.next_at;
        [earlier, if waits { None } else { self.take(now) }]
    }

    /// Returns when the held update must be taken.
    pub(super) fn due(&self) -> Option<Instant> {
        self.held.as_ref().map(|_| self.next_at)
    }

    pub(super) fn take(&mut self, now: Instant) -> Option<Update> {
        let held = self.held.take()?;
        self.next_at = self.next_at.clamp(burst_start(now), now) + INTERVAL;
        Some(held)
    }
}

fn burst_start(now: Instant) -> Instant {
    now.checked_sub(INTERVAL * BURST).unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::assignment::Position;
    use shoal_core::model::{IdGen, TaskId};

    fn diff(from: u64, to: u64, removed: Vec<TaskId>) -> Update {
        let [prev, at] = [from, to].map(|index| Position { epoch: 1, index });
        let (changed, tables) = Default::default();
        (
            AssignmentUpdate::Diff {
                prev,
                at,
                changed,
                removed,
                tables,
            },
            to,
        )
    }

    fn push(batch: &mut Batch, update: Update, now: Instant) -> Vec<Update> {
        batch.push(update, now).into_iter().flatten().collect()
    }

    /// Returns a batch that has used up its burst and holds the diff from 26 to 28.
    fn loaded(now: Instant) -> Batch {
        let mut batch = Batch::new(now);
        for index in 0..26 {
            let update = diff(index, index + 1, Vec::new());
            assert_eq!(push(&mut batch, update.clone(), now), [update]);
        }
        for index in 26..28 {
            assert_eq!(push(&mut batch, diff(index, index + 1, Vec::new()), now), []);
        }
        batch
    }

    fn start() -> Instant {
        Instant::now() + INTERVAL * BURST
    }

    #[test]
    fn changes_wait_one_interval_under_load_and_not_afterwards() {
        let now = start();
        let mut batch = loaded(now);
        assert_eq!(batch.due(), Some(now + INTERVAL));
        assert_eq!(batch.take(now + INTERVAL), Some(diff(26, 28, Vec::new())));
        assert_eq!(batch.due(), None);
        let update = diff(28, 29, Vec::new());
        assert_eq!(push(&mut batch, update.clone(), now + 2 * INTERVAL), [update]);
    }

    #[test]
    fn own_tasks_and_gaps_do_not_wait_and_keep_their_order() {
        let now = start();
        let own = vec![TaskId::mint(&mut IdGen::from_number(1))];
        let mut batch = loaded(now);
        assert_eq!(
            push(&mut batch, diff(28, 29, own.clone()), now),
            [diff(26, 29, own)]
        );
        assert_eq!(push(&mut batch, diff(29, 30, Vec::new()), now), []);
        assert_eq!(batch.due(), Some(now + INTERVAL));
        let applied = push(&mut batch, diff(40, 41, Vec::new()), now);
        assert_eq!(applied, [diff(29, 30, Vec::new()), diff(40, 41, Vec::new())]);
    }
}
