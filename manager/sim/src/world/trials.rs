//! Trials: a single fault is injected into a healthy cluster, which must recover within a deadline.
//!
//! Other faults are suspended during a trial, so a missed deadline is the cluster's fault.

use super::{Event, Undo, World};
use crate::{
    counters::Fault,
    network::{Endpoint, MS},
};
use shoal_machine::{Input, StateMachine};

/// The deadline for another member to become leader and accept writes.
const RECOVERY_TIMEOUT: u64 = 3000 * MS;

/// The duration of a one-way link failure. At least ten election timeouts.
const ONE_WAY_DURATION: u64 = 10_000 * MS;

const POLL_INTERVAL: u64 = 100 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// The leader's writes never complete.
    DiskHangs,
    /// A member with a nearly full disk becomes leader.
    DiskNearlyFull,
    /// A member starts from an outdated copy of its disk.
    OldCopy,
    /// The link between two members works in only one direction. Both still reach the rest, so this must not
    /// cause an election.
    OneWayLink,
}

impl Trial {
    /// The trials that seeds select from. The others are run by tests.
    pub const ALL: &'static [Self] = &[Self::DiskHangs, Self::DiskNearlyFull, Self::OldCopy];

    /// Returns the time from the trial's start to its check.
    fn duration(self) -> u64 {
        match self {
            Self::DiskHangs | Self::DiskNearlyFull | Self::OldCopy => RECOVERY_TIMEOUT,
            Self::OneWayLink => ONE_WAY_DURATION,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrialState {
    /// Starts once the cluster is healthy, and no earlier than this time.
    Pending(Trial, u64),
    Running(RunningTrial),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunningTrial {
    trial: Trial,
    /// The affected member.
    member: usize,
    /// The leader and its term at the start.
    initial_leader: (usize, u64),
    /// The recovery deadline.
    deadline: u64,
}

impl World {
    pub(super) fn is_trial_active(&self) -> bool {
        self.trial.is_some()
    }

    pub(super) fn poll_trial(&mut self) {
        match self.trial {
            // Skip a trial that would not finish in time. The end of fault injection would undo its fault
            // before the check.
            Some(TrialState::Pending(trial, _)) if self.now + trial.duration() >= self.options.duration => {
                self.trial = None;
            }
            Some(TrialState::Pending(trial, earliest)) => {
                if self.now >= earliest && self.is_cluster_healthy() {
                    self.begin_trial(trial);
                }
                self.schedule_after(POLL_INTERVAL, Event::Trial);
            }
            // A leader cannot notice that its disk hangs before it writes.
            Some(TrialState::Running(running))
                if running.trial == Trial::DiskHangs
                    && self.members[running.member].disk.newest_pending().is_none() =>
            {
                let deadline = self.now + POLL_INTERVAL + RECOVERY_TIMEOUT;
                let has_time = deadline < self.options.duration && self.members[running.member].disk.hung;
                self.trial = has_time.then_some(TrialState::Running(RunningTrial { deadline, ..running }));
                self.schedule_after(POLL_INTERVAL, Event::Trial);
            }
            Some(TrialState::Running(running)) if self.now >= running.deadline => {
                self.trial = None;
                let result = self.check_trial(running);
                self.check(result);
                let delay = self.rng.between(0, 5000 * MS);
                self.schedule_after(delay, Event::Undo(Undo::DiskSpace(running.member)));
            }
            Some(TrialState::Running(..)) => self.schedule_after(POLL_INTERVAL, Event::Trial),
            None => self.prepare_trial(),
        }
    }

    fn prepare_trial(&mut self) {
        // Wait for a second voter before backing up the disks. Restored from a backup as the sole voter, a
        // member would lead a cluster of its own and never learn of the others.
        let voters = self
            .active_members()
            .filter(|member| self.members[*member].is_voter);
        if voters.count() < 2 && !self.faults_stopped {
            return self.schedule_after(POLL_INTERVAL, Event::Trial);
        }
        let Some(trial) = self.options.trial.take() else {
            return;
        };
        for member in &mut self.members {
            member.old_copy = Some(member.disk.copy());
        }
        let earliest = self.now + self.rng.between(500 * MS, 5000 * MS);
        self.trial = Some(TrialState::Pending(trial, earliest));
        self.schedule_after(POLL_INTERVAL, Event::Trial);
    }

    fn begin_trial(&mut self, trial: Trial) {
        let Some(leader) = self.established_leader() else {
            return;
        };
        let others: Vec<usize> = self.active_members().filter(|member| *member != leader).collect();
        let Some(other) = self.rng.pick(&others).copied() else {
            return;
        };
        let initial_leader = (leader, self.term_of(leader));
        for member in &mut self.members {
            member.crash_on_write = false;
        }
        let member = match trial {
            Trial::DiskHangs => {
                self.counters.fault(Fault::DiskHung);
                self.members[leader].disk.hung = true;
                leader
            }
            Trial::DiskNearlyFull => {
                self.counters.fault(Fault::DiskNearlyFull);
                self.members[other].nearly_full = true;
                self.step(other, Input::Disk { full: true });
                self.step(leader, Input::Stop);
                other
            }
            Trial::OldCopy => {
                let Some(copy) = self.members[other].old_copy.take() else {
                    self.trial = None;
                    return;
                };
                self.counters.fault(Fault::OldCopyRestored);
                self.stop_member(other);
                self.members[other].disk = copy;
                self.members[other].has_old_copy = true;
                self.start_member(other);
                other
            }
            Trial::OneWayLink => {
                self.counters.fault(Fault::OneWayPartition);
                let peer = self.active_members().filter(|member| *member != other);
                let peer: Vec<usize> = peer.collect();
                let peer = self.rng.pick(&peer).copied().unwrap_or(leader);
                let (from, to) = if self.rng.chance(500) {
                    (peer, other)
                } else {
                    (other, peer)
                };
                self.cut_for(Endpoint::Member(from), Endpoint::Member(to), ONE_WAY_DURATION);
                other
            }
        };
        self.trial = Some(TrialState::Running(RunningTrial {
            trial,
            member,
            initial_leader,
            deadline: self.now + trial.duration(),
        }));
    }

    fn term_of(&self, member: usize) -> u64 {
        self.members[member]
            .machine
            .as_ref()
            .map_or(0, StateMachine::term)
    }

    fn check_trial(&self, running: RunningTrial) -> Result<(), String> {
        let RunningTrial {
            trial,
            member,
            initial_leader,
            ..
        } = running;
        let leader = self.established_leader();
        let leader_id = |leader: Option<usize>| leader.map(|leader| self.members[leader].id);
        let id = self.members[member].id;
        match trial {
            Trial::DiskHangs if leader.is_none_or(|leader| leader == member) => Err(format!(
                "the disk of leader {id} hangs, and {:?} leads after 3 s",
                leader_id(leader)
            )),
            Trial::DiskNearlyFull if leader.is_none_or(|leader| leader == member) => Err(format!(
                "the disk of member {id} is nearly full, and {:?} leads after 3 s",
                leader_id(leader)
            )),
            Trial::OneWayLink
                if leader.map(|leader| (leader, self.term_of(leader))) != Some(initial_leader) =>
            {
                Err(format!(
                    "a link of member {id} lost one direction; {:?} leads after {:?}, and terms {:?} after {}",
                    leader_id(leader),
                    leader_id(Some(initial_leader.0)),
                    leader.map(|leader| self.term_of(leader)),
                    initial_leader.1
                ))
            }
            Trial::DiskHangs | Trial::DiskNearlyFull | Trial::OldCopy | Trial::OneWayLink => Ok(()),
        }
    }

    /// Returns whether all members and links are healthy and the cluster can tolerate losing a member.
    fn is_cluster_healthy(&self) -> bool {
        let newest = self.history.view.index();
        let is_healthy = |index: usize| {
            let member = &self.members[index];
            let follows = member
                .machine
                .as_ref()
                .is_some_and(|machine| machine.view().index() + 5 >= newest);
            follows
                && member.is_voter
                && member.slow_by == 0
                && member.disk.is_healthy()
                && !self.is_paused(index)
        };
        self.network.is_healthy()
            && self.established_leader().is_some()
            && self.active_members().count() >= 3
            && self.membership.is_settled()
            && self.active_members().all(is_healthy)
    }
}
