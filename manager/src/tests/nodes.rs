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
        for number in 2..=5 {
            lab.announce(1, number, ENTRY_VERSION);
        }
        let view = lab.machine(1).view();
        let nodes: Vec<NodeId> = view.nodes().map(|node| node.id.clone()).collect();
        let nodes = Self(members.into_iter().zip(nodes).collect());
        for (member, node) in &nodes.0 {
            let (node, description) = (node.clone(), Box::default());
            lab.input(*member, Input::SessionOpened { node, description });
        }
        nodes
    }

    /// Advances time while the `alive` nodes send heartbeats.
    fn run_heartbeats(&self, lab: &mut Lab, alive: &[usize], periods: u32) {
        for _ in 0..periods {
            for index in alive {
                let (member, node) = self.0[*index].clone();
                lab.input(
                    member,
                    Input::Heartbeat {
                        node,
                        applied_tables: None,
                    },
                );
            }
            lab.tick(HEARTBEAT_TICKS);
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
    let (node, description) = (nodes.0[0].1.clone(), Box::default());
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

/// Pauses member 2 for some heartbeat periods. Meanwhile its host answers every probe, and only nodes 3 and 4 send heartbeats.
fn stall_relay(lab: &mut Lab, nodes: &Nodes, periods: u32) {
    lab.paused.insert(2);
    for _ in 0..periods {
        for (member, node) in nodes.0[3..].iter().cloned() {
            lab.input(
                member,
                Input::Heartbeat {
                    node,
                    applied_tables: None,
                },
            );
        }
        for _ in 0..HEARTBEAT_TICKS {
            lab.tick(1);
            for member in lab.machine(1).silent_members(lab.now()).into_keys() {
                lab.input(1, Input::HostAlive { member });
            }
        }
    }
}

#[test]
fn the_stall_of_a_manager_does_not_count_against_its_nodes() {
    let mut lab = Lab::with_voters(3);
    let nodes = Nodes::new(&mut lab, [2, 2, 3, 3, 1]);
    // Node 1 fails before the stall, and node 2, which has another manager, during it.
    nodes.run_heartbeats(&mut lab, &[0, 2, 3, 4], 4);
    stall_relay(&mut lab, &nodes, 4);
    let states = |lab: &Lab| [0, 1, 2].map(|index| nodes.state(lab, 1, index));
    assert_eq!(states(&lab), [NodeState::Ready, NodeState::Down, NodeState::Down]);
    stall_relay(&mut lab, &nodes, 3);
    assert_eq!(states(&lab), [NodeState::Down; 3], "the wait has a limit");
}
