//! Tests of membership changes with a leader and a joining member.

use super::*;
use raft::eraftpb::{Message, MessageType};

/// Member 7, which bootstrapped the cluster, and member 8, which starts empty.
struct Pair {
    leader: Harness,
    joining: Harness,
}

impl Pair {
    fn new() -> Self {
        let mut leader = Harness::new();
        leader.bootstrap();
        let config = MachineConfig {
            raft_id: 8,
            ..config()
        };
        let joining = Harness {
            machine: machine_with(config, RestoredState::default()),
            disk: RestoredState::default(),
            ..Harness::new()
        };
        Self { leader, joining }
    }

    fn change(&mut self, token: u64, change: MemberChange) {
        let token = Token(token);
        let force = false;
        self.leader.step(Input::ChangeMembers { token, change, force });
        self.leader.sync();
    }

    /// Adds member 8 as a learner and lets it catch up.
    fn join(&mut self) {
        self.change(10, MemberChange::AddLearner(8));
        assert_eq!(self.leader.reply(10), Some(Ok(Response::Done)));
        for _ in 0..10 {
            self.exchange();
        }
    }

    /// Exchanges messages until neither member has any left.
    fn exchange(&mut self) {
        self.leader.settle();
        self.joining.settle();
        loop {
            let to_joining = take_messages(&mut self.leader);
            let to_leader = take_messages(&mut self.joining);
            if to_joining.is_empty() && to_leader.is_empty() {
                return;
            }
            for message in to_joining {
                let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
                self.joining.step(Input::Raft(Box::new(message)));
                self.joining.sync();
                if is_snapshot {
                    let member = 8;
                    let delivered = true;
                    self.leader.step(Input::SnapshotSent { member, delivered });
                }
            }
            for message in to_leader {
                self.leader.step(Input::Raft(Box::new(message)));
                self.leader.sync();
            }
        }
    }
}

/// Removes and returns the messages that a member has sent.
fn take_messages(harness: &mut Harness) -> Vec<Message> {
    let sent = harness
        .outputs
        .extract_if(.., |output| matches!(output, Output::Send(_)));
    let messages = sent.map(|output| match output {
        Output::Send(messages) => messages,
        _ => Vec::new(),
    });
    messages.flatten().collect()
}

/// The reply must wait until a quorum knows of the change. If only the leader knew and were then lost, the
/// remaining members would keep the old membership and might have no quorum under it.
#[test]
fn replies_to_member_change_once_quorum_knows() {
    let mut pair = Pair::new();
    pair.join();
    pair.change(11, MemberChange::Promote(8));
    let now = pair.leader.now;
    let voters = pair.leader.machine.progress(now).unwrap();
    assert!(voters.iter().all(|member| member.is_voter), "{voters:?}");
    assert_eq!(
        pair.leader.reply(11),
        None,
        "member 8 does not know of the change yet"
    );
    pair.exchange();
    assert_eq!(pair.leader.reply(11), Some(Ok(Response::Done)));
}

/// Even the removal of an unknown member must be committed before the reply. A deposed leader may not know of
/// a member that was added since.
#[test]
fn isolated_leader_does_not_confirm_removal() {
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
