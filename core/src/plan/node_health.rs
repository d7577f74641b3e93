//! Decides which nodes are avoided because of their conditions, and which of their tasks move.
//!
//! Nodes report conditions at once. The leader avoids a node once a condition has lasted, provided that a healthy node
//! could take over. A node that relapses must stay healthy for longer each time, so that it does not keep attracting tasks.

use crate::{
    data::volumes,
    model::{
        MountSource, Node, NodeCondition, NodeId, NodeState, Service, Task, TaskState, Timestamp, constraint,
    },
    plan::{
        draft::Draft,
        liveness::GRACE_PERIODS,
        orchestrator::{drain, sharing, tasks::is_live},
    },
    store::StoreView,
};
use std::{collections::BTreeMap, time::Duration};

/// How long a condition must last, and how long a node must be healthy after its first one.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Each relapse multiplies the time to recover, up to a limit. A node that stays healthy for that limit starts afresh.
const RELAPSE_FACTOR: u32 = 6;
const MAX_RECOVERY: Duration = Duration::from_secs(30 * 60);

/// The leader's memory of the nodes that have, or recently had, a condition. A new leader starts their times again.
#[derive(Debug, Default)]
pub(crate) struct NodeHealth {
    nodes: BTreeMap<NodeId, History>,
    deadline: Option<Timestamp>,
}

#[derive(Debug, Default)]
struct History {
    /// Whether the node has a condition, and since when that is so.
    state: Option<(bool, Timestamp)>,
    /// How long the node must be healthy to get tasks again.
    recovery: Duration,
}

impl NodeHealth {
    /// Records that a node has changed or is gone.
    pub(crate) fn node_changed(&mut self, view: &StoreView, id: &NodeId) {
        if view
            .node(id)
            .is_some_and(|node| node.status.avoided || has_condition(node))
        {
            self.nodes.entry(id.clone()).or_default();
        }
        self.wake(view);
    }

    /// Makes the next turn examine the avoided nodes, whose evictions depend on other nodes and services.
    pub(crate) fn wake(&mut self, view: &StoreView) {
        self.deadline = (!self.nodes.is_empty()).then(|| view.now());
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.deadline
    }

    /// Updates `NodeStatus::avoided` if that is due. Returns the nodes whose tasks must be examined.
    pub(crate) fn reconcile(&mut self, draft: &mut Draft<'_>, heartbeat: Duration) -> Vec<NodeId> {
        let now = draft.now;
        if self
            .deadline
            .take_if(|at| *at <= now.max(draft.view().now()))
            .is_none()
        {
            return Vec::new();
        }
        // The last peer of a node that has lost power sees a dead data path until that node is down.
        let settle = SETTLE_TIME.max(heartbeat.saturating_mul(GRACE_PERIODS + 1));
        let has_refuge = draft.view().nodes().any(|node| is_refuge(node));
        let mut affected = Vec::new();
        let mut deadlines = Vec::new();
        self.nodes.retain(|id, history| {
            let Some(node) = draft.view().node(id).cloned() else {
                return false;
            };
            let is_sick = has_condition(&node);
            let since = history.observe(is_sick, now);
            let due = since.after(if is_sick {
                settle
            } else {
                history.recovery.max(SETTLE_TIME)
            });
            let verdict = if due <= now { is_sick } else { node.status.avoided };
            let avoided = verdict && has_refuge && node.status.state == NodeState::Ready;
            deadlines.extend((due > now).then_some(due));
            affected.extend((avoided || node.status.avoided).then(|| id.clone()));
            if avoided != node.status.avoided {
                if avoided {
                    history.recovery = (history.recovery * RELAPSE_FACTOR).clamp(SETTLE_TIME, MAX_RECOVERY);
                } else {
                    // The node may now be a refuge for the tasks of others.
                    deadlines.push(now.after(Duration::from_millis(1)));
                }
                let mut next = Node::clone(&node);
                // The rebalancer counts a node's uptime from `at`.
                (next.status.avoided, next.status.at) = (avoided, now);
                draft.put_node(next);
            }
            is_sick || now.since(since) <= MAX_RECOVERY
        });
        self.deadline = deadlines.into_iter().min();
        affected
    }
}

impl History {
    /// Returns since when the node has been in this state.
    fn observe(&mut self, is_sick: bool, now: Timestamp) -> Timestamp {
        let ended = self.state.take_if(|(was_sick, _)| *was_sick != is_sick);
        if is_sick && ended.is_some_and(|(_, since)| now.since(since) > MAX_RECOVERY) {
            self.recovery = Duration::ZERO;
        }
        self.state.get_or_insert((is_sick, now)).1
    }
}

/// Returns whether the task should leave its node, because that is avoided and a healthy one meets its constraints.
pub(crate) fn evicts(view: &StoreView, node: &Node, task: &Task) -> bool {
    node.status.avoided
        // It would fill the next disk too, and free this one before anybody is alerted.
        && node.description.as_ref().is_none_or(|own| own.filling_service.as_ref() != Some(&task.service))
        && is_stateless(view, task)
        // Services that must be near the task may have data on this node.
        && view.service(&task.service).is_some_and(|it| !has_tied_data(view, it))
        && view.revision(&task.revision_key()).is_some_and(|revision| {
            let constraints = constraint::parse_all(&revision.task.placement.constraints);
            view.nodes().any(|other| is_refuge(other) && constraints.iter().all(|it| it.matches(other)))
        })
}

/// Returns whether nothing should wait for the task to stop, because its node's disk keeps the node from confirming that.
/// A task with data is always awaited, so that the data never has two writers.
pub(crate) fn is_abandoned(view: &StoreView, node: &Node, task: &Task) -> bool {
    let is_silent = |condition| match condition {
        NodeCondition::DiskFailed | NodeCondition::DiskFrozen => true,
        // The node still stops the tasks that it has accepted.
        NodeCondition::DiskFull => task.status.state == TaskState::Assigned,
        NodeCondition::DataPathDead => false,
    };
    node.status.avoided && !is_live(task) && node.conditions().any(is_silent) && is_stateless(view, task)
}

/// Returns whether the task is a replica without data, shared storage or a static address.
fn is_stateless(view: &StoreView, task: &Task) -> bool {
    let Some(revision) = view.revision(&task.revision_key()) else {
        return false;
    };
    let container = &revision.task.container;
    let mut writable = container.mounts.iter().filter(|mount| !mount.read_only);
    view.service(&task.service)
        .is_none_or(|it| drain::is_movable(it) && it.endpoint.reserved.is_empty())
        && !volumes::has_data(view, &task.service, container)
        && !writable.any(|mount| {
            matches!(
                mount.source,
                MountSource::Volume { name: Some(_), .. } | MountSource::Bind { .. }
            )
        })
}

fn has_tied_data(view: &StoreView, service: &Service) -> bool {
    let name = &service.spec.name;
    let mut near = view
        .services_with_affinity_to(name)
        .filter(|it| it.spec.automation.affinity.near.contains(name));
    near.any(|it| volumes::has_data(view, &it.id, &it.spec.task.container))
        || !sharing::data_followers(view, service).is_empty()
}

fn has_condition(node: &Node) -> bool {
    node.conditions().next().is_some()
}

fn is_refuge(node: &Node) -> bool {
    node.is_active() && !has_condition(node)
}
