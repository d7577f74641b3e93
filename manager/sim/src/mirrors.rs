//! Runs the protocol of mirrors against a model of DRBD, with partitions, reboots, failed disks, late messages and restores.
//!
//! The store is one linearisable record, and its leader asks for handovers at random. No acknowledged write may be lost, and the
//! mirror must be in sync again once the faults end.

pub(crate) mod drbd;

use crate::rng::Rng;
use shoal_core::{
    data::mirror::{
        protocol::{self, Action, Disk, Link, Observation, Step},
        record::Proposal,
    },
    model::{DataId, Generation, Handover, IdGen, Mirror, MirrorPhase, NodeId, WallTime},
};

const FAULTY_STEPS: u32 = 6000;
const CALM_STEPS: u32 = 1500;

/// A check that a run leaves out, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "only tests leave checks out"))]
pub(crate) enum Check {
    CommitBeforeDrop,
    AlwaysProposeDrop,
    CompareGeneration,
    PromoteOnlyInSync,
    NoRestartSinceSync,
    NoResyncSinceSync,
    AddOnlyUpToDate,
    AskAfterRestart,
    DetachBeforeResume,
    AskAfterRestore,
}

struct Agent {
    id: NodeId,
    /// The record on the node's disk.
    known: Mirror,
    is_confirmed: bool,
    is_cut_off: bool,
    /// The call whose response it awaits.
    call: Option<u32>,
}

struct Call {
    number: u32,
    from: usize,
    known: Mirror,
    step: Step,
    /// The record, if it is confirmed, and whether the proposal was accepted.
    response: Option<(Option<Mirror>, bool)>,
}

struct World {
    rng: Rng,
    omitted: Option<Check>,
    store: Mirror,
    backup: Mirror,
    epoch: u64,
    agents: [Agent; 2],
    calls: Vec<Call>,
    /// Calls that have timed out, and may still arrive.
    late: Vec<Call>,
    pair: drbd::Pair,
    is_partitioned: bool,
}

pub(crate) fn run(seed: u64, omitted: Option<Check>) -> Result<(), String> {
    let mut ids = IdGen::from_number(seed);
    let nodes = [(); 2].map(|()| NodeId::mint(&mut ids));
    let store = Mirror {
        phase: MirrorPhase::Active,
        ..Mirror::new([(); 2].map(|()| DataId::mint(&mut ids)), nodes.clone(), 0, 1, 0)
    };
    let agents = nodes.map(|id| Agent {
        id,
        known: store.clone(),
        is_confirmed: false,
        is_cut_off: false,
        call: None,
    });
    let mut world = World {
        rng: Rng::new(seed),
        omitted,
        backup: store.clone(),
        store,
        epoch: 0,
        agents,
        calls: Vec::new(),
        late: Vec::new(),
        pair: drbd::Pair::default(),
        is_partitioned: false,
    };
    for number in 0..FAULTY_STEPS {
        world.disturb();
        world.step(number)?;
    }
    let before = world.pair.acknowledged.len();
    (
        world.is_partitioned,
        world.agents[0].is_cut_off,
        world.agents[1].is_cut_off,
    ) = (false, false, false);
    (FAULTY_STEPS..FAULTY_STEPS + CALM_STEPS).try_for_each(|it| world.step(it))?;
    (world.store.in_sync && world.pair.acknowledged.len() > before)
        .then_some(())
        .ok_or_else(|| {
            format!(
                "a mirror does not recover: {:?}, {:?}",
                [0, 1].map(|it| world.pair.device(it)),
                world.store
            )
        })
}

impl World {
    fn omits(&self, check: Check) -> bool {
        self.omitted == Some(check)
    }

    fn disturb(&mut self) {
        let at = self.rng.index(2);
        match self.rng.index(1000) {
            0..6 => {
                self.is_partitioned = self.rng.chance(500);
                self.pair.lose_link();
            }
            6..16 => self.is_partitioned = false,
            16..26 => self.agents[at].is_cut_off = self.rng.chance(300),
            26..28 => {
                self.pair.power_cut(at);
                (self.agents[at].is_confirmed, self.agents[at].call) =
                    (self.omits(Check::AskAfterRestart), None);
            }
            28..31 => self.pair.fail_disk(at),
            31..110 => self.time_out(at),
            110..130 if !self.late.is_empty() => self
                .calls
                .push(self.late.swap_remove(self.rng.index(self.late.len()))),
            130..150
                if self.store.is_confirmed(self.epoch)
                    && (self.store.in_sync || self.omits(Check::PromoteOnlyInSync)) =>
            {
                self.store.handover = [
                    Handover::None,
                    Handover::Stopping,
                    Handover::Promoting,
                    Handover::Promoting,
                ][self.rng.index(4)];
                self.store.in_sync = true;
                self.store.generation.number += 1;
            }
            150..154 => self.backup = self.store.clone(),
            154 => {
                self.epoch += 1;
                self.store = self.backup.clone();
                if self.omits(Check::AskAfterRestore) {
                    self.store.generation = Generation {
                        epoch: self.epoch,
                        ..self.store.generation
                    };
                }
                // The old managers' connections end with them.
                self.calls.clear();
                self.late.clear();
            }
            155..175 if self.pair.device(at).is_some_and(|it| it.link == Link::Syncing) => {
                self.pair.lose_end_of_resync();
                self.is_partitioned = true;
            }
            _ => {}
        }
    }

    fn time_out(&mut self, at: usize) {
        let number = self.agents[at].call.take();
        self.late.extend(
            self.calls
                .extract_if(.., |it| Some(it.number) == number && it.step.proposal.is_some()),
        );
    }

    fn step(&mut self, number: u32) -> Result<(), String> {
        let at = self.rng.index(2);
        match self.rng.index(8) {
            0 => return self.pair.write(at),
            1 if !self.is_partitioned => self.pair.synchronise(),
            2..4 if self
                .calls
                .iter()
                .all(|it| Some(it.number) != self.agents[at].call) =>
            {
                let step = if self.agents[at].is_confirmed && self.rng.chance(800) {
                    self.decide(at)
                } else {
                    Step::default()
                };
                if let Step {
                    proposal: None,
                    action: Some(action),
                } = step
                {
                    return self.execute(at, action);
                }
                self.agents[at].call = Some(number);
                self.calls.push(Call {
                    number,
                    from: at,
                    known: self.agents[at].known.clone(),
                    step,
                    response: None,
                });
            }
            4.. if !self.calls.is_empty() => return self.deliver(),
            _ => {}
        }
        Ok(())
    }

    fn decide(&mut self, at: usize) -> Step {
        let agent = &self.agents[at];
        let mut device = self.pair.device(at);
        let is_primary = agent.known.primary.node == agent.id;
        let handover = agent.known.handover;
        match (self.omitted, &mut device) {
            (Some(Check::NoRestartSinceSync | Check::AskAfterRestart), Some(it))
                if it.disk == Disk::Consistent =>
            {
                it.disk = Disk::UpToDate;
            }
            (Some(Check::AddOnlyUpToDate), Some(it)) if it.is_primary && !agent.known.in_sync => {
                (it.link, it.peer) = (Link::Connected, Disk::UpToDate);
            }
            _ => {}
        }
        let is_mounted =
            device.is_some_and(|it| it.is_primary && (it.is_suspended || handover != Handover::Stopping));
        let mut step = protocol::next(
            &agent.known,
            &agent.id,
            &Observation {
                device,
                term: self.pair.sides[at].term,
                is_mounted,
                has_waited: self.rng.chance(500),
                has_resynced: self.pair.has_resynced(at) && self.omitted != Some(Check::NoResyncSinceSync),
            },
        );
        match (self.omitted, step.action) {
            (Some(Check::CommitBeforeDrop), Some(Action::Continue)) => step.proposal = None,
            (Some(Check::AlwaysProposeDrop), Some(Action::Continue)) if !agent.known.in_sync => {
                step.proposal = None;
            }
            (Some(Check::NoRestartSinceSync), Some(Action::Attach)) if !is_primary => step.proposal = None,
            (Some(Check::AskAfterRestart), Some(Action::Attach | Action::Activate)) if is_primary => {
                step.proposal = None;
            }
            (Some(Check::DetachBeforeResume), Some(Action::Detach)) => step.action = Some(Action::Down),
            _ => {}
        }
        step
    }

    fn execute(&mut self, at: usize, action: Action) -> Result<(), String> {
        let agent = &self.agents[at];
        let side = &mut self.pair.sides[at];
        if action == Action::Connect {
            (side.term, side.discards) = (
                Some(agent.known.term),
                agent.known.is_deposed && agent.known.primary.node != agent.id,
            );
        }
        self.pair.execute(at, action)
    }

    /// Delivers any one request or response.
    fn deliver(&mut self) -> Result<(), String> {
        let index = self.rng.index(self.calls.len());
        if self.agents[self.calls[index].from].is_cut_off {
            return Ok(());
        }
        let mut call = self.calls.swap_remove(index);
        let Some((record, is_accepted)) = call.response.take() else {
            let is_accepted = self.apply(call.from, &call.known, call.step.proposal);
            call.response = Some((
                Some(self.store.clone())
                    .filter(|it| it.is_confirmed(self.epoch) && it.generation >= call.known.generation),
                is_accepted,
            ));
            self.calls.push(call);
            return Ok(());
        };
        let agent = &mut self.agents[call.from];
        if agent.call != Some(call.number) {
            return Ok(());
        }
        (agent.is_confirmed, agent.known) = (record.is_some(), record.unwrap_or(call.known));
        match call.step.action {
            Some(action) if is_accepted => self.execute(call.from, action),
            _ => Ok(()),
        }
    }

    fn apply(&mut self, from: usize, known: &Mirror, proposal: Option<Proposal>) -> bool {
        let node = &self.agents[from].id;
        let mut record = self.store.clone();
        record.attest(node, known, self.epoch, WallTime(0));
        let seen = if self.omits(Check::CompareGeneration) {
            record.generation
        } else {
            known.generation
        };
        let is_accepted = proposal
            .is_none_or(|it| record.is_confirmed(self.epoch) && record.accept(node, seen, it, WallTime(0)));
        if is_accepted {
            self.store = record;
        }
        is_accepted
    }
}

#[cfg(test)]
mod tests {
    use super::{Check, run};

    #[test]
    fn no_acknowledged_write_is_lost() {
        for seed in 0..300 {
            assert_eq!(run(seed, None), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn leaving_out_any_check_loses_a_write() {
        for check in [
            Check::CommitBeforeDrop,
            Check::AlwaysProposeDrop,
            Check::CompareGeneration,
            Check::PromoteOnlyInSync,
            Check::NoRestartSinceSync,
            Check::NoResyncSinceSync,
            Check::AddOnlyUpToDate,
            Check::AskAfterRestart,
            Check::DetachBeforeResume,
            Check::AskAfterRestore,
        ] {
            assert!(
                (0..3000).any(|seed| run(seed, Some(check)).is_err_and(|it| it.contains("without write"))),
                "{check:?}"
            );
        }
    }
}
