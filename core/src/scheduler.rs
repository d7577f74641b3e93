//! Gives every task that needs one a node: filters first, then the least loaded of what is left.
//!
//! Tasks of one revision are one group: alike, so that they are filtered and ranked together, and if one
//! finds no node, none does. A group that found none is parked until a node changes in a way that would
//! let it in. Called by the planner; each task is placed once, and never moved for balance.

mod demand;
pub(crate) mod filter;
mod generic;
mod rank;
mod successor;
pub(crate) mod table;
pub(crate) mod volumes;

pub(crate) use demand::Demand;
pub(crate) use filter::Refused;

use crate::{
    model::{GenericResources, NodeId, RevisionKey, ServiceId, Slot, Task, TaskId, TaskState, WaitCode},
    orchestrator::{
        sharing::awaits_network,
        tasks::{is_live, is_unassigned, lacks_address},
    },
    planner::Draft,
    store::StoreView,
    waiting,
};
use rank::Chooser;
use std::collections::{BTreeMap, BTreeSet};
use successor::{predecessor, predecessor_runs};
use table::NodeTable;
use volumes::Waiting;

/// What waits for a node, and what is known of the nodes. All of it can be made anew from a view.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    table: NodeTable,
    stale: BTreeSet<NodeId>,
    pending: BTreeMap<RevisionKey, BTreeSet<TaskId>>,
    parked: BTreeMap<RevisionKey, Parked>,
    /// Their node was given before, and does not take them now.
    parked_on: BTreeMap<NodeId, BTreeSet<TaskId>>,
    by_volume: Waiting,
}

#[derive(Debug)]
struct Parked {
    demand: Demand,
    tasks: BTreeSet<TaskId>,
    refused: Refused,
}

impl Scheduler {
    /// Starts over: knows nothing, and takes every node for changed.
    pub(crate) fn restart(&mut self, view: &StoreView) {
        *self = Self::default();
        self.stale = view.nodes().map(|node| node.id.clone()).collect();
    }

    /// Something about the node or its tasks changed.
    pub(crate) fn node_changed(&mut self, node: &NodeId) {
        self.stale.insert(node.clone());
    }

    /// A service was changed or removed by others than the scheduler.
    pub(crate) fn service_changed(&mut self) {
        self.by_volume.again = true;
    }

    /// A task changed: take it up if it needs a node, and forget it if it does not.
    pub(crate) fn task_changed(&mut self, task: &Task) {
        self.forget(task);
        if is_unassigned(task) && is_live(task) && !lacks_address(task) && !awaits_network(task) {
            let group = self.pending.entry(task.revision_key()).or_default();
            group.insert(task.id.clone());
        }
    }

    /// A slot was put in order. Whether its old task holds back the new one may be otherwise than it was
    /// said: then the new one is taken up again, if only to say what holds it back now.
    pub(crate) fn slot_changed(&mut self, view: &StoreView, service: &ServiceId, slot: &Slot) {
        for task in view.tasks_of_slot(service, slot) {
            let code = task.wait.as_ref().map(|wait| wait.code);
            let said = code == Some(WaitCode::OldTaskStopping);
            if task.status.state == TaskState::Pending && said != predecessor_runs(view, task) {
                self.task_changed(task);
            }
        }
    }

    pub(crate) fn forget(&mut self, task: &Task) {
        let key = task.revision_key();
        remove(&mut self.pending, &key, &task.id);
        if let Some(parked) = self.parked.get_mut(&key) {
            parked.tasks.remove(&task.id);
            if parked.tasks.is_empty() {
                self.parked.remove(&key);
            }
        }
        self.by_volume.forget(task);
        if let Some(node) = &task.node {
            remove(&mut self.parked_on, node, &task.id);
        }
    }

    /// Is there anything that a run would do now?
    pub(crate) fn has_work(&self) -> bool {
        let again = self.by_volume.again && !self.by_volume.is_empty();
        !self.pending.is_empty() || again || (self.any_waits() && !self.stale.is_empty())
    }

    fn any_waits(&self) -> bool {
        !(self.parked.is_empty() && self.parked_on.is_empty() && self.by_volume.is_empty())
    }

    /// Places what can be placed, within `budget` tasks; says how many it looked at.
    pub(crate) fn run(&mut self, draft: &mut Draft<'_>, budget: usize) -> usize {
        self.refresh(draft);
        let mut used = 0;
        while used < budget {
            let Some((key, tasks)) = self.pending.pop_first() else {
                break;
            };
            used += self.run_group(draft, &key, tasks, budget - used);
        }
        used
    }

    /// Learns anew what changed, and takes up again what a changed node would let in.
    fn refresh(&mut self, draft: &Draft<'_>) {
        if self.by_volume.again || !self.stale.is_empty() {
            for (key, tasks) in self.by_volume.take() {
                self.pending.entry(key).or_default().extend(tasks);
            }
        }
        for node in std::mem::take(&mut self.stale) {
            self.table.refresh(draft.view(), &node, draft.now);
            if let Some(tasks) = self.parked_on.remove(&node) {
                self.take_up(draft.view(), tasks);
            }
            let entry = self.table.get(&node);
            let open: Vec<_> = self
                .parked
                .iter_mut()
                .filter_map(|(key, parked)| {
                    let verdict = entry.map(|entry| filter::check(entry, &parked.demand));
                    let again = match verdict {
                        Some(Ok(())) => true,
                        Some(Err(filter)) => parked.refused.moves(&node, Some(filter)),
                        None => parked.refused.moves(&node, None),
                    };
                    again.then(|| key.clone())
                })
                .collect();
            for key in open {
                if let Some(parked) = self.parked.remove(&key) {
                    self.pending.entry(key).or_default().extend(parked.tasks);
                }
            }
        }
    }

    fn take_up(&mut self, view: &StoreView, tasks: BTreeSet<TaskId>) {
        for task in tasks.iter().filter_map(|id| view.task(id)) {
            self.pending
                .entry(task.revision_key())
                .or_default()
                .insert(task.id.clone());
        }
    }

    fn run_group(
        &mut self,
        draft: &mut Draft<'_>,
        key: &RevisionKey,
        mut tasks: BTreeSet<TaskId>,
        budget: usize,
    ) -> usize {
        let Some(revision) = draft.view().revision(key) else {
            return 1;
        };
        let demand = Demand::of(draft.view(), revision);
        let mut chooser = Chooser::new(&self.table, &demand);
        let mut used = 0;
        while used < budget {
            let Some(id) = tasks.pop_first() else {
                return used;
            };
            used += 1;
            let Some(task) = draft.view().task(&id).cloned() else {
                continue;
            };
            if let Some(node) = &task.node {
                self.run_preassigned(draft, &task, node, &demand);
            } else if self.run_by_volumes(draft, &task, &demand) {
                // It may have taken room that the chooser counts on.
                chooser = Chooser::new(&self.table, &demand);
            } else if let Some(node) = chooser.next(&self.table, &demand) {
                let generic = self.place(&node, &demand);
                chooser.placed(&self.table, &node, &demand);
                assign(draft, &task, node, generic);
            } else if demand.has_data || predecessor(draft.view(), &task).is_some() {
                let refused = chooser.refused(&self.table);
                hold_back(draft, &id, refused.code(), refused.tell(&demand));
                self.by_volume.add(&task);
            } else {
                let refused = chooser.refused(&self.table);
                tasks.insert(id);
                return used - 1 + self.park(draft, (key, tasks), (demand, refused), budget - used + 1);
            }
            if self.run_in_place(draft, &task.id, &demand) {
                chooser = Chooser::new(&self.table, &demand);
            }
        }
        if !tasks.is_empty() {
            self.pending.insert(key.clone(), tasks);
        }
        used
    }

    /// Parks up to `budget` tasks of a group that no node takes, and returns their number. The others stay pending.
    fn park(
        &mut self,
        draft: &mut Draft<'_>,
        (key, mut tasks): (&RevisionKey, BTreeSet<TaskId>),
        (demand, refused): (Demand, Refused),
        budget: usize,
    ) -> usize {
        let mut parked = match self.parked.remove(key) {
            Some(group) if group.refused.code() == refused.code() => group.tasks,
            // Tasks that were parked for another reason get the new one.
            Some(mut group) => {
                tasks.append(&mut group.tasks);
                BTreeSet::new()
            }
            None => BTreeSet::new(),
        };
        let detail = refused.tell(&demand);
        let count = tasks.len().min(budget);
        let mut successors = BTreeSet::new();
        for id in std::iter::from_fn(|| tasks.pop_first()).take(count) {
            // It may take the place of its predecessor, so it needs a decision of its own.
            let view = draft.view();
            if view
                .task(&id)
                .is_some_and(|task| predecessor(view, task).is_some())
            {
                successors.insert(id);
                continue;
            }
            hold_back(draft, &id, refused.code(), detail.clone());
            parked.insert(id);
        }
        tasks.extend(successors);
        if !tasks.is_empty() {
            self.pending.insert(key.clone(), tasks);
        }
        let group = Parked {
            demand,
            tasks: parked,
            refused,
        };
        self.parked.insert(key.clone(), group);
        count
    }

    /// Counts a placement, and gives the generic resources that go with it. Whoever was held back before may now be held
    /// back for another reason.
    fn place(&mut self, node: &NodeId, demand: &Demand) -> GenericResources {
        let generic = self.table.place(node, demand);
        if self.any_waits() {
            self.stale.insert(node.clone());
        }
        generic
    }

    fn run_preassigned(&mut self, draft: &mut Draft<'_>, task: &Task, node: &NodeId, demand: &Demand) {
        let mut refused = Refused::default();
        match self.table.get(node).map(|entry| filter::check(entry, demand)) {
            Some(Ok(())) => {
                let generic = self.place(node, demand);
                assign(draft, task, node.clone(), generic);
                return;
            }
            Some(Err(filter)) => refused.add(filter, node),
            None => refused.add_closed(1),
        }
        hold_back(draft, &task.id, refused.code(), refused.tell(demand));
        self.parked_on
            .entry(node.clone())
            .or_default()
            .insert(task.id.clone());
    }
}

/// What the filters say of a demand now, in words; of the one node, for a task that is born with it.
pub(crate) fn verdict(table: &NodeTable, demand: &Demand, node: Option<&NodeId>) -> String {
    let free = "a node has room for it now";
    if let Some((id, entry)) = node.and_then(|id| Some((id, table.get(id)?))) {
        let mut refused = Refused::default();
        return match filter::check(entry, demand) {
            Ok(()) => free.to_owned(),
            Err(filter) => {
                refused.add(filter, id);
                refused.tell(demand)
            }
        };
    }
    let mut chooser = Chooser::new(table, demand);
    match chooser.next(table, demand) {
        Some(_) => free.to_owned(),
        None => chooser.refused(table).tell(demand),
    }
}

fn remove<K: Ord>(groups: &mut BTreeMap<K, BTreeSet<TaskId>>, key: &K, id: &TaskId) {
    if let Some(tasks) = groups.get_mut(key) {
        tasks.remove(id);
        if tasks.is_empty() {
            groups.remove(key);
        }
    }
}

fn assign(draft: &mut Draft<'_>, task: &Task, node: NodeId, generic: GenericResources) {
    let mut next = task.clone();
    next.node = Some(node);
    next.generic = generic;
    next.status.state = TaskState::Assigned;
    next.status.message = "assigned to a node by the scheduler".to_owned();
    next.status.at = draft.now;
    next.status.wall = draft.wall;
    next.wait = Some(waiting::wait(task, WaitCode::NodeNotTaken, "", draft.now));
    draft.put_task(next);
    if let Some(service) = draft.view().service(&task.service).cloned() {
        crate::volumes::remember(draft, &service, &task.slot);
    }
}

/// Says why a task has no node yet. Only a change of the code is written: how many nodes refused it for
/// what may change with every event, and `explain` says it freshly.
fn hold_back(draft: &mut Draft<'_>, id: &TaskId, mut code: WaitCode, mut detail: String) {
    let Some(task) = draft.view().task(id).cloned() else {
        return;
    };
    if predecessor_runs(draft.view(), &task) {
        // What it needs is likely what the slot's old task still has.
        code = WaitCode::OldTaskStopping;
        detail = "the slot's old task has not stopped yet".to_owned();
    }
    let told = task.wait.as_ref().filter(|wait| wait.code == code);
    // What a user can do about a volume's node depends on the node's state.
    let same = told.is_some_and(|wait| code != WaitCode::VolumeNode || wait.detail == detail);
    if same && task.status.state == TaskState::Pending {
        return;
    }
    let mut next = Task::clone(&task);
    if task.status.state != TaskState::Pending {
        next.status.state = TaskState::Pending;
        next.status.at = draft.now;
        next.status.wall = draft.wall;
    }
    next.status.message = format!("no suitable node: {detail}");
    next.wait = Some(waiting::wait(&task, code, detail, draft.now));
    draft.put_task(next);
}
