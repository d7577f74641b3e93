//! Trials: all is well, one thing goes wrong, and the cluster must be over it in time.
//!
//! Called by the world. Other faults wait meanwhile, so that what is late is the cluster's own fault.

use super::{Event, Undo, World};
use crate::{
    counters::Fault,
    network::{Endpoint, MS},
};
use shoal_machine::{Input, Machine};

/// Another member leads, and takes writes, after so long at most.
const RECOVERY: u64 = 3000 * MS;

/// A link loses what goes one way for so long: ten elections and more.
const ONE_WAY: u64 = 10_000 * MS;

/// Between two looks.
const PAUSE: u64 = 100 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// The leader's writes do not end any more.
    DiskHangs,
    /// A member with little room left comes to lead.
    DiskNearlyFull,
    /// A member starts with a copy of its disk from some time ago.
    OldCopy,
    /// Of two members only one hears the other. Both still reach the rest: nobody may be elected for that.
    OneWayLink,
}

impl Trial {
    /// Those that seeds have; the others are run by tests.
    pub const ALL: &'static [Self] = &[Self::DiskHangs, Self::DiskNearlyFull, Self::OldCopy];

    /// How long it takes from its begin to the verdict.
    fn time(self) -> u64 {
        match self {
            Self::DiskHangs | Self::DiskNearlyFull | Self::OldCopy => RECOVERY,
            Self::OneWayLink => ONE_WAY,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TrialState {
    /// Begins at this time at the earliest, once all is well.
    Awaited(Trial, u64),
    Running(Running),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Running {
    trial: Trial,
    /// Who has the trouble.
    member: usize,
    /// Who led when it began, and its term.
    led: (usize, u64),
    /// The cluster must be over it.
    until: u64,
}

impl World {
    pub(super) fn is_on_trial(&self) -> bool {
        self.trial.is_some()
    }

    pub(super) fn look_at_trial(&mut self) {
        match self.trial {
            // The verdict must come before the world heals, which mends what is on trial too.
            Some(TrialState::Awaited(trial, _)) if self.now + trial.time() >= self.options.duration => {
                self.trial = None;
            }
            Some(TrialState::Awaited(trial, earliest)) => {
                if self.now >= earliest && self.is_all_well() {
                    self.begin_trial(trial);
                }
                self.after(PAUSE, Event::Trial);
            }
            Some(TrialState::Running(running)) if self.now >= running.until => {
                self.trial = None;
                let result = self.judge_trial(running);
                self.check(result);
                let delay = self.rng.between(0, 5000 * MS);
                self.after(delay, Event::Undo(Undo::DiskRoom(running.member)));
            }
            Some(TrialState::Running(..)) => self.after(PAUSE, Event::Trial),
            None => self.prepare_trial(),
        }
    }

    fn prepare_trial(&mut self) {
        // A copy of the only voter's disk would lead at once, as a cluster of its own: nobody could tell it of the others.
        let voters = self.active_members().filter(|member| self.members[*member].votes);
        if voters.count() < 2 && !self.calm {
            return self.after(PAUSE, Event::Trial);
        }
        let Some(trial) = self.options.trial.take() else {
            return;
        };
        for member in &mut self.members {
            member.old_copy = Some(member.disk.copy());
        }
        let earliest = self.now + self.rng.between(500 * MS, 5000 * MS);
        self.trial = Some(TrialState::Awaited(trial, earliest));
        self.after(PAUSE, Event::Trial);
    }

    fn begin_trial(&mut self, trial: Trial) {
        let Some(leader) = self.established_leader() else {
            return;
        };
        let others: Vec<usize> = self.active_members().filter(|member| *member != leader).collect();
        let Some(other) = self.rng.pick(&others).copied() else {
            return;
        };
        let led = (leader, self.term_of(leader));
        for member in &mut self.members {
            member.doomed = false;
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
                let hearing = self.active_members().filter(|member| *member != other);
                let hearing: Vec<usize> = hearing.collect();
                let hearing = self.rng.pick(&hearing).copied().unwrap_or(leader);
                let (from, to) = if self.rng.chance(500) {
                    (hearing, other)
                } else {
                    (other, hearing)
                };
                self.cut_for(Endpoint::Member(from), Endpoint::Member(to), ONE_WAY);
                other
            }
        };
        self.trial = Some(TrialState::Running(Running {
            trial,
            member,
            led,
            until: self.now + trial.time(),
        }));
    }

    fn term_of(&self, member: usize) -> u64 {
        self.members[member].machine.as_ref().map_or(0, Machine::term)
    }

    fn judge_trial(&self, running: Running) -> Result<(), String> {
        let Running {
            trial, member, led, ..
        } = running;
        let leader = self.established_leader();
        let leads = |leader: Option<usize>| leader.map(|leader| self.members[leader].id);
        let id = self.members[member].id;
        match trial {
            Trial::DiskHangs if leader.is_none_or(|leader| leader == member) => Err(format!(
                "the disk of leader {id} hangs, and {:?} leads after 3 s",
                leads(leader)
            )),
            Trial::DiskNearlyFull if leader.is_none_or(|leader| leader == member) => Err(format!(
                "the disk of member {id} is nearly full, and {:?} leads after 3 s",
                leads(leader)
            )),
            Trial::OneWayLink if leader.map(|leader| (leader, self.term_of(leader))) != Some(led) => {
                Err(format!(
                    "a link of member {id} lost one direction; {:?} leads after {:?}, and terms {:?} after {}",
                    leads(leader),
                    leads(Some(led.0)),
                    leader.map(|leader| self.term_of(leader)),
                    led.1
                ))
            }
            Trial::DiskHangs | Trial::DiskNearlyFull | Trial::OldCopy | Trial::OneWayLink => Ok(()),
        }
    }

    /// Nothing is wrong with any member or link, and there are enough of them to lose one.
    fn is_all_well(&self) -> bool {
        let newest = self.history.view.index();
        let is_well = |index: usize| {
            let member = &self.members[index];
            let follows = member
                .machine
                .as_ref()
                .is_some_and(|machine| machine.view().index() + 5 >= newest);
            follows && member.votes && member.slow_by == 0 && member.disk.is_well() && !self.is_paused(index)
        };
        self.network.is_whole()
            && self.established_leader().is_some()
            && self.active_members().count() >= 3
            && self.membership.is_settled()
            && self.active_members().all(is_well)
    }
}
