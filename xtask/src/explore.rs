//! `cargo xtask explore`: runs a random operator on real hosts, and checks the result against a model.
//!
//! The `soak::explore` tests in `shoal-tests` do the work and define failure. This command only sets their seed, and their
//! duration or script.

use crate::{
    build::{self, BuildArgs},
    command::{run as run_command, slow_tests},
};
use anyhow::Result;
use clap::Args;

/// The module of the slow host tests that has the random operators.
pub(crate) const EXPLORE_TESTS: &str = "soak::explore::";

#[derive(Args)]
pub(crate) struct ExploreArgs {
    /// Seed of the first round's cluster, project and steps. Each further round uses the next seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Minutes after which no further round starts. The first round always runs
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Run one round with these steps, as a failure prints them
    #[arg(long, conflicts_with = "minutes")]
    script: Option<String>,
    /// Run the operator that restructures its project, instead of the one that meets faults
    #[arg(long, conflicts_with = "script")]
    refactoring: bool,
    /// Run the operator that deletes and undeletes volumes
    #[arg(long, conflicts_with_all = ["script", "refactoring"])]
    deletions: bool,
    /// Run the operator that compares each command's report with what users can observe
    #[arg(long, conflicts_with_all = ["script", "refactoring", "deletions"])]
    changes: bool,
    /// Run the operator that compares the exit code of each command that waits with what visitors get
    #[arg(long, conflicts_with_all = ["script", "refactoring", "deletions", "changes"])]
    verdicts: bool,
}

pub(crate) fn run(args: &ExploreArgs) -> Result<()> {
    build::run(&BuildArgs {
        dev: true,
        ..BuildArgs::default()
    })?;
    let seconds = args.minutes.saturating_mul(60);
    let mut test = slow_tests();
    let name = if args.script.is_some() {
        "a_random_operator"
    } else if args.verdicts {
        "random::rounds_of_verdicts"
    } else if args.changes {
        "random::rounds_of_changes"
    } else if args.deletions {
        "random::rounds_of_deletions"
    } else if args.refactoring {
        "random::rounds_of_refactoring"
    } else {
        "random::rounds_with_faults"
    };
    test.args([&format!("{EXPLORE_TESTS}{name}"), "--nocapture"])
        .env("SHOAL_EXPLORE_SEED", args.seed.to_string())
        .env("SHOAL_EXPLORE_SECONDS", seconds.to_string());
    if let Some(script) = &args.script {
        test.env("SHOAL_EXPLORE_SCRIPT", script);
    }
    run_command(test)
}
