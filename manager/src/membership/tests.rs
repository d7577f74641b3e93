//! From states and members to steps.

use super::{steps::Step, *};
use crate::{driver::LeaderState, testing::PATIENCE};
use shoal_core::{
    model::{
        Availability, IdGen, Labels, ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus,
        Role, Timestamp, WallTime,
    },
    store::{Applied, Entry, Store, StoreView},
};
use shoal_machine::MemberProgress;

/// Nodes by number: each has the Raft id of its number, if it announced itself.
fn state(nodes: &[(u64, Role, bool)]) -> StoreView {
    let node = |(number, role, announced): &(u64, Role, bool)| Node {
        id: id(*number),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role: *role,
            availability: Availability::Active,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
        },
        manager: announced.then(|| ManagerStatus {
            raft_id: *number,
            address: format!("{number}:1"),
            entry_version: 3,
        }),
        key_digest: None,
    };
    let entry = Entry {
        min_version: 1,
        term: 1,
        changes: nodes.iter().map(|spec| node(spec).into()).collect(),
        ..Entry::default()
    };
    let mut store = Store::new();
    assert!(matches!(store.apply(1, 1, entry), Applied::Took(_)));
    store.snapshot()
}

fn id(number: u64) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(number))
}

/// Members as words: their number, then `l` if it leads, `v` if it votes, `-` if it is silent.
fn members(text: &str) -> Vec<MemberProgress> {
    let member = |word: &str| MemberProgress {
        raft_id: word[..1].parse().unwrap(),
        votes: word.contains(['v', 'l']),
        leads: word.contains('l'),
        acknowledged: 1,
        answers: !word.contains('-'),
        round_trip: None,
    };
    text.split(' ').map(member).collect()
}

#[test]
fn the_members_become_those_that_the_store_asks_for() {
    use Role::{Manager, Worker};
    let retire = |number| Step::Retire {
        node: id(number),
        raft_id: number,
    };
    let (one, two) = ((1, Manager, true), (2, Manager, true));
    for (nodes, now, expect, why) in [
        (vec![one, two], "1l 2v", vec![], "nothing to do"),
        (
            vec![one, (2, Manager, false)],
            "1l",
            vec![],
            "it has not announced itself",
        ),
        (vec![one, two], "1l", vec![Step::Add(2)], "announced"),
        (vec![one, two], "1l 2", vec![Step::Promote(2)], "a learner"),
        (
            vec![one, two],
            "1l 2-",
            vec![Step::Promote(2)],
            "tried until it answers",
        ),
        (
            vec![one, (2, Worker, true)],
            "1l 2v",
            vec![Step::Remove(2)],
            "demoted",
        ),
        (
            vec![one, (2, Worker, true)],
            "1l",
            vec![retire(2)],
            "demoted and removed",
        ),
        (
            vec![one],
            "1l 2v 3v-",
            vec![Step::Remove(3), Step::Remove(2)],
            "the silent one first",
        ),
        (
            vec![(1, Worker, true), two],
            "1l 2v",
            vec![Step::HandOver],
            "the leader itself",
        ),
        (
            vec![(1, Worker, true), two, (3, Manager, true)],
            "1l 2v",
            vec![Step::Add(3), Step::HandOver],
            "what can be done before",
        ),
    ] {
        assert_eq!(steps(&state(&nodes), &members(now)), expect, "{why}");
    }
}

#[test]
fn a_majority_of_those_left_must_answer() {
    for (now, removed, allowed) in [
        ("1l 2v 3v", 3, true),
        ("1l 2v 3v-", 3, true),
        ("1l 2v 3v-", 2, false),
        ("1l 2v", 2, true),
        ("1l 2", 2, true),
        ("1l 2", 1, true),
        ("1l 2v 3v 4v- 5v-", 3, false),
        ("1l 2v 3v 4v- 5v-", 4, true),
    ] {
        let refusal = refuse_lost_majority(&members(now), removed);
        assert_eq!(refusal.is_ok(), allowed, "{now} without {removed}: {refusal:?}");
    }
}

#[tokio::test]
async fn the_loop_ends_with_a_driver_that_led_to_its_end() {
    let leads = LeaderState {
        established: true,
        ..LeaderState::default()
    };
    let (handle, _) = Handle::left_over(state(&[]), leads);
    let ended = tokio::time::timeout(PATIENCE, Membership::new(handle).run());
    ended.await.expect("it goes round for ever");
}
