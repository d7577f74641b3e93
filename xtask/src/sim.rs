//! `cargo xtask sim`: builds the simulator and hands it the seeds.
//!
//! The simulator itself is part of the manager's crate, where the machine is; a failing seed is its
//! own reproduction.

use crate::{
    build::TEST_FEATURES,
    command::{cargo, root, run as run_command},
};
use anyhow::Result;
use clap::Args;
use std::{path::PathBuf, process::Command};

const OPTIMISED: [&str; 2] = ["shoal-core", "shoal-manager"];
const OPT_LEVEL: u8 = 2;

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
    /// Handed to the simulator as they are.
    #[arg(last = true)]
    pub(crate) rest: Vec<String>,
}

pub(crate) fn run(args: &SimArgs) -> Result<()> {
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
    run_command(command)
}

/// Optimises the crates in which a simulated cluster spends its time. Their dependencies are those of the unit tests, since
/// the whole workspace is selected as there; `scripts/test-rustc` is not used, which reported their lints already and
/// makes slower code.
fn build_for_tests() -> Result<PathBuf> {
    let mut command = cargo(["build", "--workspace", "--bin", "shoal-sim"]);
    command.args(["--features", TEST_FEATURES]);
    for name in OPTIMISED {
        command.arg("--config");
        command.arg(format!("profile.dev.package.{name}.opt-level={OPT_LEVEL}"));
    }
    run_command(command)?;
    Ok(root().join("target/debug/shoal-sim"))
}
