//! Changes of members: a leader and the member that joins it.

use super::*;
use raft::eraftpb::{Message, MessageType};

/// Member 7, which began the cluster, and member 8, which began with nothing.
struct Pair {
    leader: Bench,
    joining: Bench,
}

impl Pair {
    fn new() -> Self {
        let mut leader = Bench::new();
        leader.bootstrap();
        let config = MachineConfig {
            raft_id: 8,
            ..config()
        };
        let joining = Bench {
            machine: machine_with(config, Restored::default()),
            disk: Restored::default(),
            ..Bench::new()
        };
        Self { leader, joining }
    }

    fn change(&mut self, token: u64, change: MemberChange) {
        let (token, force) = (Token(token), false);
        self.leader.step(Input::ChangeMembers { token, change, force });
        self.leader.sync();
    }

    /// Member 8 follows and has everything.
    fn join(&mut self) {
        self.change(10, MemberChange::AddLearner(8));
        assert_eq!(self.leader.reply(10), Some(Ok(Response::Done)));
        for _ in 0..10 {
            self.exchange();
        }
    }

    /// Both go on until neither has anything to say.
    fn exchange(&mut self) {
        self.leader.settle();
        self.joining.settle();
        loop {
            let (to_joining, to_leader) = (messages(&mut self.leader), messages(&mut self.joining));
            if to_joining.is_empty() && to_leader.is_empty() {
                return;
            }
            for message in to_joining {
                let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
                self.joining.step(Input::Raft(Box::new(message)));
                self.joining.sync();
                if is_snapshot {
                    let (member, arrived) = (8, true);
                    self.leader.step(Input::SnapshotSent { member, arrived });
                }
            }
            for message in to_leader {
                self.leader.step(Input::Raft(Box::new(message)));
                self.leader.sync();
            }
        }
    }
}

/// Takes what a member has sent.
fn messages(bench: &mut Bench) -> Vec<Message> {
    let sent = bench
        .outputs
        .extract_if(.., |output| matches!(output, Output::Send(_)));
    let messages = sent.map(|output| match output {
        Output::Send(messages) => messages,
        _ => Vec::new(),
    });
    messages.flatten().collect()
}

/// Otherwise the cluster is lost with the leader, although the members that are left would be enough: they do not know that
/// they are.
#[test]
fn a_change_of_members_is_answered_once_a_majority_knows_of_it() {
    let mut pair = Pair::new();
    pair.join();
    pair.change(11, MemberChange::Promote(8));
    let now = pair.leader.now;
    let voters = pair.leader.machine.progress(now).unwrap();
    assert!(voters.iter().all(|member| member.votes), "{voters:?}");
    assert_eq!(pair.leader.reply(11), None, "member 8 has not heard of it");
    pair.exchange();
    assert_eq!(pair.leader.reply(11), Some(Ok(Response::Done)));
}

/// A leader that was replaced, and does not know it yet, may not know a member that the cluster has.
#[test]
fn a_leader_that_nobody_answers_does_not_say_that_a_member_is_removed() {
    let mut pair = Pair::new();
    pair.join();
    pair.change(11, MemberChange::Promote(8));
    pair.exchange();
    pair.leader.outputs.clear();
    pair.change(12, MemberChange::Remove(9));
    assert_eq!(pair.leader.reply(12), None);
    pair.exchange();
    assert_eq!(pair.leader.reply(12), Some(Ok(Response::Done)));
}
