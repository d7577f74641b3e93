//! Tests that the leader writes the entry format supported by the oldest member.

use super::lab::Lab;
use shoal_core::store::{ENTRY_VERSION, OLDEST_VERSION};
use shoal_machine::MemberChange;

#[test]
fn sole_member_writes_newest_format() {
    let lab = Lab::bootstrapped();
    assert_eq!(lab.machine(1).view().version(), ENTRY_VERSION);
}

#[test]
fn writes_format_of_oldest_member() {
    for (versions, expected) in [
        // The third member has not announced its version.
        (vec![ENTRY_VERSION, ENTRY_VERSION], OLDEST_VERSION),
        (vec![ENTRY_VERSION, ENTRY_VERSION, OLDEST_VERSION], OLDEST_VERSION),
        (vec![ENTRY_VERSION, ENTRY_VERSION, ENTRY_VERSION], ENTRY_VERSION),
        (
            vec![ENTRY_VERSION, ENTRY_VERSION, ENTRY_VERSION + 1],
            ENTRY_VERSION,
        ),
    ] {
        let mut lab = Lab::bootstrapped_with_three();
        let leader = lab.leader().unwrap();
        for (offset, version) in (0..).zip(&versions) {
            // Announce the leader's version first, so that the member left unannounced is a follower. The
            // leader always knows its own.
            lab.announce(leader, 1 + (leader - 1 + offset) % 3, *version);
        }
        lab.fill(leader, 1);
        assert_eq!(lab.machine(leader).view().version(), expected, "{versions:?}");
    }
}

#[test]
fn never_downgrades_format() {
    let mut lab = Lab::bootstrapped();
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("the learner has the state", |lab| {
        lab.applied(2) == lab.applied(1)
    });
    lab.fill(1, 1);
    assert_eq!(lab.machine(1).view().version(), ENTRY_VERSION);
    lab.until("the learner has it", |lab| lab.applied(2) == lab.applied(1));
    assert_eq!(lab.machine(2).view().version(), ENTRY_VERSION);
}
