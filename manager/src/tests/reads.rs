//! Tests of linearizable reads on any member: a read sees every write acknowledged before it, or fails.

use super::lab::Lab;
use raft::eraftpb::{Message, MessageType};
use shoal_machine::{Input, MemberChange, ReadError, Token};

fn read(token: Token) -> Input {
    Input::Read { token }
}

#[test]
fn sole_member_reads_immediately() {
    let mut lab = Lab::bootstrapped();
    lab.create(1, "web").unwrap();
    let token = lab.submit(1, read);
    let view = lab.read(token).unwrap().as_ref().unwrap();
    assert!(view.service_by_name("web").is_some());
}

#[test]
fn every_member_sees_acknowledged_writes() {
    let mut lab = Lab::with_voters(3);
    lab.start(4);
    lab.change(1, MemberChange::AddLearner(4)).unwrap();
    for round in 0..5 {
        for member in 1..=4 {
            let name = format!("web-{round}-{member}");
            lab.create(1, &name).unwrap();
            let token = lab.submit(member, read);
            lab.until("the read is answered", |lab| lab.read(token).is_some());
            let view = lab.read(token).unwrap().as_ref().unwrap();
            assert!(view.service_by_name(&name).is_some(), "member {member}");
        }
    }
}

#[test]
fn deposed_leader_serves_no_stale_read() {
    let mut lab = Lab::with_voters(3);
    lab.cut.insert(1);
    let before = lab.submit(1, read);
    lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    let leader = lab.leader().unwrap();
    lab.create(leader, "web").unwrap();
    let after = lab.submit(1, read);
    assert!(lab.read(before).is_none() && lab.read(after).is_none());
    lab.cut.clear();
    for token in [before, after] {
        lab.until("the read is answered", |lab| lab.read(token).is_some());
        let view = lab.read(token).unwrap().as_ref().unwrap();
        assert!(view.service_by_name("web").is_some());
    }
}

/// A follower retries its read index request while the leader is paused. When the leader resumes, a late
/// acknowledgement of the first attempt must confirm neither the retry nor earlier reads.
#[test]
fn paused_leader_serves_no_stale_read() {
    let mut lab = Lab::with_voters(3);
    lab.paused.insert(1);
    lab.submit(3, read);
    let read_request = lab.late.pop().unwrap();
    lab.input(1, Input::Raft(Box::new(read_request)));
    lab.until("another one leads", |lab| {
        lab.leader().is_some_and(|leader| leader != 1)
    });
    let leader = lab.leader().unwrap();
    lab.create(leader, "web").unwrap();
    lab.paused.clear();
    let token = Token(1 << 40);
    let mut inputs = vec![read(token)];
    let late = std::mem::take(&mut lab.late);
    // Deliver each follower's messages in order, one follower after the other.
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
fn read_without_quorum_times_out() {
    let mut lab = Lab::with_voters(3);
    lab.cut.extend([1, 2, 3]);
    for member in 1..=3 {
        let token = lab.submit(member, read);
        let ticks = lab.until("the read is answered", |lab| lab.read(token).is_some());
        assert_eq!(lab.read(token), Some(&Err(ReadError::NoLeader)));
        assert!((80..=120).contains(&ticks), "{ticks} ticks");
    }
}

/// Raft silently drops read index requests while a new leader has committed nothing, so they must be retried.
#[test]
fn read_survives_leader_change() {
    let mut lab = Lab::with_voters(3);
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
        let tokens: Vec<_> = (1..=3).map(|member| lab.submit(member, read)).collect();
        for token in tokens {
            lab.until("the read is answered", |lab| lab.read(token).is_some());
            let view = lab.read(token).unwrap().as_ref().unwrap();
            assert!(view.service_by_name(&format!("web-{round}")).is_some());
        }
        lab.until("the other one leads", |lab| lab.leader() == Some(other));
    }
}
