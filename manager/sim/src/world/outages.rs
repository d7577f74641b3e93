//! Faults that are short or partial, aimed at the moments when a task starts or stops and when a user writes.

use super::{Event, World, faults::Undo};
use crate::{
    counters::Fault,
    network::{Endpoint, MS},
};

/// The probability per thousand turns that a worker fails while one of its processes starts or stops.
const TRANSITION_PERMILLE: u32 = 8;

/// The probabilities per thousand writes that the leader hands over, and that the users become distant.
const HANDOVER_PERMILLE: u32 = 6;
const DISTANCE_PERMILLE: u32 = 10;

const DISTANT_CLIENT_LATENCY: u64 = 150 * MS;

impl World {
    /// Sometimes disturbs a worker for one to ten seconds, if one of its processes is starting or stopping.
    pub(super) fn interrupt_transition(&mut self, worker: usize) {
        let is_in_transition = self.workers[worker]
            .tasks
            .values()
            .any(|task| task.is_in_transition());
        if !(is_in_transition && self.may_inject() && self.rng.chance(TRANSITION_PERMILLE)) {
            return;
        }
        let duration = self.rng.between(1000 * MS, 10_000 * MS);
        let kinds = [
            Fault::WorkerCut,
            Fault::WorkerHalfConnected,
            Fault::WorkerFrozen,
            Fault::WorkerDiskSlow,
        ];
        let kind = kinds[self.rng.index(kinds.len())];
        self.counters.fault(Fault::TransitionInterrupted);
        self.counters.fault(kind);
        if kind == Fault::WorkerFrozen {
            self.workers[worker].frozen_until = self.now + duration;
        } else if kind == Fault::WorkerDiskSlow {
            self.workers[worker].slow_until = self.now + duration;
        } else {
            let is_outbound = self.rng.chance(500);
            for member in 0..self.members.len() {
                let worker = Endpoint::Worker(worker);
                let member = Endpoint::Member(member);
                let (from, to) = if is_outbound {
                    (worker, member)
                } else {
                    (member, worker)
                };
                self.cut_for(from, to, duration);
                if kind == Fault::WorkerCut {
                    self.cut_for(to, from, duration);
                }
            }
        }
    }

    /// Sometimes disturbs a write that `member` has just received.
    pub(super) fn interrupt_write(&mut self, member: usize) {
        if !self.may_inject() {
            return;
        }
        if self.established_leader() == Some(member) && self.rng.chance(HANDOVER_PERMILLE) {
            self.counters.fault(Fault::HandoverDuringWrite);
            self.stop_gracefully(member);
        } else if self.rng.chance(DISTANCE_PERMILLE) {
            self.counters.fault(Fault::ClientDistant);
            self.network.client_latency = DISTANT_CLIENT_LATENCY;
            self.schedule_after(5000 * MS, Event::Undo(Undo::ClientLatency));
        }
    }

    fn may_inject(&self) -> bool {
        self.options.faults && !self.faults_stopped && !self.is_trial_active()
    }
}
