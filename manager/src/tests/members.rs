//! Tests of members that restart, join and leave: no acknowledged write is lost, and a leader can always be
//! elected.

use super::lab::Lab;
use shoal_core::request::Response;
use shoal_machine::{Input, MemberChange, MemberChangeError, ProposeError, StopReason};

fn expect_rejection(result: Result<Response, ProposeError>) -> MemberChangeError {
    match result {
        Err(ProposeError::Members(refusal)) => refusal,
        other => panic!("it was not refused: {other:?}"),
    }
}

/// Member 1 bootstrapped the cluster alone. After its log is compacted, it must restart with all three
/// members rather than as the sole voter.
#[test]
fn first_member_restarts_with_current_membership() {
    let mut lab = Lab::with_voters(3);
    lab.fill(1, 80);
    lab.kill(1);
    lab.cut.insert(1);
    lab.start(1);
    let alone = lab.submit(1, |token| Input::ChangeMembers {
        token,
        change: MemberChange::AddLearner(4),
        force: false,
    });
    lab.until("the others have a leader", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(!lab.machine(1).is_leader());
    assert!(matches!(
        lab.reply(alone),
        Some(Err(ProposeError::NotLeader { .. }))
    ));
    let leader = lab.leader().unwrap();
    lab.create(leader, "meanwhile").unwrap();
    lab.cut.clear();
    lab.until("the founder follows", |lab| lab.has_service(1, "meanwhile"));
    assert_eq!(lab.machine(1).digest(), lab.machine(leader).digest());
}

#[test]
fn membership_change_survives_immediate_kill() {
    let mut lab = Lab::with_voters(3);
    lab.kill(1);
    lab.cut.insert(1);
    lab.start(1);
    lab.until("the others have a leader", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    assert!(!lab.machine(1).is_leader());
    assert_eq!(lab.machine(1).members().len(), 3);
}

#[test]
fn last_member_leads_alone_after_removal() {
    let mut lab = Lab::with_voters(2);
    lab.change(1, MemberChange::Remove(2)).unwrap();
    lab.kill(1);
    lab.kill(2);
    lab.start(1);
    assert_eq!(lab.leader(), Some(1), "it need not wait for an election timeout");
    lab.create(1, "web").unwrap();
}

#[test]
fn joining_members_receive_the_state() {
    let mut lab = Lab::with_voters(4);
    lab.create(1, "web").unwrap();
    for member in 2..=4 {
        lab.until("it is everywhere", |lab| lab.has_service(member, "web"));
    }
    lab.kill(1);
    lab.until("another one leads", |lab| lab.leader().is_some());
}

#[test]
fn promotes_only_responsive_members() {
    let mut lab = Lab::bootstrapped();
    // Simulates a wrong address: the member never starts.
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    let never = expect_rejection(lab.change(1, MemberChange::Promote(2)));
    assert_eq!(
        never,
        MemberChangeError::Unreachable {
            member: 2,
            silence: None
        }
    );
    // This member catches up and then dies.
    lab.start(3);
    lab.change(1, MemberChange::AddLearner(3)).unwrap();
    lab.until("it has caught up", |lab| lab.applied(3) == lab.applied(1));
    lab.kill(3);
    lab.tick(20);
    let dead = expect_rejection(lab.change(1, MemberChange::Promote(3)));
    assert!(
        matches!(
            dead,
            MemberChangeError::Unreachable {
                member: 3,
                silence: Some(_)
            }
        ),
        "{dead}"
    );
    lab.tick(40);
    lab.create(1, "web").unwrap();
}

/// A learner that responds to heartbeats but is still receiving its snapshot must not be promoted.
#[test]
fn promotes_only_caught_up_members() {
    let mut lab = Lab::bootstrapped();
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("it has caught up", |lab| lab.applied(2) == lab.applied(1));
    lab.snapshot_ticks = 1000;
    lab.start(3);
    lab.change(1, MemberChange::AddLearner(3)).unwrap();
    lab.until("a snapshot is on its way", |lab| {
        lab.sent_snapshots.iter().any(|(to, _)| *to == 3)
    });
    let behind = expect_rejection(lab.change(1, MemberChange::Promote(3)));
    assert!(
        matches!(behind, MemberChangeError::Behind { member: 3, .. }),
        "{behind}"
    );
    lab.change(1, MemberChange::Promote(2)).unwrap();
}

#[test]
fn rejects_invalid_changes_and_accepts_repeats() {
    let mut lab = Lab::with_voters(2);
    let refused = [
        (
            MemberChange::AddLearner(1),
            MemberChangeError::AlreadyVoter { member: 1 },
        ),
        (
            MemberChange::AddLearner(2),
            MemberChangeError::AlreadyVoter { member: 2 },
        ),
        (MemberChange::Demote(1), MemberChangeError::IsLeader { member: 1 }),
        (MemberChange::Remove(1), MemberChangeError::IsLeader { member: 1 }),
        (MemberChange::Promote(9), MemberChangeError::Unknown { member: 9 }),
        (MemberChange::Demote(9), MemberChangeError::Unknown { member: 9 }),
    ];
    for (change, expected) in refused {
        assert_eq!(expect_rejection(lab.change(1, change)), expected);
    }
    lab.change(1, MemberChange::Promote(2)).unwrap();
    for _ in 0..2 {
        lab.change(1, MemberChange::Demote(2)).unwrap();
    }
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    for _ in 0..2 {
        lab.change(1, MemberChange::Remove(2)).unwrap();
    }
    assert_eq!(lab.machine(1).members(), [1]);
    let other = expect_rejection(lab.change(1, MemberChange::Promote(2)));
    assert_eq!(other, MemberChangeError::Unknown { member: 2 });
}

#[test]
fn rejects_quorum_loss_unless_forced() {
    let mut lab = Lab::with_voters(3);
    lab.kill(3);
    lab.tick(20);
    let expected = MemberChangeError::NoQuorum {
        voters: 2,
        reachable: 1,
        needed: 2,
    };
    for change in [MemberChange::Remove(2), MemberChange::Demote(2)] {
        assert_eq!(expect_rejection(lab.change(1, change)), expected);
    }
    // Adding a learner and removing the dead member are still allowed.
    lab.change(1, MemberChange::AddLearner(4)).unwrap();
    lab.change(1, MemberChange::Remove(3)).unwrap();
    lab.create(1, "web").unwrap();

    let mut lab = Lab::with_voters(3);
    lab.kill(3);
    lab.tick(20);
    let forced = lab.request(1, |token| Input::ChangeMembers {
        token,
        change: MemberChange::Remove(2),
        force: true,
    });
    forced.unwrap();
}

#[test]
fn transfers_leadership_to_target() {
    let mut lab = Lab::with_voters(3);
    lab.start(4);
    lab.change(1, MemberChange::AddLearner(4)).unwrap();
    lab.until("the learner answers", |lab| {
        let members = lab.machine(1).progress(lab.now()).unwrap();
        members.iter().all(|member| member.is_responsive)
    });
    let mut transfer = |at, to| lab.request(at, |token| Input::TransferLeadership { token, to });
    assert_eq!(
        expect_rejection(transfer(1, Some(4))),
        MemberChangeError::NotVoter { member: 4 }
    );
    assert_eq!(
        expect_rejection(transfer(1, Some(9))),
        MemberChangeError::Unknown { member: 9 }
    );
    transfer(1, Some(3)).unwrap();
    lab.until("member 3 leads", |lab| lab.leader() == Some(3));
    lab.change(3, MemberChange::Remove(1)).unwrap();
    assert_eq!(lab.stopped.get(&1), Some(&StopReason::Removed));
}

#[test]
fn leader_reports_member_progress() {
    let mut lab = Lab::with_voters(3);
    lab.kill(2);
    lab.fill(1, 1);
    lab.tick(20);
    let members = lab.machine(1).progress(lab.now()).unwrap();
    let seen: Vec<_> = members
        .iter()
        .map(|member| {
            (
                member.raft_id,
                member.is_voter,
                member.is_leader,
                member.is_responsive,
            )
        })
        .collect();
    assert_eq!(
        seen,
        [
            (1, true, true, true),
            (2, true, false, false),
            (3, true, false, true)
        ]
    );
    assert!(members[1].acknowledged < members[0].acknowledged);
    assert_eq!(members[2].acknowledged, members[0].acknowledged);
    assert!(members[2].round_trip.is_some());
    assert_eq!(lab.machine(3).progress(lab.now()), None);
}
