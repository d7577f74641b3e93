//! The simulator's own promises.

use super::*;

#[test]
fn the_same_seed_runs_the_same_way() {
    for seed in [1, 4] {
        let first = run(Options::of_seed(seed));
        let again = run(Options::of_seed(seed));
        assert_eq!(first, again);
    }
}

/// This one's trial could begin only just before the world healed: the disk that was nearly full had room again.
#[test]
fn a_trial_that_would_be_cut_short_does_not_begin() {
    assert_eq!(run(Options::of_seed(1814)).failure, None);
}

#[test]
fn nobody_is_elected_for_a_link_that_loses_one_direction() {
    let outcome = run(Options {
        trial: Some(Trial::OneWayLink),
        ..Options::of_seed(30)
    });
    assert_eq!(outcome.failure, None);
}

/// `cargo xtask sim` finds all of them.
#[cfg(feature = "planted-bugs")]
#[test]
fn a_planted_bug_is_found() {
    let outcome = run(Options {
        bug: Some(PlantedBug::AnsweredBeforeCommit),
        ..Options::of_seed(1)
    });
    let failure = outcome.failure.unwrap();
    assert!(failure.contains("before it was committed"), "{failure}");
}
