//! `cargo xtask sim`: builds and runs the simulator.
//!
//! The simulator is in `manager/sim`. Running a failing seed again reproduces the failure.

use crate::command::{cargo_for_tests, root, run as run_command};
use anyhow::Result;
use clap::Args;
use std::{path::PathBuf, process::Command};

#[derive(Args)]
pub(crate) struct SimArgs {
    /// How many seeds to run.
    #[arg(long, default_value_t = 200)]
    pub(crate) seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    pub(crate) start: u64,
    /// Look for every planted bug instead.
    #[arg(long)]
    pub(crate) planted: bool,
    /// Further arguments for the simulator.
    #[arg(last = true)]
    pub(crate) rest: Vec<String>,
}

pub(crate) fn run(args: &SimArgs) -> Result<()> {
    run_command(command(args)?)
}

/// Builds the simulator, and returns the command that runs it.
pub(crate) fn command(args: &SimArgs) -> Result<Command> {
    let mut command = Command::new(build_for_tests()?);
    if args.planted {
        command.arg("--planted");
    }
    command
        .arg("--seeds")
        .arg(args.seeds.to_string())
        .arg("--start")
        .arg(args.start.to_string());
    command.args(&args.rest).current_dir(root());
    Ok(command)
}

fn build_for_tests() -> Result<PathBuf> {
    let mut command = cargo_for_tests("build");
    command.args(["--bin", "shoal-sim"]);
    run_command(command)?;
    Ok(root().join("target/debug/shoal-sim"))
}
