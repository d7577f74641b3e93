//! Processes the leader's input from worker sessions: node state changes and task reports.
//!
//! A heartbeat changes only memory, unless it brings a node back to ready. Reports wait in a bounded queue
//! and are processed in arrival order.

use crate::{
    data::volumes::identity,
    model::{Node, NodeDescription, NodeId, NodeState, Timestamp},
    plan::{
        dependencies::completion,
        dispatcher::{Position, TaskReport, report},
        draft::Draft,
        liveness::{Liveness, LivenessVerdicts, heartbeat_period},
        orchestrator::adoption,
        upgrade,
    },
    store::{StoreView, node_identity},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// Maximum number of queued reports: one for every task of the largest tested cluster.
const MAX_QUEUED_REPORTS: usize = 100_000;

/// An input from a worker's session.
#[derive(Clone, Debug)]
pub enum PlannerInput {
    /// A session opened, or its node sent a new description.
    Opened {
        node: NodeId,
        description: Box<NodeDescription>,
    },
    Heartbeat {
        node: NodeId,
        /// The version of the cluster's network state that the node has applied, if it knows that.
        applied_tables: Option<Position>,
    },
    /// The node is shutting down cleanly. A session that merely breaks produces no input: the node is marked
    /// down when its heartbeats time out.
    Goodbye { node: NodeId },
    /// The previous leader's node sent its last Raft message this long ago.
    Predecessor {
        node: NodeId,
        silence: std::time::Duration,
    },
    /// The node's heartbeats pass through a manager that is silent. Only this much of its silence is known to be its own.
    Delayed {
        node: NodeId,
        silence: std::time::Duration,
    },
    Reports {
        node: NodeId,
        /// The caller's id for this batch, returned in `Plan::reports_taken`.
        ticket: u64,
        reports: Vec<TaskReport>,
    },
}

/// Why the planner rejected an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlannerInputError {
    #[error("the node is not a member of this cluster")]
    UnknownNode,
    #[error("too many queued reports: {queued} of at most {MAX_QUEUED_REPORTS}")]
    Busy { queued: usize },
}

#[derive(Debug)]
struct ReportBatch {
    node: NodeId,
    ticket: u64,
    reports: Vec<TaskReport>,
    /// Number of reports already planned.
    planned: usize,
}

/// A pending change of a node's state.
#[derive(Clone, Debug)]
enum NodeTransition {
    /// A heartbeat arrived from a node that is not ready.
    Heartbeat,
    Opened(Box<NodeDescription>),
    Left,
}

#[derive(Debug, Default)]
pub(crate) struct SessionInputs {
    nodes: BTreeMap<NodeId, NodeTransition>,
    /// The latest description that each node sent to this leader.
    described: BTreeMap<NodeId, NodeDescription>,
    batches: VecDeque<ReportBatch>,
    queued: usize,
    /// The Raft log entry format of the store when the last input was handled.
    version: u32,
}

/// Returns whether the node's heartbeats are tracked.
pub(crate) fn is_watched(node: &Node) -> bool {
    node.description.is_some()
        && match node.status.state {
            NodeState::Ready | NodeState::Unknown => true,
            NodeState::Down => false,
        }
}

impl SessionInputs {
    pub(crate) fn has_work(&self) -> bool {
        !self.nodes.is_empty() || !self.batches.is_empty()
    }

    /// Queues input again whose changes may not have been committed: node descriptions, and a partly planned
    /// batch of reports. That batch starts over, because planning only its remainder would acknowledge
    /// reports that were never stored.
    pub(crate) fn requeue(&mut self, view: &StoreView) {
        if let Some(batch) = self.batches.front_mut() {
            batch.planned = 0;
        }
        self.requeue_descriptions(view);
    }

    fn requeue_descriptions(&mut self, view: &StoreView) {
        self.described.retain(|node, _| view.node(node).is_some());
        for (id, description) in &self.described {
            let Some(node) = view.node(id) else { continue };
            if described_node(view, node, description.clone(), view.now()) != **node {
                self.nodes
                    .entry(id.clone())
                    .or_insert_with(|| NodeTransition::Opened(Box::new(description.clone())));
            }
        }
    }

    pub(crate) fn handle(
        &mut self,
        view: &StoreView,
        input: PlannerInput,
        liveness: &mut Liveness,
        now: Timestamp,
    ) -> Result<(), PlannerInputError> {
        let period = heartbeat_period(view);
        let known = |node: &NodeId| view.node(node).ok_or(PlannerInputError::UnknownNode);
        if self.version < view.version() {
            // The format has changed, so newer description fields can now be stored.
            self.requeue_descriptions(view);
        }
        self.version = view.version();
        match input {
            PlannerInput::Opened { node, description } => {
                known(&node)?;
                liveness.heartbeat(&node, now, period);
                self.described.insert(node.clone(), (*description).clone());
                self.nodes.insert(node, NodeTransition::Opened(description));
            }
            PlannerInput::Heartbeat { node, .. } => {
                let stored = known(&node)?;
                liveness.heartbeat(&node, now, period);
                let unstamped = stored
                    .description
                    .as_ref()
                    .filter(|stored| upgrade::lacks_stamp(view, stored));
                if let Some(description) = unstamped {
                    // The announcement of a session to a new leader can be lost, and an unchanged description is not resent.
                    let transition = NodeTransition::Opened(Box::new(description.clone()));
                    self.nodes.entry(node).or_insert(transition);
                } else if stored.status.state != NodeState::Ready && stored.description.is_some() {
                    self.nodes.entry(node).or_insert(NodeTransition::Heartbeat);
                }
            }
            PlannerInput::Predecessor { node, silence } => liveness.heard_before(&node, now, silence, period),
            PlannerInput::Delayed { node, silence } => liveness.postpone(&node, now, silence, period),
            PlannerInput::Goodbye { node } => {
                known(&node)?;
                liveness.forget(&node);
                self.described.remove(&node);
                self.nodes.insert(node, NodeTransition::Left);
            }
            PlannerInput::Reports {
                node,
                ticket,
                reports,
            } => {
                known(&node)?;
                if self.queued + reports.len() > MAX_QUEUED_REPORTS {
                    return Err(PlannerInputError::Busy { queued: self.queued });
                }
                self.queued += reports.len();
                self.batches.push_back(ReportBatch {
                    node,
                    ticket,
                    reports,
                    planned: 0,
                });
            }
        }
        Ok(())
    }

    /// Writes the queued node changes and task reports into the draft. Returns the changed nodes, the tickets
    /// of the completed report batches, and how much of `budget` was used.
    pub(crate) fn write(&mut self, draft: &mut Draft<'_>, budget: usize) -> (Vec<NodeId>, Vec<u64>, usize) {
        let mut changed = Vec::new();
        let mut used = 0;
        while used < budget
            && let Some((id, transition)) = self.nodes.pop_first()
        {
            used += 1;
            if apply_transition(draft, &id, transition) {
                changed.push(id.clone());
            }
            self.hand_over_address(draft, &id, &mut changed);
        }
        self.retry_claims(draft, &mut changed);
        let mut taken = Vec::new();
        while used < budget {
            let Some(batch) = self.batches.front_mut() else {
                break;
            };
            if let Some(next) = batch.reports.get(batch.planned) {
                batch.planned += 1;
                used += 1;
                adoption::confirm(draft, &batch.node, next);
                // An ignored report is late, duplicate or for another node's task. Its sender need not know.
                if let Ok(task) = report::apply(draft.view(), &batch.node, next, draft.now) {
                    draft.put_task(task);
                }
            }
            if batch.planned == batch.reports.len() {
                self.queued -= batch.reports.len();
                taken.push(batch.ticket);
                self.batches.pop_front();
            }
        }
        (changed, taken, used)
    }

    /// Marks nodes as down or unknown, and returns those that changed.
    pub(crate) fn write_verdicts(
        &mut self,
        draft: &mut Draft<'_>,
        verdicts: &LivenessVerdicts,
    ) -> Vec<NodeId> {
        let mut changed = Vec::new();
        for id in &verdicts.down {
            if set_state(draft, id, NodeState::Down, "three heartbeats were missed") {
                changed.push(id.clone());
            }
        }
        let (late, total) = verdicts.paused.unwrap_or_default();
        let message = format!("silent, as are {late} of {total} nodes: evictions are paused");
        for id in &verdicts.silent {
            if set_state(draft, id, NodeState::Unknown, &message) {
                changed.push(id.clone());
            }
        }
        for id in &verdicts.down {
            self.hand_over_address(draft, id, &mut changed);
        }
        self.retry_claims(draft, &mut changed);
        changed
    }

    /// Retries the description of each ready node that was denied its host name or address because another
    /// node had it. Runs only if some node has changed, which may have released the name or address.
    fn retry_claims(&mut self, draft: &mut Draft<'_>, changed: &mut Vec<NodeId>) {
        if changed.is_empty() {
            return;
        }
        let is_denied = |(id, claimed): &(&NodeId, &NodeDescription)| {
            let node = draft
                .view()
                .node(id)
                .filter(|node| node.status.state == NodeState::Ready);
            let stored = node.and_then(|node| node.description.as_ref());
            stored.is_some_and(|it| it.address != claimed.address || it.hostname != claimed.hostname)
        };
        let denied = self.described.iter().filter(is_denied);
        let denied: Vec<_> = denied
            .map(|(id, claimed)| (id.clone(), claimed.clone()))
            .collect();
        for (id, claimed) in denied {
            if apply_transition(draft, &id, NodeTransition::Opened(Box::new(claimed))) {
                changed.push(id.clone());
                self.hand_over_address(draft, &id, changed);
            }
        }
    }

    /// If node `id`'s address belongs both to a down node and to one that is not down, clears it from the
    /// down node. This happens when a machine leaves and rejoins as a new node, or inherits another's
    /// address.
    fn hand_over_address(&mut self, draft: &mut Draft<'_>, id: &NodeId, changed: &mut Vec<NodeId>) {
        let Some(address) = draft.view().node(id).and_then(|node| address(node)) else {
            return;
        };
        let has_address = |node: &&Arc<Node>| self::address(node) == Some(address);
        let (gone, live): (Vec<_>, Vec<_>) = draft
            .view()
            .nodes_known_as(address)
            .filter(has_address)
            .cloned()
            .partition(|node| node.status.state == NodeState::Down);
        if live.is_empty() {
            return;
        }
        for node in gone {
            let mut next = Node::clone(&node);
            if let Some(description) = &mut next.description {
                description.address.clear();
                description.encryption = None;
            }
            self.described.remove(&node.id);
            changed.push(node.id.clone());
            draft.put_node(next);
        }
    }
}

/// Returns the node's advertised address.
fn address(node: &Node) -> Option<&str> {
    let described = node.description.as_ref()?;
    Some(described.address.as_str()).filter(|address| !address.is_empty())
}

fn apply_transition(draft: &mut Draft<'_>, id: &NodeId, transition: NodeTransition) -> bool {
    let (state, message) = match &transition {
        NodeTransition::Heartbeat | NodeTransition::Opened(_) => (NodeState::Ready, ""),
        NodeTransition::Left => (NodeState::Down, "the node was stopped"),
    };
    let NodeTransition::Opened(mut description) = transition else {
        return set_state(draft, id, state, message);
    };
    // Resolve host name and address conflicts before marking the node ready: a node that was down has no
    // claim to its old name or address.
    node_identity::resolve(draft.view(), id, &mut description);
    let moved = set_state(draft, id, state, message);
    let Some(node) = draft.view().node(id).cloned() else {
        return moved;
    };
    let next = described_node(draft.view(), &node, *description, draft.now);
    let is_changed = draft.put_node(next);
    for revision in completion::identify_data(draft.view(), &node) {
        draft.put_revision(revision);
    }
    is_changed || moved
}

/// Returns the node with the description that results from its report.
fn described_node(view: &StoreView, node: &Node, mut reported: NodeDescription, now: Timestamp) -> Node {
    identity::merge(node.description.as_ref(), &mut reported);
    identity::inherit_writers(view, node, &mut reported);
    upgrade::stamp(view, node.description.as_ref(), &mut reported, now);
    let conditions = reported
        .conditions
        .iter()
        .map(|it| it.problem(&reported.hostname));
    reported.problems.splice(0..0, conditions);
    Node {
        description: Some(reported),
        ..node.clone()
    }
}

pub(super) fn set_state(draft: &mut Draft<'_>, id: &NodeId, state: NodeState, message: &str) -> bool {
    let Some(node) = draft.view().node(id) else {
        return false;
    };
    if node.status.state == state {
        return false;
    }
    let mut next = Node::clone(node);
    next.status.state = state;
    next.status.message = message.to_owned();
    next.status.awaits_managers = false;
    next.status.at = draft.now;
    next.status.since = draft.wall;
    draft.put_node(next);
    true
}
