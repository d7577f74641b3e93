//! Nodes whose power is gone, and a leader that knows of them only what the other members say.

use super::lab::Lab;
use shoal_core::{
    model::{NodeId, NodeState},
    store::ENTRY_VERSION,
};
use shoal_machine::Input;

/// Between two heartbeats of a node: 1 s.
const PERIOD: u32 = 20;

/// An election, and the six heartbeats that a node has to come back to a new leader.
const NEW_LEADER: u32 = 8 * PERIOD;

/// Nodes in session with a member each. Five, so that there are enough to do without two.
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

    /// Time passes, and these nodes are heard.
    fn live(&self, lab: &mut Lab, alive: &[usize], periods: u32) {
        for _ in 0..periods {
            for index in alive {
                let (member, node) = self.0[*index].clone();
                lab.input(member, Input::Heartbeat { node, in_force: None });
            }
            lab.tick(PERIOD);
        }
    }

    fn state(&self, lab: &Lab, member: u64, index: usize) -> NodeState {
        let view = lab.machine(member).view();
        view.node(&self.0[index].1).unwrap().status.state
    }
}

#[test]
fn a_node_that_was_down_is_not_up_again_for_the_next_leader() {
    let mut lab = Lab::grown(3);
    let nodes = Nodes::new(&mut lab, [2, 2, 2, 3, 3]);
    nodes.live(&mut lab, &[0, 1, 2, 3, 4], 2);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Ready);
    // Its connection to member 2 stays open: nobody closed it.
    nodes.live(&mut lab, &[1, 2, 3, 4], 5);
    assert_eq!(nodes.state(&lab, 2, 0), NodeState::Down);
    lab.kill(1);
    for _ in 0..8 {
        nodes.live(&mut lab, &[1, 2, 3, 4], 1);
        assert_eq!(nodes.state(&lab, 2, 0), NodeState::Down);
    }
    assert!(lab.leader().is_some());
}

#[test]
fn a_node_that_dies_with_the_leader_is_down_soon() {
    let mut lab = Lab::grown(3);
    let nodes = Nodes::new(&mut lab, [1, 1, 2, 3, 3]);
    nodes.live(&mut lab, &[0, 1, 2, 3, 4], 2);
    lab.kill(1);
    nodes.live(&mut lab, &[2, 3, 4], NEW_LEADER / PERIOD);
    for (index, expect) in [NodeState::Down, NodeState::Down, NodeState::Ready]
        .into_iter()
        .enumerate()
    {
        assert_eq!(nodes.state(&lab, 2, index), expect, "node {index}");
    }
}
