//! Members of different versions: the leader writes what the oldest one understands.

use super::lab::Lab;
use shoal_core::store::{ENTRY_VERSION, OLDEST_VERSION};
use shoal_machine::MemberChange;

#[test]
fn a_sole_member_writes_the_newest_format() {
    let lab = Lab::founded();
    assert_eq!(lab.machine(1).view().version(), ENTRY_VERSION);
}

#[test]
fn the_oldest_members_format_is_written() {
    for (versions, expected) in [
        // The third has not said anything.
        (vec![ENTRY_VERSION, ENTRY_VERSION], OLDEST_VERSION),
        (vec![ENTRY_VERSION, ENTRY_VERSION, OLDEST_VERSION], OLDEST_VERSION),
        (vec![ENTRY_VERSION, ENTRY_VERSION, ENTRY_VERSION], ENTRY_VERSION),
        (
            vec![ENTRY_VERSION, ENTRY_VERSION, ENTRY_VERSION + 1],
            ENTRY_VERSION,
        ),
    ] {
        let mut lab = Lab::founded_by_three();
        let leader = lab.leader().unwrap();
        for (place, version) in (0..).zip(&versions) {
            // The leader first: it knows its own.
            lab.announce(leader, 1 + (leader - 1 + place) % 3, *version);
        }
        lab.fill(leader, 1);
        assert_eq!(lab.machine(leader).view().version(), expected, "{versions:?}");
    }
}

#[test]
fn there_is_no_way_back_to_an_older_format() {
    let mut lab = Lab::founded();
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
