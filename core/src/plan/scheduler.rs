//! The scheduler: assigns tasks to nodes by filtering the nodes and then picking the least loaded.
//!
//! Tasks of one revision are identical, so they are filtered and ranked as a group; if one finds no node,
//! none does. Such a group is parked until a node changes in a way that could admit it. Called by the
//! planner. A task is placed once; the rebalancer and `regroup` move a replica by replacing its task.

pub(crate) mod affinity;
pub(crate) mod filter;
mod generic;
mod rank;
mod regroup;
mod requirements;
mod successor;
pub(crate) mod table;
pub(crate) mod transfer;
pub(crate) mod volumes;

pub(crate) use filter::Rejections;
pub(crate) use rank::label_value;
pub(crate) use requirements::Requirements;

use crate::{
    model::{
        GenericResources, NodeId, RevisionKey, Service, ServiceId, Slot, Task, TaskId, TaskState, Timestamp,
        WaitCode,
    },
    plan::{
        draft::Draft,
        orchestrator::{
            sharing::awaits_shared_container,
            tasks::{is_live, lacks_address},
        },
        waiting,
    },
    store::StoreView,
};
use affinity::AffinityRules;
use rank::NodeSelector;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};
use successor::{awaits_predecessor, predecessor, predecessor_stopping};
use table::{FAILURE_WINDOW, NodeTable};
use volumes::VolumeWaiters;

/// Examining this many nodes costs about as much as placing one task.
const NODES_PER_STEP: usize = 8;

/// The scheduling queues and the node cache. All of it can be rebuilt from a view.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    table: NodeTable,
    stale: BTreeSet<NodeId>,
    pending: BTreeMap<RevisionKey, BTreeSet<TaskId>>,
    /// The group that used up the last run's budget. The next run starts with another one.
    interrupted: Option<RevisionKey>,
    parked: BTreeMap<RevisionKey, ParkedGroup>,
    /// Preassigned tasks whose node cannot accept them now.
    parked_on: BTreeMap<NodeId, BTreeSet<TaskId>>,
    by_volume: VolumeWaiters,
    /// One task per service for which other replicas may have to move: it waits because of required rules, or has left
    /// its followers behind.
    ungrouped: BTreeMap<ServiceId, TaskId>,
    /// When the failures have expired that may have kept such replicas from moving.
    regroup_at: Option<Timestamp>,
}

#[derive(Debug)]
struct ParkedGroup {
    requirements: Requirements,
    tasks: BTreeSet<TaskId>,
    rejections: Rejections,
    /// The reason that the tasks have recorded.
    code: WaitCode,
}

impl Scheduler {
    /// Discards all state and marks every node as changed.
    pub(crate) fn restart(&mut self, view: &StoreView) {
        *self = Self::default();
        self.stale = view.nodes().map(|node| node.id.clone()).collect();
    }

    /// Marks a node as stale after it or its tasks changed.
    pub(crate) fn node_changed(&mut self, node: &NodeId) {
        self.stale.insert(node.clone());
    }

    /// Records that a service was changed or removed outside the scheduler.
    pub(crate) fn service_changed(&mut self) {
        self.by_volume.retry = true;
    }

    /// Queues a changed task if it needs a node, and dequeues it otherwise.
    pub(crate) fn task_changed(&mut self, task: &Task) {
        self.forget(task);
        if task.is_unassigned() && is_live(task) && !lacks_address(task) && !awaits_shared_container(task) {
            let group = self.pending.entry(task.revision_key()).or_default();
            group.insert(task.id.clone());
        }
    }

    /// Requeues a slot's pending task if its recorded wait reason is out of date: the slot's old task has
    /// begun or finished stopping since. Called after the slot is reconciled.
    pub(crate) fn slot_changed(&mut self, view: &StoreView, service: &ServiceId, slot: &Slot) {
        for task in view.tasks_of_slot(service, slot) {
            let code = task.wait.as_ref().map(|wait| wait.code);
            let recorded = code == Some(WaitCode::OldTaskStopping);
            if task.status.state == TaskState::Pending && recorded != predecessor_stopping(view, task) {
                self.task_changed(task);
            }
            // Whether this task counts for the spread depends on its successor.
            if successor::is_outdated(view, task) {
                self.stale.extend(task.node.clone());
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

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.regroup_at
    }

    /// Tries the waiting tasks again if the deadline has passed.
    pub(crate) fn fire(&mut self, now: Timestamp) {
        if self.regroup_at.take_if(|at| *at <= now).is_some() {
            self.stale.extend(self.table.failing().cloned());
            self.by_volume.retry = true;
        }
    }

    /// Returns whether `run` has anything to do.
    pub(crate) fn has_work(&self) -> bool {
        let again = self.by_volume.retry && self.any_waits();
        !self.pending.is_empty()
            || !self.ungrouped.is_empty()
            || again
            || (self.any_waits() && !self.stale.is_empty())
    }

    fn any_waits(&self) -> bool {
        !(self.parked.is_empty() && self.parked_on.is_empty() && self.by_volume.is_empty())
    }

    /// Schedules up to `budget` tasks and returns how many were processed.
    pub(crate) fn run(&mut self, draft: &mut Draft<'_>, budget: usize) -> usize {
        self.refresh(draft);
        let mut used = 0;
        while used < budget {
            let Some((key, tasks)) = self.next_group(draft.view()) else {
                break;
            };
            used += self.run_group(draft, &key, tasks, budget - used);
            self.interrupted = (used >= budget).then_some(key);
        }
        // Every task that has a node must get it first, or its place could be given away.
        if used == 0
            && let Some((_, task)) = self.ungrouped.pop_first()
        {
            self.regroup(draft, &task);
            return 1 + self.table.len() / NODES_PER_STEP;
        }
        used
    }

    fn regroup(&mut self, draft: &mut Draft<'_>, id: &TaskId) {
        let view = draft.view();
        let task = view.task(id).filter(|task| is_live(task));
        let moves = task.and_then(|task| regroup::plan(view, &self.table, task, draft.now));
        if task.is_some_and(|task| task.is_unassigned()) && self.table.failing().next().is_some() {
            self.regroup_at.get_or_insert(draft.now.after(FAILURE_WINDOW));
        }
        for task in moves.into_iter().flatten().filter_map(|it| it.start(draft)) {
            self.task_changed(&task);
            self.stale.extend(task.node);
        }
    }

    /// Queues a task that the scheduler has just handled for `regroup`, if that may help it or its followers.
    fn check_grouping(
        &mut self,
        view: &StoreView,
        id: &TaskId,
        requirements: &Requirements,
        has_followers: bool,
    ) {
        let Some(task) = view.task(id) else { return };
        let has_left =
            || affinity::previous_node(view, task).is_some_and(|old| task.node.as_ref() != Some(&old));
        let needs_moves = if !task.is_unassigned() {
            has_followers && requirements.has_data && has_left()
        } else if task.network_container.is_some() {
            requirements.has_data
        } else {
            task.node.is_none() && requirements.affinity.has_required()
        };
        if needs_moves {
            self.ungrouped.insert(task.service.clone(), id.clone());
        }
    }

    fn next_group(&mut self, view: &StoreView) -> Option<(RevisionKey, BTreeSet<TaskId>)> {
        let start = self.interrupted.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut groups = self.pending.range((start, Bound::Unbounded)).chain(&self.pending);
        let mut key = groups.next()?.0.clone();
        // Preferred rules may form a cycle.
        let mut visited = BTreeSet::from([key.service.clone()]);
        while let Some(first) = self
            .earlier_groups(view, &key.service)
            .into_iter()
            .find(|it| visited.insert(it.service.clone()))
        {
            key = first;
        }
        self.pending.remove_entry(&key)
    }

    /// Returns the pending groups that come before this service: those that its affinity rules name, and those with rules
    /// that share its data, since the first task decides where new data is created.
    fn earlier_groups(&self, view: &StoreView, service: &ServiceId) -> Vec<RevisionKey> {
        let Some(service) = view.service(service) else {
            return Vec::new();
        };
        let spec = &service.spec;
        let has_rules = |it: &Service| it.spec.automation.affinity.services().next().is_some();
        let names = spec.automation.affinity.services();
        let mut others: Vec<_> = names.filter_map(|name| view.service_by_name(name)).collect();
        if others.is_empty() && crate::data::volumes::has_data(view, &service.id, &spec.task.container) {
            let sharers = crate::data::volumes::sharers(view, service, &Slot::Replica(1), &spec.task);
            others.extend(
                sharers
                    .into_iter()
                    .map(|it| it.service)
                    .filter(|it| has_rules(it)),
            );
        }
        others
            .into_iter()
            .map(|other| other.revision_key())
            .filter(|key| self.pending.contains_key(key))
            .collect()
    }

    /// Takes one task out of a parked group. The others follow only while placements succeed, so the cost of a free
    /// place does not depend on how many tasks wait for it.
    fn unpark(&mut self, key: &RevisionKey) -> Option<TaskId> {
        let group = self.parked.get_mut(key)?;
        let task = group.tasks.pop_first();
        if group.tasks.is_empty() {
            self.parked.remove(key);
        }
        task
    }

    /// Refreshes stale nodes, and requeues the parked groups that they might now accept.
    fn refresh(&mut self, draft: &Draft<'_>) {
        if self.by_volume.retry || !self.stale.is_empty() {
            for (key, tasks) in self.by_volume.take() {
                self.pending.entry(key).or_default().extend(tasks);
            }
            // A parked group's affinity rules are out of date after a change of any node or service.
            let groups = self
                .parked
                .iter()
                .filter(|(_, group)| group.requirements.affinity.has_required());
            self.retry_groups(groups.map(|(key, _)| key.clone()).collect());
        }
        for node in std::mem::take(&mut self.stale) {
            self.table.refresh(draft.view(), &node, draft.now);
            if let Some(tasks) = self.parked_on.remove(&node) {
                self.requeue(draft.view(), tasks);
            }
            let entry = self.table.get(&node);
            let open: Vec<_> = self
                .parked
                .iter_mut()
                .filter_map(|(key, parked)| {
                    let result = entry.map(|entry| filter::check(entry, &parked.requirements));
                    let again = match result {
                        Some(Ok(())) => true,
                        Some(Err(filter)) => parked.rejections.update(&node, Some(filter)),
                        None => parked.rejections.update(&node, None),
                    };
                    again.then(|| key.clone())
                })
                .collect();
            self.retry_groups(open);
        }
    }

    fn retry_groups(&mut self, keys: Vec<RevisionKey>) {
        for key in keys {
            if let Some(task) = self.unpark(&key) {
                self.pending.entry(key).or_default().insert(task);
            }
        }
    }

    fn requeue(&mut self, view: &StoreView, tasks: BTreeSet<TaskId>) {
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
        // The tasks of a removed service are deleted in batches. Those that remain must not start meanwhile.
        let (Some(service), Some(revision)) = (
            draft.view().service(&key.service).cloned(),
            draft.view().revision(key),
        ) else {
            self.parked.remove(key);
            return 1;
        };
        let mut requirements = Requirements::of(draft.view(), revision);
        let has_followers = affinity::has_followers(draft.view(), &service);
        let mut selector = NodeSelector::new(&self.table, &requirements);
        let mut used = 0;
        while used < budget {
            let Some(id) = tasks.pop_first().or_else(|| self.unpark(key)) else {
                return used;
            };
            used += 1;
            let Some(task) = draft.view().task(&id).cloned() else {
                continue;
            };
            if awaits_predecessor(draft.view(), &task) {
                mark_pending(draft, &id, WaitCode::OldTaskStopping, String::new());
                self.by_volume.add(&task);
                continue;
            }
            if requirements.affinity.separates_replicas() {
                requirements.affinity = AffinityRules::of(draft.view(), &service, Some(&task.slot));
                selector = NodeSelector::new(&self.table, &requirements);
                used = budget.min(used + self.table.len() / NODES_PER_STEP);
            }
            if let Some(node) = &task.node {
                self.run_preassigned(draft, &task, node, &requirements);
            } else if self.run_by_volumes(draft, &task, &requirements)
                || (has_followers && self.run_on_previous_node(draft, &task, &requirements))
            {
                // The placement may have used resources that the selector has cached.
                selector = NodeSelector::new(&self.table, &requirements);
            } else if self.run_successor(draft, &task, &requirements) {
                selector = NodeSelector::new(&self.table, &requirements);
                used = budget.min(used + self.table.len() / NODES_PER_STEP);
            } else if let Some(node) = selector.next(&self.table, &requirements) {
                let generic = self.place(&node, &requirements);
                selector.placed(&self.table, &node, &requirements);
                assign(draft, &task, node, generic);
            } else if requirements.has_data || predecessor(draft.view(), &task).is_some() {
                let rejections = selector.rejections(&self.table);
                mark_pending(draft, &id, rejections.code(), rejections.describe(&requirements));
                self.by_volume.add(&task);
            } else {
                let rejections = selector.rejections(&self.table);
                self.check_grouping(draft.view(), &id, &requirements, has_followers);
                tasks.insert(id);
                return used - 1
                    + self.park(draft, (key, tasks), (requirements, rejections), budget - used + 1);
            }
            if self.run_in_place(draft, &task.id, &requirements) {
                selector = NodeSelector::new(&self.table, &requirements);
            }
            self.check_grouping(draft.view(), &id, &requirements, has_followers);
        }
        tasks.extend(self.unpark(key));
        if !tasks.is_empty() {
            self.pending.insert(key.clone(), tasks);
        }
        used
    }

    /// Places a task where its slot last ran, so that other services stay near it. Returns whether that was possible.
    fn run_on_previous_node(
        &mut self,
        draft: &mut Draft<'_>,
        task: &Task,
        requirements: &Requirements,
    ) -> bool {
        let previous = affinity::previous_node(draft.view(), task);
        let Some(node) = previous.filter(|node| self.table.accepts(node, requirements)) else {
            return false;
        };
        let generic = self.place(&node, requirements);
        assign(draft, task, node, generic);
        true
    }

    /// Parks up to `budget` tasks of a group that no node accepts, and returns their number. The others stay
    /// pending.
    fn park(
        &mut self,
        draft: &mut Draft<'_>,
        (key, mut tasks): (&RevisionKey, BTreeSet<TaskId>),
        (requirements, rejections): (Requirements, Rejections),
        budget: usize,
    ) -> usize {
        let mut parked = match self.parked.remove(key) {
            Some(group) if group.code == rejections.code() => group.tasks,
            // The group was parked for another reason. Process its tasks again, so that they record the new
            // one.
            Some(mut group) => {
                tasks.append(&mut group.tasks);
                BTreeSet::new()
            }
            None => BTreeSet::new(),
        };
        let detail = rejections.describe(&requirements);
        let count = tasks.len().min(budget);
        let mut successors = BTreeSet::new();
        for id in std::iter::from_fn(|| tasks.pop_first()).take(count) {
            // A task that replaces a running one may be able to use that task's node, so it is not parked
            // with the group but scheduled individually.
            let view = draft.view();
            if view
                .task(&id)
                .is_some_and(|task| predecessor(view, task).is_some())
            {
                successors.insert(id);
                continue;
            }
            mark_pending(draft, &id, rejections.code(), detail.clone());
            parked.insert(id);
        }
        tasks.extend(successors);
        if !tasks.is_empty() {
            self.pending.insert(key.clone(), tasks);
        }
        let group = ParkedGroup {
            requirements,
            tasks: parked,
            code: rejections.code(),
            rejections,
        };
        self.parked.insert(key.clone(), group);
        count
    }

    /// Reserves the task's resources in the node cache, and returns the generic resources allocated to it.
    /// Marks the node stale if other tasks are waiting, since their wait reason may have changed.
    fn place(&mut self, node: &NodeId, requirements: &Requirements) -> GenericResources {
        let generic = self.table.place(node, requirements);
        if self.any_waits() {
            self.stale.insert(node.clone());
        }
        generic
    }

    fn run_preassigned(
        &mut self,
        draft: &mut Draft<'_>,
        task: &Task,
        node: &NodeId,
        requirements: &Requirements,
    ) {
        if let Some(detail) =
            volumes::preassigned_obstacle(&self.table, draft.view(), (task, node), draft.now)
        {
            mark_pending(draft, &task.id, WaitCode::VolumeNode, detail);
            return self.by_volume.add(task);
        }
        let mut rejections = Rejections::default();
        match self
            .table
            .get(node)
            .map(|entry| (entry, filter::check(entry, requirements)))
        {
            Some((_, Ok(()))) => {
                let generic = self.place(node, requirements);
                assign(draft, task, node.clone(), generic);
                return;
            }
            Some((entry, Err(filter))) => rejections.add(filter, &entry.node),
            None => rejections.add_unschedulable(1),
        }
        mark_pending(
            draft,
            &task.id,
            rejections.code(),
            rejections.describe(requirements),
        );
        if requirements.affinity.has_required() {
            // The rule also depends on other nodes.
            return self.by_volume.add(task);
        }
        self.parked_on
            .entry(node.clone())
            .or_default()
            .insert(task.id.clone());
    }
}

/// Describes why no node currently meets these requirements, or reports that one does. For a preassigned
/// task, only `node` is checked.
pub(crate) fn diagnose(table: &NodeTable, requirements: &Requirements, node: Option<&NodeId>) -> String {
    let free = "a node has room for it now";
    if let Some(entry) = node.and_then(|id| table.get(id)) {
        let mut rejections = Rejections::default();
        return match filter::check(entry, requirements) {
            Ok(()) => free.to_owned(),
            Err(filter) => {
                rejections.add(filter, &entry.node);
                rejections.describe(requirements)
            }
        };
    }
    let mut selector = NodeSelector::new(table, requirements);
    match selector.next(table, requirements) {
        Some(_) => free.to_owned(),
        None => selector.rejections(table).describe(requirements),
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
        crate::data::volumes::record_location(draft, &service, &task.slot);
    }
}

/// Marks a task as pending and records why. It is rewritten only if the wait code changes: the per-filter
/// node counts may change with every event, and `explain` recomputes them.
fn mark_pending(draft: &mut Draft<'_>, id: &TaskId, mut code: WaitCode, mut detail: String) {
    let Some(task) = draft.view().task(id).cloned() else {
        return;
    };
    if predecessor_stopping(draft.view(), &task) {
        // The slot's old task probably still holds the resources that this one needs.
        code = WaitCode::OldTaskStopping;
        detail = "the slot's old task has not stopped yet".to_owned();
    }
    let current = task.wait.as_ref().filter(|wait| wait.code == code);
    // The advice for a volume wait depends on the node's state, so compare the detail too.
    let same = current.is_some_and(|wait| code != WaitCode::VolumeNode || wait.detail == detail);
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
