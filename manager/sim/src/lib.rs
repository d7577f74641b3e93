//! Deterministic simulation of whole clusters in one process, with a seeded clock, network and disk.
//!
//! It runs the real state machines and planner with fake workers and users. A seed reproduces a run exactly.
//! Planted bugs demonstrate that the checks work.

mod addresses;
mod administrator;
mod bugs;
mod client;
mod codec;
mod counters;
mod disk;
mod history;
mod kinds;
mod messages;
mod mirrors;
mod network;
mod operator;
mod outcomes;
mod placements;
mod promises;
mod rng;
#[cfg(test)]
mod tests;
mod trace;
mod trust;
mod worker;
mod world;

pub use bugs::PlantedBug;
pub use counters::{Counters, Fault};
pub use kinds::RequestKind;
pub use mirrors::drbd::Pair as DrbdModel;
pub use placements::{Fleet, PlacementBench};
pub use world::Trial;

use codec::PostcardCodec;
use network::MS;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    /// The numbers of managers that the cluster grows or shrinks to during the run, in order.
    pub sizes: Vec<usize>,
    pub workers: usize,
    /// Simulated nanoseconds after which fault injection stops.
    pub duration: u64,
    pub faults: bool,
    /// Whether most faults are injected during leader elections.
    pub contested: bool,
    /// Whether an operator runs stacks with volumes, placement rules, schedules, autoscaling and canaries.
    pub operator: bool,
    /// Whether the machines start with the last release and are upgraded, beside standalone containers and a confined user.
    pub upgrade: bool,
    /// A failure scenario from which the cluster must recover in time.
    pub trial: Option<Trial>,
    pub bug: Option<PlantedBug>,
}

/// The cluster size sequences from which a seed selects. Most clusters have three members throughout.
const SIZES: [&[usize]; 10] = [
    &[3],
    &[5],
    &[3],
    &[3, 5],
    &[1, 3],
    &[3],
    &[3, 1],
    &[5, 3, 1],
    &[3, 1, 3],
    &[1, 3, 5, 3, 1],
];

impl Options {
    /// Derives the options from the seed, so that adjacent seeds cover different kinds of run.
    pub fn from_seed(seed: u64) -> Self {
        Self {
            seed,
            sizes: SIZES[cycle_index(seed, SIZES.len() as u64)].to_vec(),
            workers: 3 + cycle_index(seed, 3),
            duration: 40_000 * MS,
            faults: true,
            contested: cycle_index(seed, 5) == 0,
            operator: cycle_index(seed / 3, 2) == 1,
            upgrade: cycle_index(seed, 7) == 6,
            // The index is out of range for one seed in four, which therefore has no trial.
            trial: Trial::ALL.get(cycle_index(seed / 10, 4)).copied(),
            bug: None,
        }
    }
}

/// Returns `seed` modulo `cycle`.
fn cycle_index(seed: u64, cycle: u64) -> usize {
    usize::try_from(seed % cycle).unwrap_or(0)
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    /// A hash of all events in the run.
    pub trace: u64,
    /// Number of calls to `StateMachine::step`.
    pub steps: u64,
    /// The first check that failed.
    pub failure: Option<String>,
    pub counters: Counters,
}

/// Runs one simulation to completion.
pub fn run(options: Options) -> Outcome {
    let mut outcome = world::World::new(options).run();
    outcome.failure = outcome.failure.or_else(|| mirrors::run(outcome.seed, None).err());
    outcome
}
