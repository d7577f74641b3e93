//! `cargo xtask ci`: the checks behind `make test` and `make test-all`.
//!
//! The steps run cheapest first. All tests share one development build. The run ends with each step's time, and with the
//! tests that were skipped.

use crate::{
    build::{self, BuildArgs},
    clients,
    command::{cargo, cargo_for_tests, run as run_command},
    hosts::{self, HostsArgs},
    image::{self, ImageArgs},
    sim, tidy,
};
use anyhow::{Context, Result};
use clap::Args;
use std::{
    path::Path,
    time::{Duration, Instant},
};

/// Number of simulator seeds in a normal run. `cargo xtask sim --seeds N` runs more.
const SHORT_SEEDS: u64 = 40;

const LONG_SEEDS: u64 = 300;

/// The simulator must find each deliberately planted bug within this many seeds. It finds most with the first
/// seed.
const PLANTED_BUG_SEEDS: u64 = 2_000;

#[derive(Args)]
pub(crate) struct CiArgs {
    /// Also run the slow host tests, the soak and a long simulation.
    #[arg(long)]
    all: bool,
}

/// The steps that have run, with their durations.
#[derive(Default)]
struct Steps(Vec<(&'static str, Duration)>);

pub(crate) fn run(args: &CiArgs) -> Result<()> {
    shoal_tests::take_skipped()?;
    let mut steps = Steps::default();
    let result = run_steps(args, &mut steps);
    print!("\n{}", steps.table());
    for line in shoal_tests::take_skipped()?.lines() {
        println!("SKIPPED: {line}");
    }
    result
}

fn run_steps(args: &CiArgs, steps: &mut Steps) -> Result<()> {
    steps.run("conventions, formatting and script lints", lint_sources)?;
    steps.run("Clippy", clippy)?;
    let build = BuildArgs {
        dev: true,
        ..BuildArgs::default()
    };
    let programs = steps.run("compiling the programs and tests", || {
        let mut tests = cargo_for_tests("test");
        tests.arg("--no-run");
        run_command(tests)?;
        build::run(&build)
    })?;
    steps.run("unit and integration tests", || unit_tests(&programs))?;
    steps.run("example images", || image::run(&ImageArgs { all: args.all }))?;
    let simulation = if args.all {
        long_simulation
    } else {
        short_simulation
    };
    let hosts = HostsArgs {
        all: args.all,
        ..HostsArgs::default()
    };
    steps.run("host tests and simulation", || {
        hosts::run_beside(&hosts, simulation)
    })
}

impl Steps {
    fn run<T>(&mut self, name: &'static str, step: impl FnOnce() -> Result<T>) -> Result<T> {
        let started = Instant::now();
        let result = step().context(name);
        self.0.push((name, started.elapsed()));
        result
    }

    fn table(&self) -> String {
        let total = ("total", self.0.iter().map(|(_, time)| *time).sum());
        let row = |(name, time): &(&str, Duration)| {
            format!("{:3}:{:02}  {name}\n", time.as_secs() / 60, time.as_secs() % 60)
        };
        self.0.iter().chain([&total]).map(row).collect()
    }
}

fn lint_sources() -> Result<()> {
    tidy::run()?;
    run_command(cargo(["fmt", "--all", "--check"]))?;
    clients::scenarios::lint()?;
    clients::dashboard::lint()
}

fn clippy() -> Result<()> {
    // `--all-targets` leaves out the host tests, which have `test = false`, and overrides `--test`.
    ["--all-targets", "--test=*"].into_iter().try_for_each(|targets| {
        let mut clippy = cargo_for_tests("clippy");
        clippy.args([targets, "--", "--deny", "warnings"]);
        run_command(clippy)
    })
}

/// Runs all tests except for the host tests. Those of the runtime and the network need root, and `programs` with crash
/// points.
fn unit_tests(programs: &Path) -> Result<()> {
    clients::storage_tools().context("restic and seaweedfs")?;
    let mut tests = cargo_for_tests("test");
    tests.arg("--no-fail-fast").env("SHOAL_TEST_BINARIES", programs);
    run_command(tests)
}

fn short_simulation() -> Result<()> {
    simulate(1, SHORT_SEEDS, false)
}

fn long_simulation() -> Result<()> {
    // Each day has seeds of its own, so the weekly run covers new ones. A failure prints its seed.
    let day = std::time::UNIX_EPOCH.elapsed()?.as_secs() / (24 * 3600);
    simulate(day * LONG_SEEDS, LONG_SEEDS, false)?;
    simulate(1, PLANTED_BUG_SEEDS, true)
}

fn simulate(start: u64, seeds: u64, planted: bool) -> Result<()> {
    sim::run(&sim::SimArgs {
        seeds,
        start,
        planted,
        rest: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_each_step_and_the_total() {
        let mut steps = Steps(vec![("build", Duration::from_secs(605))]);
        assert!(
            steps
                .run("tests", || -> Result<()> { anyhow::bail!("failed") })
                .is_err()
        );
        steps.0[1].1 = Duration::from_secs(59);
        assert_eq!(steps.table(), " 10:05  build\n  0:59  tests\n 11:04  total\n");
    }
}
