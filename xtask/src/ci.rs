//! `cargo xtask ci`: the checks behind `make test` and `make test-all`.
//!
//! The steps run cheapest first. All tests share one development build.

use crate::{
    arch::Arch,
    build::{self, BuildArgs},
    clients,
    command::{cargo, cargo_for_tests, run as run_command},
    hosts, image, sim, tidy, vm,
};
use anyhow::{Context, Result};
use clap::Args;

/// Number of simulator seeds in a normal run. `cargo xtask sim --seeds N` runs more.
const SHORT_SEEDS: u64 = 40;

const LONG_SEEDS: u64 = 300;

/// The simulator must find each deliberately planted bug within this many seeds. It finds most with the first
/// seed.
const PLANTED_BUG_SEEDS: u64 = 2_000;

#[derive(Args)]
pub(crate) struct CiArgs {
    /// Also run the slow host tests, packages, the soak, a long simulation and the emulated machine.
    #[arg(long)]
    all: bool,
}

pub(crate) fn run(args: &CiArgs) -> Result<()> {
    lint().context("lints")?;
    let programs = build::run(&BuildArgs {
        dev: true,
        ..BuildArgs::default()
    })
    .context("build")?;
    clients::storage_tools().context("restic and seaweedfs")?;
    // The integration tests of the runtime and the network need root, and programs with crash points.
    let mut tests = cargo_for_tests("test");
    tests
        .args(["--exclude", "shoal-tests", "--no-fail-fast"])
        .env("SHOAL_TEST_BINARIES", programs);
    run_command(tests).context("unit and integration tests")?;
    image::run().context("demo image")?;
    let simulation = if args.all {
        long_simulation
    } else {
        short_simulation
    };
    hosts::run_beside(&hosts::HostsArgs { all: args.all }, simulation)
        .context("host tests and simulation")?;
    if args.all {
        let arch = Arch::HOST;
        vm::run(&vm::VmArgs { dev: true, arch }).context("emulated machine")?;
    }
    Ok(())
}

fn lint() -> Result<()> {
    tidy::run()?;
    run_command(cargo(["fmt", "--all", "--check"]))?;
    clients::scenarios::lint()?;
    clients::dashboard::lint()?;
    let mut clippy = cargo_for_tests("clippy");
    clippy.args(["--all-targets", "--", "--deny", "warnings"]);
    run_command(clippy)
}

fn short_simulation() -> Result<()> {
    simulate(SHORT_SEEDS, false)
}

fn long_simulation() -> Result<()> {
    simulate(LONG_SEEDS, false)?;
    simulate(PLANTED_BUG_SEEDS, true)
}

fn simulate(seeds: u64, planted: bool) -> Result<()> {
    sim::run(&sim::SimArgs {
        seeds,
        start: 1,
        planted,
        rest: Vec::new(),
    })
}
