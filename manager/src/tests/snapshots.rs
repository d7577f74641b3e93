//! Tests that a follower needs only one snapshot, however long the transfer takes.

use super::lab::Lab;
use shoal_machine::MemberChange;

#[test]
fn retains_log_until_follower_has_snapshot() {
    let mut lab = Lab::bootstrapped();
    lab.snapshot_ticks = 100;
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("the snapshot leaves", |lab| !lab.sent_snapshots.is_empty());
    // The leader takes several snapshots in the meantime, which would normally compact these entries.
    lab.fill(1, 300);
    assert!(lab.applied(2) == 0);
    lab.until("the follower has everything", |lab| {
        lab.applied(2) == lab.applied(1)
    });
    assert_eq!(lab.sent_snapshots.len(), 1, "{:?}", lab.sent_snapshots);
    // Afterwards the log is compacted again.
    lab.fill(1, 200);
    let retained = lab.log_length(1);
    assert!(retained < 150, "{retained} entries");
}

#[test]
fn retains_nothing_for_dead_follower() {
    let mut lab = Lab::bootstrapped();
    lab.snapshot_ticks = 100;
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("the snapshot leaves", |lab| !lab.sent_snapshots.is_empty());
    lab.kill(2);
    lab.tick(700);
    lab.fill(1, 200);
    let retained = lab.log_length(1);
    assert!(retained < 150, "{retained} entries");
}
