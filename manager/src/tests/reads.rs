//! Linearizable reads on any member: a read sees whatever was acknowledged before it, or fails.

use super::lab::Lab;
use raft::eraftpb::{Message, MessageType};
use shoal_machine::{Input, MemberChange, ReadError, Token};

fn read(token: Token) -> Input {
    Input::Read { token }
}

#[test]
fn a_sole_member_answers_at_once() {
    let mut lab = Lab::founded();
    lab.create(1, "web").unwrap();
    let token = lab.put(1, read);
    let view = lab.read(token).unwrap().as_ref().unwrap();
    assert!(view.service_by_name("web").is_some());
}

#[test]
fn every_member_sees_what_was_acknowledged_before() {
    let mut lab = Lab::grown(3);
    lab.start(4);
    lab.change(1, MemberChange::AddLearner(4)).unwrap();
    for round in 0..5 {
        for member in 1..=4 {
            let name = format!("web-{round}-{member}");
            lab.create(1, &name).unwrap();
            let token = lab.put(member, read);
            lab.until("the read is answered", |lab| lab.read(token).is_some());
            let view = lab.read(token).unwrap().as_ref().unwrap();
            assert!(view.service_by_name(&name).is_some(), "member {member}");
        }
    }
}

#[test]
fn a_leader_that_was_replaced_does_not_answer_with_old_state() {
    let mut lab = Lab::grown(3);
    lab.cut.insert(1);
    let before = lab.put(1, read);
    lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    let leader = lab.leader().unwrap();
    lab.create(leader, "web").unwrap();
    let after = lab.put(1, read);
    assert!(lab.read(before).is_none() && lab.read(after).is_none());
    lab.cut.clear();
    for token in [before, after] {
        lab.until("the read is answered", |lab| lab.read(token).is_some());
        let view = lab.read(token).unwrap().as_ref().unwrap();
        assert!(view.service_by_name("web").is_some());
    }
}

/// A follower repeats its question while the leader is paused. When the leader goes on, a late answer to the first one must
/// confirm neither the repetition nor what was asked before it.
#[test]
fn a_leader_that_was_paused_does_not_answer_with_old_state() {
    let mut lab = Lab::grown(3);
    lab.paused.insert(1);
    lab.put(3, read);
    let question = lab.late.pop().unwrap();
    lab.input(1, Input::Raft(Box::new(question)));
    lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    let leader = lab.leader().unwrap();
    lab.create(leader, "web").unwrap();
    lab.paused.clear();
    let token = Token(1 << 40);
    let mut inputs = vec![read(token)];
    let late = std::mem::take(&mut lab.late);
    // Each follower's messages come in order, and those of one before those of the other.
    for (from, kinds) in [
        (
            3,
            &[MessageType::MsgHeartbeatResponse, MessageType::MsgReadIndex][..],
        ),
        (2, &[MessageType::MsgHeartbeatResponse]),
    ] {
        let is_next = |message: &&Message| message.from == from && kinds.contains(&message.get_msg_type());
        let next = late.iter().filter(is_next).cloned();
        inputs.extend(next.map(|message| Input::Raft(Box::new(message))));
    }
    assert!(inputs.len() > 3, "{late:?}");
    lab.input_together(1, inputs);
    lab.until("the read is answered", |lab| lab.read(token).is_some());
    let view = lab.read(token).unwrap().as_ref().unwrap();
    assert!(view.service_by_name("web").is_some());
}

#[test]
fn a_read_without_a_majority_fails_in_time() {
    let mut lab = Lab::grown(3);
    lab.cut.extend([1, 2, 3]);
    for member in 1..=3 {
        let token = lab.put(member, read);
        let ticks = lab.until("the read is answered", |lab| lab.read(token).is_some());
        assert_eq!(lab.read(token), Some(&Err(ReadError::NoLeader)));
        assert!((80..=120).contains(&ticks), "{ticks} ticks");
    }
}

/// Raft drops questions without a word while a new leader has committed nothing.
#[test]
fn a_read_survives_a_change_of_the_leader() {
    let mut lab = Lab::grown(3);
    for round in 0..10 {
        let leader = lab.leader().unwrap();
        lab.create(leader, &format!("web-{round}")).unwrap();
        let other = 1 + leader % 3;
        lab.input(
            leader,
            Input::TransferLeadership {
                token: Token(1 << 40),
                to: Some(other),
            },
        );
        let tokens: Vec<_> = (1..=3).map(|member| lab.put(member, read)).collect();
        for token in tokens {
            lab.until("the read is answered", |lab| lab.read(token).is_some());
            let view = lab.read(token).unwrap().as_ref().unwrap();
            assert!(view.service_by_name(&format!("web-{round}")).is_some());
        }
        lab.until("the other one leads", |lab| lab.leader() == Some(other));
    }
}
