//! `cargo xtask soak`: runs the soak test, in which clients use a cluster on real hosts while its members
//! fail, for minutes instead of seconds.
//!
//! The `soak` test in `shoal-tests` does the work and defines failure. This command only sets its duration
//! and seed.

use crate::{
    build::{self, BuildArgs},
    command::{run as run_command, slow_tests},
    explore::EXPLORE_TESTS,
};
use anyhow::Result;
use clap::Args;

#[derive(Args)]
pub(crate) struct SoakArgs {
    /// Duration in minutes, excluding cluster startup and teardown
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Seed for the faults and the clients' requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

pub(crate) fn run(args: &SoakArgs) -> Result<()> {
    build::run(&BuildArgs {
        dev: true,
        ..BuildArgs::default()
    })?;
    let mut test = slow_tests();
    test.args(["soak::", "--skip", EXPLORE_TESTS, "--nocapture"])
        .env("SHOAL_SOAK_SECONDS", args.minutes.saturating_mul(60).to_string())
        .env("SHOAL_SOAK_SEED", args.seed.to_string());
    run_command(test)
}
