//! Snapshots for followers: one is enough, however long it takes.

use super::lab::Lab;
use shoal_machine::MemberChange;

#[test]
fn the_log_after_a_snapshot_is_kept_until_the_follower_has_it() {
    let mut lab = Lab::founded();
    lab.snapshot_ticks = 100;
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("the snapshot leaves", |lab| !lab.sent_snapshots.is_empty());
    // The leader makes several snapshots of its own meanwhile, and would forget what they hold.
    lab.fill(1, 300);
    assert!(lab.applied(2) == 0);
    lab.until("the follower has everything", |lab| {
        lab.applied(2) == lab.applied(1)
    });
    assert_eq!(lab.sent_snapshots.len(), 1, "{:?}", lab.sent_snapshots);
    // Then the log is short again.
    lab.fill(1, 200);
    let kept = lab.log_length(1);
    assert!(kept < 150, "{kept} entries");
}

#[test]
fn nothing_is_kept_for_a_follower_that_is_gone() {
    let mut lab = Lab::founded();
    lab.snapshot_ticks = 100;
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("the snapshot leaves", |lab| !lab.sent_snapshots.is_empty());
    lab.kill(2);
    lab.tick(700);
    lab.fill(1, 200);
    let kept = lab.log_length(1);
    assert!(kept < 150, "{kept} entries");
}
