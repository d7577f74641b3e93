//! Runs generated rounds with consecutive seeds from `SHOAL_EXPLORE_SEED`, for `SHOAL_EXPLORE_SECONDS`.

use super::{Round, STEPS, changes, deletions, refactoring, report, setting, verdicts};
use anyhow::{Result, ensure};
use std::time::{Duration, Instant};

/// The default time after which no further round starts, as in `make test-slow`.
const SECONDS: u64 = 600;

#[test]
fn rounds_with_faults_keep_the_promises() -> Result<()> {
    run_rounds(|seed| Round::generate(seed, STEPS).run())
}

#[test]
fn rounds_of_refactoring_keep_the_data_or_report_the_loss() -> Result<()> {
    run_rounds(refactoring::run_seed)
}

#[test]
fn rounds_of_deletions_keep_every_record() -> Result<()> {
    run_rounds(deletions::run_seed)
}

#[test]
fn rounds_of_changes_report_every_difference() -> Result<()> {
    run_rounds(changes::run_seed)
}

#[test]
fn rounds_of_verdicts_match_what_visitors_get() -> Result<()> {
    run_rounds(verdicts::run_seed)
}

/// Runs at least one round. A failed round does not stop the others.
fn run_rounds(run: impl Fn(u64) -> Result<()>) -> Result<()> {
    let duration = Duration::from_secs(setting("SHOAL_EXPLORE_SECONDS", SECONDS)?);
    let started = Instant::now();
    let mut failed = Vec::new();
    let mut errors = String::new();
    for seed in setting("SHOAL_EXPLORE_SEED", 1)?.. {
        if let Err(error) = run(seed) {
            report(&format!("seed {seed} failed"));
            failed.push(seed);
            errors += &format!("\n{error:#}");
        }
        if started.elapsed() >= duration {
            break;
        }
    }
    ensure!(failed.is_empty(), "these seeds failed: {failed:?}{errors}");
    Ok(())
}
