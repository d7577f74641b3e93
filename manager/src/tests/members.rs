//! Members that restart, join and leave: nothing that was acknowledged is lost, and somebody can always lead.

use super::lab::Lab;
use shoal_core::request::Response;
use shoal_machine::{Input, MemberChange, MemberRefusal, ProposeError, StopReason};

fn refusal(result: Result<Response, ProposeError>) -> MemberRefusal {
    match result {
        Err(ProposeError::Members(refusal)) => refusal,
        other => panic!("it was not refused: {other:?}"),
    }
}

/// Member 1 founded the cluster alone; its log no longer begins there.
#[test]
fn a_founder_restarts_with_the_members_it_has_now() {
    let mut lab = Lab::grown(3);
    lab.fill(1, 80);
    lab.kill(1);
    lab.cut.insert(1);
    lab.start(1);
    let alone = lab.put(1, |token| Input::ChangeMembers {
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
fn a_member_killed_right_after_a_change_knows_of_it() {
    let mut lab = Lab::grown(3);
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
fn the_last_of_two_members_leads_alone_after_the_other_was_removed() {
    let mut lab = Lab::grown(2);
    lab.change(1, MemberChange::Remove(2)).unwrap();
    lab.kill(1);
    lab.kill(2);
    lab.start(1);
    assert_eq!(lab.leader(), Some(1), "it need not wait for an election timeout");
    lab.create(1, "web").unwrap();
}

#[test]
fn every_member_that_joins_gets_the_state() {
    let mut lab = Lab::grown(4);
    lab.create(1, "web").unwrap();
    for member in 2..=4 {
        lab.until("it is everywhere", |lab| lab.has_service(member, "web"));
    }
    lab.kill(1);
    lab.until("another one leads", |lab| lab.leader().is_some());
}

#[test]
fn a_member_gets_a_vote_only_while_it_answers() {
    let mut lab = Lab::founded();
    // Its address was wrong: it never starts.
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    let never = refusal(lab.change(1, MemberChange::Promote(2)));
    assert_eq!(
        never,
        MemberRefusal::Silent {
            member: 2,
            silence: None
        }
    );
    // It has caught up, and died.
    lab.start(3);
    lab.change(1, MemberChange::AddLearner(3)).unwrap();
    lab.until("it has caught up", |lab| lab.applied(3) == lab.applied(1));
    lab.kill(3);
    lab.tick(20);
    let dead = refusal(lab.change(1, MemberChange::Promote(3)));
    assert!(
        matches!(
            dead,
            MemberRefusal::Silent {
                member: 3,
                silence: Some(_)
            }
        ),
        "{dead}"
    );
    lab.tick(40);
    lab.create(1, "web").unwrap();
}

/// A learner answers heartbeats while its disk acknowledges nothing.
#[test]
fn a_member_gets_a_vote_only_with_everything_that_the_leader_has() {
    let mut lab = Lab::founded();
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("it has caught up", |lab| lab.applied(2) == lab.applied(1));
    lab.snapshot_ticks = 1000;
    lab.start(3);
    lab.change(1, MemberChange::AddLearner(3)).unwrap();
    lab.until("a snapshot is on its way", |lab| {
        lab.sent_snapshots.iter().any(|(to, _)| *to == 3)
    });
    let behind = refusal(lab.change(1, MemberChange::Promote(3)));
    assert!(
        matches!(behind, MemberRefusal::Behind { member: 3, .. }),
        "{behind}"
    );
    lab.change(1, MemberChange::Promote(2)).unwrap();
}

#[test]
fn changes_that_make_no_sense_are_refused_and_repeated_ones_are_not() {
    let mut lab = Lab::grown(2);
    let refused = [
        (MemberChange::AddLearner(1), MemberRefusal::HasVote { member: 1 }),
        (MemberChange::AddLearner(2), MemberRefusal::HasVote { member: 2 }),
        (MemberChange::Demote(1), MemberRefusal::Leads { member: 1 }),
        (MemberChange::Remove(1), MemberRefusal::Leads { member: 1 }),
        (MemberChange::Promote(9), MemberRefusal::Unknown { member: 9 }),
        (MemberChange::Demote(9), MemberRefusal::Unknown { member: 9 }),
    ];
    for (change, expected) in refused {
        assert_eq!(refusal(lab.change(1, change)), expected);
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
    let other = refusal(lab.change(1, MemberChange::Promote(2)));
    assert_eq!(other, MemberRefusal::Unknown { member: 2 });
}

#[test]
fn a_change_that_would_leave_no_majority_is_refused_unless_forced() {
    let mut lab = Lab::grown(3);
    lab.kill(3);
    lab.tick(20);
    let expected = MemberRefusal::NoMajority {
        voters: 2,
        answering: 1,
        needed: 2,
    };
    for change in [MemberChange::Remove(2), MemberChange::Demote(2)] {
        assert_eq!(refusal(lab.change(1, change)), expected);
    }
    // A learner may join all the same, and the dead one may go.
    lab.change(1, MemberChange::AddLearner(4)).unwrap();
    lab.change(1, MemberChange::Remove(3)).unwrap();
    lab.create(1, "web").unwrap();

    let mut lab = Lab::grown(3);
    lab.kill(3);
    lab.tick(20);
    let forced = lab.ask(1, |token| Input::ChangeMembers {
        token,
        change: MemberChange::Remove(2),
        force: true,
    });
    forced.unwrap();
}

#[test]
fn leadership_goes_where_it_is_sent() {
    let mut lab = Lab::grown(3);
    lab.start(4);
    lab.change(1, MemberChange::AddLearner(4)).unwrap();
    lab.until("the learner answers", |lab| {
        let members = lab.machine(1).progress(lab.now()).unwrap();
        members.iter().all(|member| member.answers)
    });
    let mut transfer = |at, to| lab.ask(at, |token| Input::TransferLeadership { token, to });
    assert_eq!(
        refusal(transfer(1, Some(4))),
        MemberRefusal::HasNoVote { member: 4 }
    );
    assert_eq!(
        refusal(transfer(1, Some(9))),
        MemberRefusal::Unknown { member: 9 }
    );
    transfer(1, Some(3)).unwrap();
    lab.until("member 3 leads", |lab| lab.leader() == Some(3));
    lab.change(3, MemberChange::Remove(1)).unwrap();
    assert_eq!(lab.stopped.get(&1), Some(&StopReason::Removed));
}

#[test]
fn a_leader_knows_how_far_each_member_is() {
    let mut lab = Lab::grown(3);
    lab.kill(2);
    lab.fill(1, 1);
    lab.tick(20);
    let members = lab.machine(1).progress(lab.now()).unwrap();
    let seen: Vec<_> = members
        .iter()
        .map(|member| (member.raft_id, member.votes, member.leads, member.answers))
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
