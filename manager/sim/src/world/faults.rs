//! Fault injection. Each fault lasts for a while, and several may overlap.
//!
//! Faults are injected between steps and never modify a state machine's internals.

use super::{Event, World};
use crate::{
    counters::Fault,
    network::{Endpoint, MS},
};
use shoal_machine::Input;

/// An action that ends a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Undo {
    RestoreLink(Endpoint, Endpoint),
    Restart(usize),
    RestartWorker(usize),
    WorkerHealth(usize),
    Network,
    ClientLatency,
    DiskSpace(usize),
    DiskSpeed(usize),
    Speed(usize),
}

impl World {
    /// Injects a random fault and schedules the next one.
    pub(super) fn inject_fault(&mut self) {
        if self.faults_stopped {
            return;
        }
        let next = self.rng.between(150 * MS, 2500 * MS);
        self.schedule_after(next, Event::Fault);
        if self.is_trial_active() {
            return;
        }
        let member = self.any_member();
        let leader = self.established_leader();
        if self.options.contested && self.rng.chance(700) {
            self.crash(leader.unwrap_or(member));
            self.disrupt_election();
            return;
        }
        if self.options.operator && self.rng.chance(250) {
            if self.rng.chance(500) {
                self.reboot_worker();
            } else {
                self.cut_worker();
            }
            return;
        }
        match self.rng.between(0, 100) {
            0..4 => self.crash(member),
            4..12 => self.members[member].crash_on_write = true,
            12..18 => {
                if let Some(leader) = leader {
                    self.counters.fault(Fault::LeaderCrashed);
                    self.crash(leader);
                    if self.rng.chance(600) {
                        self.disrupt_election();
                    }
                }
            }
            18..24 => self.partition(),
            24..29 => self.cut_one_way(),
            29..31 => self.half_connect(leader.unwrap_or(member)),
            31..37 => self.isolate(leader.unwrap_or(member)),
            37..43 => self.degrade_network(),
            43..47 => self.degrade_worker(),
            47..53 => self.fill_disk(member),
            53..59 => self.stall_disk(member),
            59..64 => self.jump_clock(leader.unwrap_or(member)),
            64..69 => self.pause(leader.unwrap_or(member)),
            69..74 => self.slow_down(member),
            74..79 => self.stop_gracefully(member),
            79..85 => self.restart_worker(),
            85..91 => self.cut_worker(),
            91..94 => self.lose_voter(member),
            94..96 => {
                if let Some(leader) = leader {
                    self.request_invalid_change(leader);
                }
            }
            _ => self.inject_stale(),
        }
    }

    /// Ends a fault.
    pub(super) fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::RestoreLink(from, to) => self.network.restore_link(from, to),
            Undo::Restart(member) => self.start_member(member),
            Undo::RestartWorker(worker) => self.workers[worker].running = true,
            Undo::WorkerHealth(worker) => self.workers[worker].set_condition(None),
            Undo::Network => (self.network.loss, self.network.duplicate, self.network.late) = (0, 0, 0),
            Undo::ClientLatency => self.network.client_latency = 0,
            Undo::DiskSpace(member) => self.repair_disk(member),
            Undo::DiskSpeed(member) => self.members[member].disk.stall = 0,
            Undo::Speed(member) => self.members[member].slow_by = 0,
        }
    }

    /// Ends all faults and stops injecting new ones.
    pub(super) fn heal(&mut self) {
        self.faults_stopped = true;
        self.network.heal();
        for member in 0..self.members.len() {
            self.members[member].disk.stall = 0;
            self.members[member].slow_by = 0;
            self.repair_disk(member);
            self.start_member(member);
        }
        for worker in &mut self.workers {
            worker.running = true;
            worker.fails_tasks = false;
            worker.set_condition(None);
        }
    }

    fn degrade_worker(&mut self) {
        self.counters.fault(Fault::WorkerUnhealthy);
        let worker = self.rng.index(self.workers.len());
        self.workers[worker].set_condition(self.rng.pick(&shoal_core::model::NodeCondition::ALL).copied());
        let duration = self.rng.between(2000 * MS, 40_000 * MS);
        self.schedule_after(duration, Event::Undo(Undo::WorkerHealth(worker)));
    }

    fn crash(&mut self, member: usize) {
        if !self.is_up(member) {
            return;
        }
        self.counters.fault(Fault::MemberCrashed);
        self.stop_member(member);
        self.members[member].disk.crash(&mut self.rng, &mut self.counters);
        // In a run that targets elections, restart quickly so that the member can vote again in the same
        // election.
        let down = if self.options.contested || self.rng.chance(500) {
            self.rng.between(MS, 300 * MS)
        } else {
            self.rng.between(300 * MS, 6000 * MS)
        };
        self.schedule_after(down, Event::Undo(Undo::Restart(member)));
    }

    /// Delays votes and makes voters lose power while they persist them.
    fn disrupt_election(&mut self) {
        self.network.late = 400;
        self.schedule_after(3000 * MS, Event::Undo(Undo::Network));
        for member in &mut self.members {
            member.crash_on_write = true;
        }
    }

    /// Crashes the member for a power loss that was scheduled during a write. Does nothing if that run of the
    /// member (`incarnation`) is over or faults have stopped.
    pub(super) fn lose_power(&mut self, member: usize, incarnation: u64) {
        if self.members[member].incarnation == incarnation && !self.faults_stopped {
            self.crash(member);
        }
    }

    pub(super) fn stop_gracefully(&mut self, member: usize) {
        if self.is_up(member) && !self.members[member].disk.full {
            self.counters.fault(Fault::MemberStopped);
            self.step(member, Input::Stop);
        }
    }

    pub(super) fn cut_for(&mut self, from: Endpoint, to: Endpoint, time: u64) {
        self.network.cut(from, to);
        self.schedule_after(time, Event::Undo(Undo::RestoreLink(from, to)));
    }

    fn partition(&mut self) {
        self.counters.fault(Fault::Partition);
        let time = self.rng.between(300 * MS, 6000 * MS);
        let count = self.members.len();
        let side: Vec<bool> = (0..count).map(|_| self.rng.chance(500)).collect();
        for a in 0..count {
            for b in 0..count {
                if side[a] != side[b] {
                    self.cut_for(Endpoint::Member(a), Endpoint::Member(b), time);
                }
            }
        }
    }

    fn cut_one_way(&mut self) {
        self.counters.fault(Fault::OneWayPartition);
        let time = self.rng.between(300 * MS, 6000 * MS);
        let a = self.any_member();
        let b = self.any_member();
        self.cut_for(Endpoint::Member(a), Endpoint::Member(b), time);
    }

    /// Cuts one direction of all links between a member and the others.
    fn half_connect(&mut self, member: usize) {
        self.counters.fault(Fault::MemberHalfConnected);
        let time = self.rng.between(500 * MS, 8000 * MS);
        let can_receive = self.rng.chance(500);
        for other in (0..self.members.len()).filter(|other| *other != member) {
            let (from, to) = if can_receive {
                (member, other)
            } else {
                (other, member)
            };
            self.cut_for(Endpoint::Member(from), Endpoint::Member(to), time);
        }
    }

    fn isolate(&mut self, member: usize) {
        self.counters.fault(Fault::MemberIsolated);
        let time = self.rng.between(500 * MS, 8000 * MS);
        for other in (0..self.members.len()).filter(|other| *other != member) {
            self.cut_for(Endpoint::Member(member), Endpoint::Member(other), time);
            self.cut_for(Endpoint::Member(other), Endpoint::Member(member), time);
        }
    }

    fn degrade_network(&mut self) {
        self.network.loss = u32::try_from(self.rng.between(0, 250)).unwrap_or(0);
        self.network.duplicate = u32::try_from(self.rng.between(0, 200)).unwrap_or(0);
        self.network.late = u32::try_from(self.rng.between(0, 200)).unwrap_or(0);
        let time = self.rng.between(300 * MS, 4000 * MS);
        self.schedule_after(time, Event::Undo(Undo::Network));
    }

    fn fill_disk(&mut self, member: usize) {
        if self.is_up(member) && !self.members[member].disk.full {
            self.counters.fault(Fault::DiskFull);
            self.members[member].disk.full = true;
            self.step(member, Input::Disk { full: true });
            let time = self.rng.between(200 * MS, 5000 * MS);
            self.schedule_after(time, Event::Undo(Undo::DiskSpace(member)));
        }
    }

    fn repair_disk(&mut self, index: usize) {
        let member = &mut self.members[index];
        let hung = std::mem::take(&mut member.disk.hung);
        let full = std::mem::take(&mut member.disk.full) | std::mem::take(&mut member.nearly_full);
        if !hung && !full {
            return;
        }
        let incarnation = member.incarnation;
        if let Some(number) = member.disk.newest_pending() {
            self.schedule_after(
                MS,
                Event::Synced {
                    member: index,
                    incarnation,
                    number,
                },
            );
        }
        if full {
            self.step(index, Input::Disk { full: false });
        }
    }

    fn stall_disk(&mut self, member: usize) {
        self.counters.fault(Fault::DiskStalled);
        self.members[member].disk.stall = self.rng.between(20 * MS, 1500 * MS);
        let time = self.rng.between(200 * MS, 4000 * MS);
        self.schedule_after(time, Event::Undo(Undo::DiskSpeed(member)));
    }

    fn jump_clock(&mut self, member: usize) {
        if self.rng.chance(500) {
            self.counters.fault(Fault::ClockJumped);
            self.members[member].mono_offset += self.rng.between(1500 * MS, 60_000 * MS);
        } else {
            self.counters.fault(Fault::WallClockJumped);
            let by = i64::try_from(self.rng.between(0, 7_200_000 * MS)).unwrap_or(0);
            self.members[member].wall_offset = by - 3_600_000_000_000;
        }
    }

    /// Suspends the process, as with a sleeping laptop or a stopped virtual machine.
    fn pause(&mut self, member: usize) {
        if self.is_paused(member) {
            return;
        }
        self.counters.fault(Fault::MemberPaused);
        let time = self.rng.between(200 * MS, 8000 * MS);
        self.members[member].paused_until = self.now + time;
    }

    fn slow_down(&mut self, member: usize) {
        self.counters.fault(Fault::MemberSlow);
        self.members[member].slow_by = self.rng.between(10 * MS, 400 * MS);
        let time = self.rng.between(300 * MS, 5000 * MS);
        self.schedule_after(time, Event::Undo(Undo::Speed(member)));
    }

    fn restart_worker(&mut self) {
        let worker = self.rng.index(self.workers.len());
        self.counters.fault(Fault::WorkerRestarted);
        self.break_session(worker);
        self.workers[worker].restart();
        self.workers[worker].running = false;
        let time = self.rng.between(50 * MS, 9000 * MS);
        self.schedule_after(time, Event::Undo(Undo::RestartWorker(worker)));
    }

    /// Powers a worker off, usually for long enough to be declared down.
    fn reboot_worker(&mut self) {
        let worker = self.rng.index(self.workers.len());
        self.counters.fault(Fault::WorkerRebooted);
        self.break_session(worker);
        self.workers[worker].power_off();
        let time = self.rng.between(2000 * MS, 12_000 * MS);
        self.schedule_after(time, Event::Undo(Undo::RestartWorker(worker)));
    }

    fn cut_worker(&mut self) {
        let worker = self.rng.index(self.workers.len());
        self.counters.fault(Fault::WorkerCut);
        let time = self.rng.between(500 * MS, 12_000 * MS);
        for member in 0..self.members.len() {
            self.cut_for(Endpoint::Worker(worker), Endpoint::Member(member), time);
            self.cut_for(Endpoint::Member(member), Endpoint::Worker(worker), time);
        }
    }

    /// Proposes an old entry again, as a faulty leader might.
    fn inject_stale(&mut self) {
        let Some(leader) = self
            .established_leader()
            .filter(|leader| !self.is_paused(*leader))
        else {
            return;
        };
        let Some(data) = self.members[leader].disk.any_entry(&mut self.rng) else {
            return;
        };
        let index = self.members[leader]
            .machine
            .as_mut()
            .and_then(|machine| machine.propose_raw(data));
        if let Some(index) = index {
            self.counters.fault(Fault::StaleProposal);
            self.history.injected.insert(index);
        }
    }
}
