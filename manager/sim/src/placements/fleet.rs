//! A fleet of nodes that run a published service, so that each node must know every endpoint.
//!
//! Used to measure the managers' cost of a single change and of mass reconnection. Messages to nodes are
//! converted to their wire types and back. There is no network or disk, and the caller measures the time.

use super::PlacementBench;
use shoal_api::convert::{AssignmentsJoiner, split_assignments};
use shoal_core::{
    model::{NodeDescription, NodeId, PortMode, Protocol, PublishedPort, Task, TaskId, TaskState},
    plan::dispatcher::{Assignments, Position, TaskReport},
    store::{Event, StoreView},
};
use shoal_machine::{Input, Output};
use std::{collections::BTreeSet, error::Error, net::Ipv4Addr, ops::Range};

type FleetResult<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[derive(Debug)]
pub struct Fleet {
    cluster: PlacementBench,
    leader: usize,
    nodes: Vec<(NodeId, NodeDescription)>,
    /// The log position of the nodes' assignments when they lost their sessions. `missed` has the events
    /// since.
    held: Position,
    missed: Vec<Event>,
}

impl Fleet {
    /// Creates a fleet in which all tasks are running and all nodes have just lost their sessions.
    pub fn prepare(nodes: usize, tasks: u32) -> FleetResult<Self> {
        let cluster = PlacementBench::prepare(nodes)?;
        let leader = cluster.leader().ok_or("no leader")?;
        let view = cluster.machines[leader].view();
        let described = view.nodes().zip(1..).filter_map(|(node, number)| {
            let address = Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() + number).to_string();
            Some((
                node.id.clone(),
                NodeDescription {
                    address,
                    ..node.description.clone()?
                },
            ))
        });
        let mut fleet = Self {
            cluster,
            leader,
            nodes: described.collect(),
            held: Position::default(),
            missed: Vec::new(),
        };
        fleet.disconnect(0..nodes);
        let port = PublishedPort {
            target: 80,
            published: 8080,
            published_last: 0,
            protocol: Protocol::Tcp,
            mode: PortMode::Ingress,
            host_ip: None,
        };
        if fleet.cluster.place_with_ports("web", tasks, vec![port]) != usize::try_from(tasks)? {
            return Err(format!(
                "not all tasks were placed; refused: {:?}",
                fleet.cluster.last_error
            )
            .into());
        }
        let view = fleet.view();
        for number in 0..nodes {
            fleet.connect(number..number + 1);
            let tasks = view.tasks_on_node(&fleet.nodes[number].0);
            let reports = tasks.map(|task| report(task, TaskState::Running)).collect();
            fleet.send_reports(number, reports);
            fleet.disconnect(number..number + 1);
        }
        fleet.cluster.settle();
        fleet.cluster.collected = Some(Vec::new());
        fleet.held = Position::of(&fleet.view());
        Ok(fleet)
    }

    /// Opens sessions on the leader for the given nodes. All of this work runs in the managers' loops.
    pub fn connect(&mut self, numbers: Range<usize>) {
        for (node, description) in &self.nodes[numbers] {
            let node = node.clone();
            let description = Box::new(description.clone());
            self.cluster
                .inputs
                .push_back((self.leader, Input::SessionOpened { node, description }));
        }
        self.cluster.drain();
    }

    pub fn disconnect(&mut self, numbers: Range<usize>) {
        for (node, _) in &self.nodes[numbers] {
            let closed = Input::SessionClosed {
                node: node.clone(),
                goodbye: false,
            };
            self.cluster.inputs.push_back((self.leader, closed));
        }
        self.cluster.drain();
    }

    /// Makes a connected node report that one of its tasks has failed.
    pub fn fail_task(&mut self, number: usize) -> FleetResult<TaskId> {
        let view = self.view();
        let task = view
            .tasks_on_node(&self.nodes[number].0)
            .find(|task| task.status.state == TaskState::Running)
            .ok_or("the node runs no task")?;
        self.send_reports(number, vec![report(task, TaskState::Failed)]);
        Ok(task.id.clone())
    }

    /// Delivers all pending messages, such as the first ones of new sessions, and returns their count.
    pub fn catch_up(&mut self) -> FleetResult<usize> {
        let mut messages = 0;
        self.send_pending(|_, _| messages += 1)?;
        Ok(messages)
    }

    /// Delivers all pending messages and returns the number of nodes that learn of the endpoint's removal.
    pub fn deliver(&mut self, ended: &TaskId) -> FleetResult<usize> {
        let mut informed = BTreeSet::new();
        self.send_pending(|node, received| {
            if received.tables.endpoints.get(ended) == Some(&None) {
                informed.insert(node);
            }
        })?;
        Ok(informed.len())
    }

    /// Performs the session work that runs outside the manager's loop.
    fn send_pending(&mut self, mut receive: impl FnMut(NodeId, Assignments)) -> FleetResult<()> {
        for output in self.cluster.collected.replace(Vec::new()).unwrap_or_default() {
            let (node, sent) = match output {
                Output::Opening { node, opening } => (node, opening.since(self.held, &self.missed)),
                Output::Assignments { node, assignments } => (node, *assignments),
                Output::Events(events) => {
                    self.missed.extend(events);
                    continue;
                }
                _ => continue,
            };
            receive(node, wire_round_trip(sent)?);
        }
        Ok(())
    }

    fn send_reports(&mut self, number: usize, reports: Vec<TaskReport>) {
        let node = self.nodes[number].0.clone();
        self.cluster.inputs.push_back((
            self.leader,
            Input::Reports {
                node,
                sequence: 1,
                reports,
            },
        ));
        self.cluster.drain();
    }

    fn view(&self) -> StoreView {
        self.cluster.machines[self.leader].view()
    }
}

fn report(task: &Task, state: TaskState) -> TaskReport {
    let mut status = task.status.clone();
    status.state = state;
    TaskReport {
        task: task.id.clone(),
        status,
        wait: None,
    }
}

fn wire_round_trip(sent: Assignments) -> FleetResult<Assignments> {
    let mut joiner = AssignmentsJoiner::default();
    let mut received = None;
    for part in split_assignments(sent) {
        received = joiner.take(part)?;
    }
    Ok(received.ok_or("the last part is missing")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_receive_change_immediately_or_on_reconnect() {
        let mut fleet = Fleet::prepare(10, 30).unwrap();
        fleet.connect(0..4);
        assert_eq!(fleet.catch_up().unwrap(), 4, "one message for each session");
        let ended = fleet.fail_task(0).unwrap();
        assert_eq!(fleet.deliver(&ended).unwrap(), 4);
        fleet.connect(4..10);
        assert_eq!(fleet.deliver(&ended).unwrap(), 6);
    }
}
