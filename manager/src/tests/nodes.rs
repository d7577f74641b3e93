//! Tests of nodes that lose power, where the leader learns of them only through other members.

use super::lab::Lab;
use shoal_core::{
    model::{NodeId, NodeState},
    store::ENTRY_VERSION,
};
use shoal_machine::Input;

/// The node heartbeat period in ticks: 1 s.
const HEARTBEAT_TICKS: u32 = 20;

/// The time until a new leader marks a silent node as down: an election, plus the six heartbeat periods that
/// a node has to reach the new leader.
const FAILOVER_TICKS: u32 = 8 * HEARTBEAT_TICKS;

/// Nodes, each with a session on one member. There are five, so that two can fail.
struct Nodes(Vec<(u64, NodeId)>);

impl Nodes {
    fn new(lab: &mut Lab, members: [u64; 5]) -> Self {
        Self::sorted_by(lab, members, |_| ())
    }

    /// Orders the nodes by a key of their Raft ID.
    fn sorted_by<K: Ord>(lab: &mut Lab, members: [u64; 5], key: impl Fn(u64) -> K) -> Self {
        for number in 2..=5 {
            lab.announce(1, number, ENTRY_VERSION);
        }
        let view = lab.machine(1).view();
        let mut nodes = Vec::from_iter(view.nodes());
        nodes.sort_by_key(|node| key(node.manager.as_ref().unwrap().raft_id));
        let nodes = nodes.into_iter().map(|node| node.id.clone());
        let nodes = Self(members.into_iter().zip(nodes).collect());
        for (member, node) in &nodes.0 {
            let node = node.clone();
            let description = Box::default();
            lab.input(*member, Input::SessionOpened { node, description });
        }
        nodes
    }

    /// Advances time while the `alive` nodes send heartbeats.
    fn run_heartbeats(&self, lab: &mut Lab, alive: &[usize], periods: u32) {
        for _ in 0..periods {
            self.send_heartbeats(lab, alive);
            lab.tick(HEARTBEAT_TICKS);
        }
    }

    fn send_heartbeats(&self, lab: &mut Lab, alive: &[usize]) {
        for index in alive {
            let (member, node) = self.0[*index].clone();
            let applied_tables = None;
            lab.input(member, Input::Heartbeat { node, applied_tables });
        }
    }

    fn state(&self, lab: &Lab, member: u64, index: usize) -> NodeState {
        let view = lab.machine(member).view();
        view.node(&self.0[index].1).unwrap().status.state
    }
}

#[test]
fn down_node_stays_down_after_leader_change() {
    let mut lab = Lab::with_voters(3);
    let nodes = Nodes::new(&mut lab, [2, 2, 2, 3, 3]);
    nodes.run_heartbeats(&mut lab, &[0, 1, 2, 3, 4], 2);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Ready);
    // Node 0 goes silent, but its connection to member 2 stays open.
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 5);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Down);
    lab.kill(1);
    for _ in 0..8 {
        nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 1);
        assert_eq!(nodes.state(&lab, 2, 0), NodeState::Down);
    }
    assert!(lab.leader().is_some());
}

#[test]
fn node_that_dies_with_leader_is_marked_down() {
    let mut lab = Lab::with_voters(3);
    let nodes = Nodes::new(&mut lab, [1, 1, 2, 3, 3]);
    nodes.run_heartbeats(&mut lab, &[0, 1, 2, 3, 4], 2);
    lab.kill(1);
    nodes.run_heartbeats(&mut lab, &[2, 3, 4], FAILOVER_TICKS / HEARTBEAT_TICKS);
    for (index, expect) in [NodeState::Down, NodeState::Down, NodeState::Ready]
        .into_iter()
        .enumerate()
    {
        assert_eq!(nodes.state(&lab, 2, index), expect, "node {index}");
    }
}

/// Returns a cluster led by member 1, whose node has index 0 and the only session on that member.
fn with_leaders_node() -> (Lab, Nodes) {
    let mut lab = Lab::with_voters(3);
    let mut nodes = Nodes::new(&mut lab, [2; 5]);
    let view = lab.machine(1).view();
    let is_leader = |id: &NodeId| {
        view.node(id)
            .unwrap()
            .manager
            .as_ref()
            .is_some_and(|it| it.raft_id == 1)
    };
    nodes.0.sort_by_key(|(_, id)| !is_leader(id));
    let node = nodes.0[0].1.clone();
    let description = Box::default();
    nodes.0[0].0 = 1;
    lab.input(1, Input::SessionOpened { node, description });
    nodes.run_heartbeats(&mut lab, &[0, 1, 2, 3, 4], 4);
    (lab, nodes)
}

#[test]
fn dead_leaders_node_is_down_after_three_heartbeats() {
    let (mut lab, nodes) = with_leaders_node();
    lab.kill(1);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 2);
    lab.tick(HEARTBEAT_TICKS / 2);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Ready);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 1);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Down);
}

#[test]
fn restarted_leader_has_time_to_open_a_session() {
    let (mut lab, nodes) = with_leaders_node();
    lab.kill(1);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 2);
    lab.start(1);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 2);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Ready);
}

#[test]
fn leaders_node_keeps_its_grace_period_after_a_slow_election() {
    let (mut lab, nodes) = with_leaders_node();
    lab.cut.extend([1, 3]);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 3);
    lab.cut.remove(&3);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 5);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Ready);
    nodes.run_heartbeats(&mut lab, &[1, 2, 3, 4], 4);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Down);
}

#[test]
fn nodes_of_a_lagging_manager_are_not_marked_down() {
    for (lagging, unread, others) in [(1, 0, [1, 2, 3, 4]), (2, 1, [0, 2, 3, 4])] {
        let mut lab = Lab::with_voters(3);
        let nodes = Nodes::new(&mut lab, [1, 2, 3, 3, 3]);
        for _ in 0..10 {
            lab.input(lagging, Input::Lagging);
            nodes.run_heartbeats(&mut lab, &others, 1);
            assert_eq!(nodes.state(&lab, 3, unread), NodeState::Ready);
        }
        nodes.run_heartbeats(&mut lab, &others, 7);
        assert_eq!(
            nodes.state(&lab, 3, unread),
            NodeState::Down,
            "once the lag has ended"
        );
    }
}

/// Silences member 2 for some heartbeat periods, in which only the `alive` nodes send heartbeats.
fn silence_follower(lab: &mut Lab, nodes: &Nodes, alive: &[usize], is_host_up: bool, periods: u32) {
    lab.paused.insert(2);
    for _ in 0..periods {
        nodes.send_heartbeats(lab, alive);
        for _ in 0..HEARTBEAT_TICKS {
            lab.tick(1);
            for member in lab.machine(1).silent_members(lab.now()).into_keys() {
                if is_host_up {
                    lab.input(1, Input::HostAlive { member });
                }
            }
        }
    }
}

/// Returns a cluster in which node 0 is that of member 2.
fn with_followers_node(members: [u64; 5]) -> (Lab, Nodes) {
    let mut lab = Lab::with_voters(3);
    let nodes = Nodes::sorted_by(&mut lab, members, |member| member != 2);
    nodes.run_heartbeats(&mut lab, &[0, 1, 2, 3, 4], 4);
    (lab, nodes)
}

#[test]
fn the_silence_of_a_manager_counts_against_its_own_node_only_if_its_host_is_silent_too() {
    for session in [1, 2, 3] {
        for (is_host_up, state) in [(true, NodeState::Ready), (false, NodeState::Down)] {
            let (mut lab, nodes) = with_followers_node([session, 3, 3, 3, 1]);
            silence_follower(&mut lab, &nodes, &[1, 2, 3, 4], is_host_up, 4);
            assert_eq!(nodes.state(&lab, 1, 0), state, "{session}");
            silence_follower(&mut lab, &nodes, &[1, 2, 3, 4], is_host_up, 4);
            assert_eq!(nodes.state(&lab, 1, 0), NodeState::Down, "the wait has a limit");
        }
    }
}

#[test]
fn the_silence_of_a_manager_does_not_count_against_the_nodes_that_it_relays() {
    for is_host_up in [true, false] {
        // Node 1 loses its manager, and node 2, which has another manager, fails at the same time.
        let (mut lab, nodes) = with_followers_node([3, 2, 3, 3, 1]);
        let states = |lab: &Lab| [1, 2].map(|index| nodes.state(lab, 1, index));
        silence_follower(&mut lab, &nodes, &[0, 3, 4], is_host_up, 4);
        assert_eq!(states(&lab), [NodeState::Ready, NodeState::Down]);
        silence_follower(&mut lab, &nodes, &[0, 3, 4], is_host_up, 3);
        assert_eq!(states(&lab), [NodeState::Down; 2], "the wait has a limit");
    }
}
