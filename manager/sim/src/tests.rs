//! Tests of the simulator itself.

use super::*;
use shoal_core::model::WaitCode;

#[test]
fn same_seed_is_deterministic() {
    for seed in [1, 4] {
        let first = run(Options::from_seed(seed));
        let again = run(Options::from_seed(seed));
        assert_eq!(first, again);
    }
}

/// With this seed, the `DiskNearlyFull` trial could start only just before fault injection ends and frees the
/// disk. It must be skipped rather than fail.
#[test]
fn skips_trial_that_would_be_cut_short() {
    assert_eq!(run(Options::from_seed(1814)).failure, None);
}

/// With this seed, a user stops a global service while one of its nodes is down.
#[test]
fn a_stop_during_an_outage_is_no_needless_restart() {
    assert_eq!(run(Options::from_seed(970_163)).failure, None);
}

#[test]
fn one_way_link_causes_no_election() {
    let outcome = run(Options {
        trial: Some(Trial::OneWayLink),
        ..Options::from_seed(30)
    });
    assert_eq!(outcome.failure, None);
}

#[test]
fn network_waits_reach_the_store() {
    for code in [WaitCode::NetworkNotReady, WaitCode::PortTaken] {
        let is_stored = |seed| run(Options::from_seed(seed)).counters.waits.contains_key(&code);
        assert!((1..=5).any(is_stored), "{code:?}");
    }
}

/// Checks one planted bug. `cargo xtask sim` checks all of them.
#[cfg(feature = "planted-bugs")]
#[test]
fn detects_planted_bug() {
    let outcome = run(Options {
        bug: Some(PlantedBug::AnsweredBeforeCommit),
        ..Options::from_seed(1)
    });
    let failure = outcome.failure.unwrap();
    assert!(failure.contains("before it was committed"), "{failure}");
}
