//! Places tasks where their data is, and holds them back while that node does not take them.
//!
//! `crate::volumes` decides which nodes have a task's data.

use super::{
    Demand, Scheduler, assign, filter,
    filter::Filter,
    hold_back,
    table::{Entry, NodeTable},
};
use crate::{
    constraint,
    model::{Availability, Node, NodeId, NodeState, RevisionKey, Task, TaskId, Timestamp, WaitCode},
    planner::Draft,
    store::StoreView,
    volumes::{self, Home},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A node tells of a new volume within this time: until then the node of the last task stands for it.
const TOLD_WITHIN: Duration = Duration::from_secs(10);

/// Tasks with volumes that found no node. What binds them may change with any task of their stack, so that they are looked
/// at whenever anything changed.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    tasks: BTreeMap<RevisionKey, BTreeSet<TaskId>>,
    /// A service changed, and with it what it shares.
    pub(super) again: bool,
}

impl Waiting {
    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn add(&mut self, task: &Task) {
        let tasks = self.tasks.entry(task.revision_key()).or_default();
        tasks.insert(task.id.clone());
    }

    pub(super) fn forget(&mut self, task: &Task) {
        super::remove(&mut self.tasks, &task.revision_key(), &task.id);
    }

    pub(super) fn take(&mut self) -> BTreeMap<RevisionKey, BTreeSet<TaskId>> {
        self.again = false;
        std::mem::take(&mut self.tasks)
    }
}

/// What the volumes of a task say of its node.
enum Choice {
    Node(NodeId),
    Wait(String),
    /// Nothing: any node will do.
    Any,
}

impl Scheduler {
    /// Places a task where its volumes are, or lets it wait for that node. False if any node will do.
    pub(super) fn run_by_volumes(&mut self, draft: &mut Draft<'_>, task: &Task, demand: &Demand) -> bool {
        if !demand.has_data {
            return false;
        }
        match choose(&self.table, draft.view(), task, (demand, draft.now)) {
            Choice::Node(node) => {
                let generic = self.place(&node, demand);
                assign(draft, task, node, generic);
                true
            }
            Choice::Wait(detail) => {
                hold_back(draft, &task.id, WaitCode::VolumeNode, detail);
                self.by_volume.add(task);
                true
            }
            Choice::Any => false,
        }
    }
}

/// Why the task's volumes keep it from running now, in words.
pub(crate) fn verdict(table: &NodeTable, view: &StoreView, task: &Task, now: Timestamp) -> Option<String> {
    let revision = view
        .revision(&task.revision_key())
        .filter(|_| task.node.is_none())?;
    if !volumes::has_data(view, &revision.task.container) {
        return None;
    }
    match choose(table, view, task, (&Demand::of(view, revision), now)) {
        Choice::Wait(detail) => Some(detail),
        Choice::Node(_) | Choice::Any => None,
    }
}

fn choose(table: &NodeTable, view: &StoreView, task: &Task, (demand, now): (&Demand, Timestamp)) -> Choice {
    let homes = volumes::homes(view, task);
    let mut homes: Vec<(&Home, &Entry)> = homes
        .iter()
        .filter_map(|home| Some((home, table.get(&home.node)?)))
        // While nothing is stored yet, a node that always fails is no place to meet.
        .filter(|(home, entry)| home.is_there || entry.faults(&demand.key) == 0)
        .collect();
    homes.sort_by_key(|(_, entry)| entry.load());
    let mut refusal = None;
    for (home, entry) in homes {
        match filter::check(entry, demand) {
            // The data counts for more than another bound path.
            Ok(()) | Err(Filter::HostPath) => return Choice::Node(home.node.clone()),
            Err(filter) => refusal = refusal.or(Some((home, entry, filter))),
        }
    }
    match refusal {
        Some((home, entry, filter)) => Choice::Wait(told(home, &entry.node, filter, demand)),
        None => preferred(table, view, task, (demand, now)).map_or(Choice::Any, Choice::Node),
    }
}

/// Chooses a node for data that none has reported yet: that of the slot's last task, else one that suits all sharers.
fn preferred(
    table: &NodeTable,
    view: &StoreView,
    task: &Task,
    (demand, now): (&Demand, Timestamp),
) -> Option<NodeId> {
    let takes = |entry: &Entry| entry.faults(&demand.key) == 0 && filter::check(entry, demand).is_ok();
    let mut before = view.tasks_of_slot(&task.service, &task.slot);
    let last = before.find(|old| {
        let has_run = old.status.container.is_some() || old.status.started.is_some();
        has_run && old.sequence + 1 == task.sequence && now.since(old.status.at) < TOLD_WITHIN
    });
    if let Some(node) = last.and_then(|old| old.node.as_ref())
        && table.get(node).is_some_and(takes)
    {
        return Some(node.clone());
    }
    let revision = view.revision(&task.revision_key())?;
    let sharers = volumes::sharers(view, view.service(&task.service)?, &task.slot, &revision.task);
    let constraints: Vec<_> = sharers
        .iter()
        .flat_map(|sharer| constraint::parse_all(&sharer.service.spec.task.placement.constraints))
        .collect();
    if constraints.is_empty() {
        return None;
    }
    let suits = |entry: &&Entry| takes(entry) && constraints.iter().all(|it| it.matches(&entry.node));
    let entries = table.by_load().iter().filter_map(|(_, id)| table.get(id));
    let best = entries
        .filter(suits)
        .min_by_key(|entry| entry.tasks_of(&task.service))?;
    Some(best.node.id.clone())
}

/// Explains which data is where, why that node does not take the task, and the user's choices.
fn told(home: &Home, node: &Node, filter: Filter, demand: &Demand) -> String {
    let host = node
        .description
        .as_ref()
        .map_or(node.id.as_str(), |described| described.hostname.as_str());
    let volume = &home.volume;
    let (noun, remove) = match volumes::is_path(volume) {
        true => ("folder", "move the folder away there".to_owned()),
        false => (
            "volume",
            format!("remove the volume there (shoal volume --node {host} rm {volume})"),
        ),
    };
    let subject = match &home.with {
        Some(other) => format!("{noun} {volume} is shared with {other} on node {host}"),
        None => format!("{noun} {volume} is on node {host}"),
    };
    let why = match (filter, node.status.state, node.spec.availability) {
        (Filter::Ready, NodeState::Down | NodeState::Unknown, _) => {
            return format!(
                "{subject}, which is not reachable: bring the node back, or remove it for good (shoal node rm {host}) to \
                 start with an empty {noun} elsewhere"
            );
        }
        (Filter::Ready, NodeState::Ready, Availability::Drain) => "which is drained".to_owned(),
        (Filter::Ready, NodeState::Ready, _) => "which is paused".to_owned(),
        (other, _, _) => format!("which does not fit: {}", filter::what(other, demand)),
    };
    let first = match filter {
        Filter::Ready => "activate the node",
        _ => "change that",
    };
    format!("{subject}, {why}; {first}, or {remove} to start with an empty one elsewhere")
}
