//! User reads from arbitrary members. At the end of a run, all reads and writes must be linearizable.
//!
//! A read returns the index of the state that it saw. The whole state is modeled as one register that each
//! entry writes.

use super::{Event, World};
use crate::network::Endpoint;
use shoal_core::model::RequestId;
use shoal_machine::{Input, ReadError, Token};

impl World {
    /// Sends a read to a member, over a network that may lose it.
    pub(super) fn send_read(&mut self, member: usize) {
        let link = (Endpoint::Client, Endpoint::Member(member));
        let issued_at = self.now;
        let times = self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters);
        for at in times {
            let at = at + self.members[member].slow_by;
            self.schedule_at(at, Event::Read { member, issued_at });
        }
    }

    pub(super) fn read(&mut self, member: usize, issued_at: u64) {
        if self.is_paused(member) {
            let until = self.members[member].paused_until;
            return self.schedule_at(until, Event::Read { member, issued_at });
        }
        let target = &mut self.members[member];
        if target.machine.is_some() {
            let token = target.next_token();
            target.reads.insert(token, issued_at);
            self.step(member, Input::Read { token });
        }
    }

    /// Handles a member's response to a read.
    pub(super) fn handle_read_result(&mut self, member: usize, token: Token, result: &Result<(), ReadError>) {
        let target = &mut self.members[member];
        let (Some(issued_at), Some(machine)) = (target.reads.remove(&token), &target.machine) else {
            return;
        };
        if result.is_err() {
            self.counters.reads_refused += 1;
            return;
        }
        let index = machine.view().index();
        target.read_at = target.read_at.max(Some(issued_at));
        let link = (Endpoint::Member(member), Endpoint::Client);
        let times = self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters);
        for at in times {
            self.schedule_at(at, Event::ReadReply { issued_at, index });
        }
    }

    pub(super) fn record_read(&mut self, issued_at: u64, index: u64) {
        self.counters.reads += 1;
        // Record a write of this index with unknown timing, so that the read has a matching write. Most
        // entries come from the planner, not from a user.
        self.registers.write("state", index, 0, None);
        self.registers.read("state", index, issued_at, self.now);
    }

    /// Records an acknowledged write that was first issued at `issued_at`.
    pub(super) fn record_write(&mut self, request: &RequestId, issued_at: u64) {
        if let Some(outcome) = self.history.view.request_outcome(request) {
            self.registers
                .write("state", outcome.index, issued_at, Some(self.now));
        }
    }

    /// Checks that every member has served a read since faults stopped, and sends reads to those that have
    /// not.
    pub(super) fn check_reads(&mut self) -> Result<(), String> {
        let since = self.options.duration;
        let active: Vec<usize> = self.active_members().collect();
        let pending: Vec<usize> = active
            .into_iter()
            .filter(|member| self.members[*member].read_at < Some(since))
            .collect();
        for member in &pending {
            self.send_read(*member);
        }
        match pending.first() {
            Some(member) => Err(format!("member {} serves no reads", self.members[*member].id)),
            None => Ok(()),
        }
    }
}
