//! What workers' sessions say to the leader, and what of it is written: nodes that come and go, reports.
//!
//! Heartbeats touch memory alone unless they bring a node back. Reports wait in a bounded queue and are
//! taken in the order in which they came.

use super::Draft;
use crate::{
    dispatcher::{Position, TaskReport, report},
    liveness::{Liveness, Verdicts},
    model::{Node, NodeDescription, NodeId, NodeState, Timestamp},
    node_identity,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// Reports that wait to be planned. Every task of the largest cluster that is tested could report once.
const MAX_QUEUED_REPORTS: usize = 100_000;

/// The entry format since which descriptions of nodes say which format their worker knows.
const MODEL_VERSIONS: u32 = 11;

/// The entry format since which descriptions of nodes have their volumes.
const VOLUMES: u32 = 5;
/// And that since which they have a key.
const KEYS: u32 = 9;
/// And that since which they have the key that a node uses next, and the ways to other nodes that are bad.
const NEXT_KEYS: u32 = 10;

/// The entry format since which descriptions of nodes have bind sources.
const HOST_PATHS: u32 = 12;

/// What a worker's session says.
#[derive(Clone, Debug)]
pub enum PlannerInput {
    /// A session opened, or its node described itself anew.
    Opened {
        node: NodeId,
        description: Box<NodeDescription>,
    },
    Heartbeat {
        node: NodeId,
        /// Up to where its network tables are in force; nodes of older versions do not say.
        in_force: Option<Position>,
    },
    /// The node stops on purpose. A session that merely breaks says nothing: its expiry decides.
    Goodbye { node: NodeId },
    Reports {
        node: NodeId,
        /// The caller's name for these, given back by `Plan::reports_taken`.
        ticket: u64,
        reports: Vec<TaskReport>,
    },
}

/// Why an input was not taken in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refuse {
    #[error("the node is not of this cluster")]
    UnknownNode,
    #[error("too many reports wait: {queued} of at most {MAX_QUEUED_REPORTS}")]
    Busy { queued: usize },
}

#[derive(Debug)]
struct Batch {
    node: NodeId,
    ticket: u64,
    reports: Vec<TaskReport>,
    /// How many of them are planned.
    planned: usize,
}

/// What became of a node.
#[derive(Clone, Debug)]
enum Turned {
    /// Back, as far as its heartbeat tells.
    Heard,
    Opened(Box<NodeDescription>),
    Left,
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    nodes: BTreeMap<NodeId, Turned>,
    /// What each node last said of itself to this leader.
    described: BTreeMap<NodeId, NodeDescription>,
    batches: VecDeque<Batch>,
    queued: usize,
    /// The entry format of the view last seen.
    version: u32,
}

/// Is the node one whose silence would be noticed?
pub(crate) fn is_watched(node: &Node) -> bool {
    node.description.is_some()
        && match node.status.state {
            NodeState::Ready | NodeState::Unknown => true,
            NodeState::Down => false,
        }
}

impl Sessions {
    pub(crate) fn has_work(&self) -> bool {
        !self.nodes.is_empty() || !self.batches.is_empty()
    }

    /// What nodes said of themselves may not have been written, nor the reports of a batch that is half
    /// planned: were only its rest planned again, its sender would hear that all of it is taken.
    pub(crate) fn say_again(&mut self, view: &StoreView) {
        if let Some(batch) = self.batches.front_mut() {
            batch.planned = 0;
        }
        self.describe_again(view);
    }

    fn describe_again(&mut self, view: &StoreView) {
        self.described.retain(|node, _| view.node(node).is_some());
        for (id, description) in &self.described {
            let stored = view.node(id).and_then(|node| node.description.as_ref());
            if stored != Some(description) {
                self.nodes
                    .entry(id.clone())
                    .or_insert_with(|| Turned::Opened(Box::new(description.clone())));
            }
        }
    }

    pub(crate) fn handle(
        &mut self,
        view: &StoreView,
        input: PlannerInput,
        liveness: &mut Liveness,
        now: Timestamp,
    ) -> Result<(), Refuse> {
        let period = super::heartbeat_period(view);
        let known = |node: &NodeId| view.node(node).ok_or(Refuse::UnknownNode);
        if self.version < view.version() {
            // The last manager was upgraded: what the older ones did not know can be written.
            self.describe_again(view);
        }
        self.version = view.version();
        match input {
            PlannerInput::Opened { node, description } => {
                known(&node)?;
                liveness.heard(&node, now, period);
                self.described.insert(node.clone(), (*description).clone());
                self.nodes.insert(node, Turned::Opened(description));
            }
            PlannerInput::Heartbeat { node, .. } => {
                let stored = known(&node)?;
                liveness.heard(&node, now, period);
                if stored.status.state != NodeState::Ready && stored.description.is_some() {
                    self.nodes.entry(node).or_insert(Turned::Heard);
                }
            }
            PlannerInput::Goodbye { node } => {
                known(&node)?;
                liveness.forget(&node);
                self.described.remove(&node);
                self.nodes.insert(node, Turned::Left);
            }
            PlannerInput::Reports {
                node,
                ticket,
                reports,
            } => {
                known(&node)?;
                if self.queued + reports.len() > MAX_QUEUED_REPORTS {
                    return Err(Refuse::Busy { queued: self.queued });
                }
                self.queued += reports.len();
                self.batches.push_back(Batch {
                    node,
                    ticket,
                    reports,
                    planned: 0,
                });
            }
        }
        Ok(())
    }

    /// Writes what sessions said; gives the nodes that changed, the tickets done and what it cost.
    pub(crate) fn write(&mut self, draft: &mut Draft<'_>, budget: usize) -> (Vec<NodeId>, Vec<u64>, usize) {
        let mut changed = Vec::new();
        for (id, turned) in std::mem::take(&mut self.nodes) {
            if turn_node(draft, &id, turned) {
                changed.push(id.clone());
            }
            self.hand_over_address(draft, &id, &mut changed);
        }
        self.retry_claims(draft, &mut changed);
        let (mut taken, mut used) = (Vec::new(), changed.len());
        while used < budget {
            let Some(batch) = self.batches.front_mut() else {
                break;
            };
            if let Some(next) = batch.reports.get(batch.planned) {
                batch.planned += 1;
                used += 1;
                // One that changes nothing is late, repeated or another's; its sender has nothing to do.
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

    /// Writes which nodes are down or silent; gives those that changed.
    pub(crate) fn write_verdicts(&mut self, draft: &mut Draft<'_>, verdicts: &Verdicts) -> Vec<NodeId> {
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

    /// Gives ready nodes the host names and addresses that they were denied, if one of the `changed` nodes has released them.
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
            if turn_node(draft, &id, Turned::Opened(Box::new(claimed))) {
                changed.push(id.clone());
                self.hand_over_address(draft, &id, changed);
            }
        }
    }

    /// A machine that leaves and joins again is another node at the same address. The one that it was, or whoever had the
    /// address before, is not reached there any more.
    fn hand_over_address(&mut self, draft: &mut Draft<'_>, id: &NodeId, changed: &mut Vec<NodeId>) {
        let Some(address) = draft.view().node(id).and_then(|node| address(node)) else {
            return;
        };
        let at_it = |node: &&Arc<Node>| self::address(node) == Some(address);
        let (gone, there): (Vec<_>, Vec<_>) = draft
            .view()
            .nodes()
            .filter(at_it)
            .cloned()
            .partition(|node| node.status.state == NodeState::Down);
        if there.is_empty() {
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

/// Where other nodes reach it.
fn address(node: &Node) -> Option<&str> {
    let described = node.description.as_ref()?;
    Some(described.address.as_str()).filter(|address| !address.is_empty())
}

fn turn_node(draft: &mut Draft<'_>, id: &NodeId, turned: Turned) -> bool {
    let (state, message) = match &turned {
        Turned::Heard | Turned::Opened(_) => (NodeState::Ready, ""),
        Turned::Left => (NodeState::Down, "the node was stopped"),
    };
    let Turned::Opened(mut description) = turned else {
        return set_state(draft, id, state, message);
    };
    // Before the state changes: a node that was down holds neither its name nor its address.
    node_identity::resolve(draft.view(), id, &mut description);
    let moved = set_state(draft, id, state, message);
    if draft.view().version() < MODEL_VERSIONS {
        description.model_version = 0;
    }
    if draft.view().version() < HOST_PATHS {
        description.host_paths.clear();
    }
    if draft.view().version() < VOLUMES {
        description.volumes.clear();
    }
    if draft.view().version() < KEYS {
        description.encryption = None;
    }
    if draft.view().version() < NEXT_KEYS {
        description.paths.clear();
        if let Some(encryption) = &mut description.encryption {
            encryption.next_key = None;
        }
    }
    let Some(node) = draft.view().node(id) else {
        return moved;
    };
    if node.description.as_ref() == Some(&*description) {
        return moved;
    }
    let next = Node {
        description: Some(*description),
        ..Node::clone(node)
    };
    draft.put_node(next);
    true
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
    next.status.at = draft.now;
    next.status.since = draft.wall;
    draft.put_node(next);
    true
}
