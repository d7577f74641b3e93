//! `cargo xtask ci`: everything that must hold before a change lands, cheapest first.
//!
//! `make test` is this verb. Most of its time is the compiler's, so the parts use what the first build makes: the programs of
//! the host tests and of the emulated machine are those of the unit tests, unoptimised but for the crates that compute.
//! Its parts are separate functions so that a failure's heading says which part it was.

use crate::{
    build::{self, BuildArgs, TEST_FEATURES},
    command::{cargo, cargo_for_tests, run as run_command},
    hosts, image, lints, sim, tidy, vm,
};
use anyhow::{Context, Result};
use std::path::Path;

/// Seeds run on every change; a longer run is `cargo xtask sim --seeds N`.
const CI_SEEDS: u64 = 300;

/// A planted bug must be found within so many; most are by the first.
const PLANTED_SEEDS: u64 = 2_000;

pub(crate) fn run() -> Result<()> {
    tidy::run().context("tidy")?;
    run_command(cargo(["fmt", "--all", "--check"])).context("format")?;
    lints::run().context("lints")?;
    let programs = build::run(&BuildArgs {
        dev: true,
        ..BuildArgs::default()
    })
    .context("build")?;
    unit_tests(&programs).context("unit tests")?;
    image::run().context("demo image")?;
    hosts::run_beside(simulate).context("host tests and simulation")?;
    vm::run(&vm::VmArgs { dev: true }).context("second kernel")
}

/// The runtime's own tests go through its crash points, with programs that have them.
fn unit_tests(programs: &Path) -> Result<()> {
    let mut tests = cargo_for_tests("test");
    // Not the examples in comments: there are none, and looking for them reads every library once more.
    tests
        .args(["--tests", "--exclude", "shoal-tests", "--features", TEST_FEATURES])
        .env("SHOAL_TEST_BINARIES", programs);
    run_command(tests)
}

fn simulate() -> Result<()> {
    for (planted, seeds) in [(false, CI_SEEDS), (true, PLANTED_SEEDS)] {
        sim::run(&sim::SimArgs {
            seeds,
            start: 1,
            planted,
            rest: Vec::new(),
        })
        .context("simulation")?;
    }
    Ok(())
}
