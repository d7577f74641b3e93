//! Tests of the membership reconciler's steps.

use super::{steps::MembershipStep, *};
use crate::{driver::LeaderState, testing::TEST_TIMEOUT};
use shoal_core::{
    model::{
        Availability, IdGen, Labels, ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus,
        Role, Timestamp, WallTime,
    },
    store::{ApplyOutcome, Entry, Store, StoreView},
};
use shoal_machine::MemberProgress;

/// Builds a state from (number, role, announced). An announced node's Raft id is its number.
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
            avoided: false,
            awaits_managers: false,
        },
        manager: announced.then(|| ManagerStatus {
            raft_id: *number,
            address: format!("{number}:1"),
            entry_version: 3,
        }),
        key_digest: None,
        root_step: 0,
    };
    let entry = Entry {
        min_version: 1,
        term: 1,
        changes: nodes.iter().map(|spec| node(spec).into()).collect(),
        ..Entry::default()
    };
    let mut store = Store::new();
    assert!(matches!(store.apply(1, 1, entry), ApplyOutcome::Applied(_)));
    store.snapshot()
}

fn id(number: u64) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(number))
}

/// Parses members: a number, followed by `l` for leader, `v` for voter and `-` for unresponsive.
fn members(text: &str) -> Vec<MemberProgress> {
    let member = |word: &str| MemberProgress {
        raft_id: word[..1].parse().unwrap(),
        is_voter: word.contains(['v', 'l']),
        is_leader: word.contains('l'),
        acknowledged: 1,
        is_responsive: !word.contains('-'),
        round_trip: None,
    };
    text.split(' ').map(member).collect()
}

#[test]
fn plans_steps_towards_desired_membership() {
    use Role::{Manager, Worker};
    let retire = |number| MembershipStep::Retire {
        node: id(number),
        raft_id: number,
    };
    let one = (1, Manager, true);
    let two = (2, Manager, true);
    for (nodes, current, expect, case) in [
        (vec![one, two], "1l 2v", vec![], "nothing to do"),
        (
            vec![one, (2, Manager, false)],
            "1l",
            vec![],
            "it has not announced itself",
        ),
        (vec![one, two], "1l", vec![MembershipStep::Add(2)], "announced"),
        (
            vec![one, two],
            "1l 2",
            vec![MembershipStep::Promote(2)],
            "a learner",
        ),
        (
            vec![one, two],
            "1l 2-",
            vec![MembershipStep::Promote(2)],
            "tried until it answers",
        ),
        (
            vec![one, (2, Worker, true)],
            "1l 2v",
            vec![MembershipStep::Remove(2)],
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
            vec![MembershipStep::Remove(3), MembershipStep::Remove(2)],
            "the silent one first",
        ),
        (
            vec![(1, Worker, true), two],
            "1l 2v",
            vec![MembershipStep::HandOver],
            "the leader itself",
        ),
        (
            vec![(1, Worker, true), two, (3, Manager, true)],
            "1l 2v",
            vec![MembershipStep::Add(3), MembershipStep::HandOver],
            "other steps come before the handover",
        ),
    ] {
        assert_eq!(plan_steps(&state(&nodes), &members(current)), expect, "{case}");
    }
}

#[test]
fn removal_requires_remaining_quorum() {
    for (current, removed, allowed) in [
        ("1l 2v 3v", 3, true),
        ("1l 2v 3v-", 3, true),
        ("1l 2v 3v-", 2, false),
        ("1l 2v", 2, true),
        ("1l 2", 2, true),
        ("1l 2", 1, true),
        ("1l 2v 3v 4v- 5v-", 3, false),
        ("1l 2v 3v 4v- 5v-", 4, true),
    ] {
        let result = check_quorum_after_removal(&members(current), removed);
        assert_eq!(result.is_ok(), allowed, "{current} without {removed}: {result:?}");
    }
}

#[tokio::test]
async fn loop_exits_when_driver_stops_as_leader() {
    let leader_state = LeaderState {
        established: true,
        ..LeaderState::default()
    };
    let (handle, _) = DriverHandle::stopped(state(&[]), leader_state);
    let ended = tokio::time::timeout(
        TEST_TIMEOUT,
        crate::leader::supervise(&handle.clone(), MembershipReconciler::new(handle)),
    );
    ended.await.expect("the loop did not exit");
}
