//! Whole clusters of machines in one process, under a seeded clock, network and disk.
//!
//! Real machines and the real planner, fake workers and users. A failure is a seed: the same seed runs
//! the same way again, step by step. Planted bugs show that the checks find what they are there for.

mod addresses;
mod bugs;
mod client;
mod codec;
mod counters;
mod disk;
mod history;
mod network;
mod placements;
mod rng;
#[cfg(test)]
mod tests;
mod trace;
mod worker;
mod world;

pub use bugs::PlantedBug;
pub use counters::{Counters, Fault};
pub use placements::{Fleet, Placements};
pub use world::Trial;

use codec::PostcardCodec;
use network::MS;

/// One run.
#[derive(Clone, Debug)]
pub struct Options {
    pub seed: u64,
    /// How many members the cluster has, one size after the other.
    pub sizes: Vec<usize>,
    pub workers: usize,
    /// Simulated nanoseconds until nothing goes wrong any more.
    pub duration: u64,
    pub faults: bool,
    /// Most faults strike while members elect a leader.
    pub contested: bool,
    /// What the cluster must be over in time.
    pub trial: Option<Trial>,
    pub bug: Option<PlantedBug>,
}

/// Each seed has one of these sequences of sizes. Most clusters have three members and keep them.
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
    /// Derives the kind of run from the seed, so that neighbouring seeds cover different kinds.
    pub fn of_seed(seed: u64) -> Self {
        Self {
            seed,
            sizes: SIZES[part(seed, SIZES.len() as u64)].to_vec(),
            workers: 3 + part(seed, 3),
            duration: 40_000 * MS,
            faults: true,
            contested: part(seed, 5) == 0,
            // One seed in four has none.
            trial: Trial::ALL.get(part(seed / 10, 4)).copied(),
            bug: None,
        }
    }
}

/// A seed's place in a cycle of so many.
fn part(seed: u64, cycle: u64) -> usize {
    usize::try_from(seed % cycle).unwrap_or(0)
}

/// What came of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub seed: u64,
    /// A hash over everything that happened.
    pub trace: u64,
    /// Calls of `Machine::step`.
    pub steps: u64,
    /// The first check that failed.
    pub failure: Option<String>,
    pub counters: Counters,
}

/// Runs one world to its end.
pub fn run(options: Options) -> Outcome {
    world::World::new(options).run()
}
