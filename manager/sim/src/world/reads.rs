//! Users' reads, of any member. In the end one order of all reads and writes must explain what they were answered.
//!
//! A read is answered with the index of the state that it saw: the whole state is one register, and each entry writes it.

use super::{Event, World};
use crate::network::Endpoint;
use shoal_core::model::RequestId;
use shoal_machine::{Input, ReadError, Token};

impl World {
    /// Sends a read to a member, over a network that may lose it.
    pub(super) fn send_read(&mut self, member: usize) {
        let link = (Endpoint::Client, Endpoint::Member(member));
        let asked = self.now;
        let times = self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters);
        for at in times {
            let at = at + self.members[member].slow_by;
            self.at(at, Event::Read { member, asked });
        }
    }

    pub(super) fn read(&mut self, member: usize, asked: u64) {
        if self.is_paused(member) {
            let until = self.members[member].paused_until;
            return self.at(until, Event::Read { member, asked });
        }
        let target = &mut self.members[member];
        if target.machine.is_some() {
            let token = target.next_token();
            target.reads.insert(token, asked);
            self.step(member, Input::Read { token });
        }
    }

    /// The member's state may be read now.
    pub(super) fn read_answered(&mut self, member: usize, token: Token, result: &Result<(), ReadError>) {
        let target = &mut self.members[member];
        let (Some(asked), Some(machine)) = (target.reads.remove(&token), &target.machine) else {
            return;
        };
        if result.is_err() {
            self.counters.reads_refused += 1;
            return;
        }
        let index = machine.view().index();
        target.read_at = target.read_at.max(Some(asked));
        let link = (Endpoint::Member(member), Endpoint::Client);
        let times = self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters);
        for at in times {
            self.at(at, Event::ReadAnswer { asked, index });
        }
    }

    pub(super) fn take_read(&mut self, asked: u64, index: u64) {
        self.counters.reads += 1;
        // Whoever wrote it: most entries are the system's own.
        self.registers.write("state", index, 0, None);
        self.registers.read("state", index, asked, self.now);
    }

    /// A user was told of a write that was first asked for at this time.
    pub(super) fn take_write(&mut self, request: &RequestId, asked: u64) {
        if let Some(outcome) = self.history.view.request_outcome(request) {
            self.registers
                .write("state", outcome.index, asked, Some(self.now));
        }
    }

    /// Once nothing goes wrong any more every member answers reads.
    pub(super) fn try_reads(&mut self) -> Result<(), String> {
        let since = self.options.duration;
        let active: Vec<usize> = self.active_members().collect();
        let silent: Vec<usize> = active
            .into_iter()
            .filter(|member| self.members[*member].read_at < Some(since))
            .collect();
        for member in &silent {
            self.send_read(*member);
        }
        match silent.first() {
            Some(member) => Err(format!("member {} answers no reads", self.members[*member].id)),
            None => Ok(()),
        }
    }
}
