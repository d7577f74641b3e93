//! Applies committed entries to the store in log order and handles their effects.
//!
//! An entry that cannot be decoded, or that requires a newer version, stops the member: applying it
//! incorrectly would cause silent divergence.

use super::{Bug, Leadership, Now, Output, StateMachine, StopReason, config::MAX_DIGESTS, leading::Waiter};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, Entry as RaftEntry, EntryType};
use shoal_core::store::{ApplyOutcome, DIGEST_VERSION, DigestCheck, ENTRY_VERSION, Entry, Event};
use std::collections::VecDeque;

/// Hashes of the state at recent indexes, for comparison with other members.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    recent: VecDeque<(u64, [u8; 32])>,
    /// The index of the newest digest that this member has put into an entry as leader.
    last_sent: u64,
}

impl Digests {
    fn record(&mut self, index: u64, digest: [u8; 32]) {
        if self.recent.len() == MAX_DIGESTS {
            self.recent.pop_front();
        }
        self.recent.push_back((index, digest));
    }

    /// Returns the newest state hash, for the leader to attach to its next entry so that followers can
    /// compare theirs. Returns `None` if it was already sent.
    pub(crate) fn next_check(&mut self) -> Option<DigestCheck> {
        let (index, digest) = *self.recent.back()?;
        if index <= self.last_sent {
            return None;
        }
        self.last_sent = index;
        Some(DigestCheck {
            index,
            version: DIGEST_VERSION,
            digest,
        })
    }

    fn differs(&self, check: &DigestCheck) -> bool {
        check.version == DIGEST_VERSION
            && self
                .recent
                .iter()
                .any(|(index, digest)| *index == check.index && *digest != check.digest)
    }
}

impl StateMachine {
    pub(crate) fn apply_committed(&mut self, entries: &[RaftEntry], now: Now) {
        let mut events = Vec::new();
        let first_output = self.outputs.len();
        for entry in entries {
            if let Err(reason) = self.apply_one(entry, &mut events, now) {
                self.publish(events, first_output);
                self.halt(reason);
                return;
            }
        }
        self.publish(events, first_output);
        if let Some(last) = entries.last() {
            self.member.applied(last.index);
            self.finish_draining(now);
            self.maybe_snapshot(now);
        }
    }

    fn apply_one(&mut self, entry: &RaftEntry, events: &mut Vec<Event>, now: Now) -> Result<(), StopReason> {
        match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => {
                self.store.skip(entry.index);
                let is_own_term =
                    matches!(self.leadership, Leadership::Awaiting { term } if term == entry.term);
                if is_own_term {
                    self.establish(now);
                }
            }
            EntryType::EntryNormal => self.apply_transaction(entry, events)?,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => {
                self.apply_members(entry)?;
                self.store.skip(entry.index);
                self.members_changed(entry.index);
            }
        }
        if entry.index.is_multiple_of(self.config.digest_every) {
            self.digests.record(entry.index, self.store.digest());
        }
        Ok(())
    }

    fn apply_transaction(&mut self, raft: &RaftEntry, events: &mut Vec<Event>) -> Result<(), StopReason> {
        let index = raft.index;
        let entry = self
            .codec
            .decode_entry(&raft.data)
            .map_err(|error| StopReason::Undecodable {
                index,
                reason: error.to_string(),
            })?;
        if entry
            .check
            .as_ref()
            .is_some_and(|check| self.digests.differs(check))
        {
            return Err(StopReason::Diverged { index });
        }
        let entry = self.with_bugs(entry, raft.term);
        match self.store.apply(index, raft.term, entry) {
            ApplyOutcome::Applied(new) => {
                events.extend(new);
                self.resolve(index, true);
                Ok(())
            }
            ApplyOutcome::Dropped(reason) => {
                self.outputs.push(Output::Dropped { index, reason });
                self.resolve(index, false);
                Ok(())
            }
            ApplyOutcome::TooNew { min_version } => Err(StopReason::TooOld {
                index,
                min_version,
                ours: ENTRY_VERSION,
            }),
        }
    }

    fn with_bugs(&self, mut entry: Entry, raft_term: u64) -> Entry {
        if self.config.bugs.has(Bug::FenceSkipped) {
            entry.term = raft_term;
            entry.planned_after = self.store.view().last_effective_index();
        }
        if self.config.bugs.has(Bug::RequestNotDeduplicated) {
            entry.request = entry
                .request
                .filter(|id| self.store.view().request_outcome(id).is_none());
        }
        entry
    }

    fn apply_members(&mut self, entry: &RaftEntry) -> Result<(), StopReason> {
        let index = entry.index;
        let undecodable = |reason: String| StopReason::Undecodable { index, reason };
        if entry.get_entry_type() == EntryType::EntryConfChange {
            return Err(undecodable(
                "unsupported membership change type: no version of Shoal writes it".to_owned(),
            ));
        }
        let change = shoal_api::storage::decode_member_change(&entry.data)
            .map_err(|error| undecodable(error.to_string()))?;
        self.member
            .apply_members(index, &change)
            .map_err(|error| StopReason::Raft {
                reason: error.to_string(),
            })?;
        // Stop if this member was removed, and forget other removed members. Raft ids are never reused, so a
        // removed member never returns.
        let removed = |single: &&ConfChangeSingle| single.get_change_type() == ConfChangeType::RemoveNode;
        for single in change.changes.iter().filter(removed) {
            if single.node_id == self.member.id() {
                return Err(StopReason::Removed);
            }
            self.peers.forget(single.node_id);
            self.contacts.forget(single.node_id);
        }
        Ok(())
    }

    /// Responds to the callers waiting for an entry proposed by this leader.
    ///
    /// If the store dropped the entry instead of applying it, the overlay (the state that the leader plans
    /// against) is wrong. Planning then pauses until all proposed entries are applied.
    fn resolve(&mut self, index: u64, succeeded: bool) {
        let Leadership::Leading(leading) = &mut self.leadership else {
            return;
        };
        let entry = leading.take(index);
        if !succeeded {
            let last = self.member.last_index();
            leading.drain_to = Some(leading.drain_to.map_or(last, |to| to.max(last)));
        }
        for waiting in entry.into_iter().flat_map(|entry| entry.waiters) {
            if succeeded {
                self.send_reply(waiting);
            } else {
                self.fail_waiter(waiting);
            }
        }
    }

    fn finish_draining(&mut self, now: Now) {
        let Leadership::Leading(leading) = &mut self.leadership else {
            return;
        };
        if leading.drain_to.is_some_and(|to| self.store.view().index() >= to) {
            leading.drain_to = None;
            leading.overlay = self.store.snapshot();
            // The entry that failed may have been the migration.
            self.is_migrated = false;
            self.planning.replan(&leading.overlay, leading.cluster_time(now));
        }
    }

    pub(crate) fn send_reply(&mut self, waiting: Waiter) {
        match waiting {
            Waiter::Writer { token, response } => {
                self.outputs.push(Output::Reply {
                    token,
                    result: Ok(response),
                });
            }
            Waiter::Reader { token, result } => self.outputs.push(Output::Reply { token, result }),
            Waiter::Reports { via, receipt } => self.acknowledge_reports(via, receipt),
        }
    }

    /// Publishes events to watchers and sessions.
    ///
    /// The events are inserted at `first_output`, before the replies for the same entries, so that a caller
    /// that receives a reply can already observe the change.
    fn publish(&mut self, mut events: Vec<Event>, first_output: usize) {
        let view = self.store.snapshot();
        if events.is_empty() {
            // Finalising an upgrade changes no object.
            return self.assign(&view, &events);
        }
        if self.config.bugs.has(Bug::EventDropped) {
            let remaining: Vec<Event> = events
                .iter()
                .filter(|event| event.index % 5 != 0)
                .cloned()
                .collect();
            self.assign(&view, &remaining);
            events = remaining;
        } else {
            self.assign(&view, &events);
        }
        self.outputs.insert(first_output, Output::Events(events));
    }
}
