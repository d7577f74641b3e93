//! Invariants that must hold after every step, regardless of faults.
//!
//! The first member to apply an index defines the history there, and every other member must reach the same
//! state. The checks read only committed events and the resulting state.

use super::{addresses, counters::Counters, messages, promises};
use shoal_core::{
    model::{
        NodeId, PortMode, PublishedPort, RequestId, Resources, ServiceId, Slot, Task, TaskState, UpdateOrder,
    },
    plan::dispatcher::Position,
    store::{Event, EventKind, Object, StoreView},
};
use std::collections::{BTreeMap, BTreeSet};

/// Number of recent states to retain. Enough to cover the longest delay of a message to a worker.
const MAX_STATES: usize = 1000;

/// One state in this many is planned again with other messages, which costs two full turns of the planner.
const REWORDING_INTERVAL: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The state hash at each index observed on any member.
    digests: BTreeMap<u64, [u8; 32]>,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// The newest state that any member has applied.
    pub(super) view: StoreView,
    /// The most recently observed states.
    states: BTreeMap<Position, StoreView>,
    /// Indexes of the stale entries that the simulator injected into the log. Only these may be dropped.
    pub(super) injected: BTreeSet<u64>,
    acknowledged: BTreeSet<RequestId>,
    survivors: promises::restarts::Survivors,
}

impl History {
    /// Records a member's state and checks it against other members at the same index.
    pub(super) fn record_state(&mut self, view: StoreView, digest: [u8; 32]) -> Result<(), String> {
        let index = view.index();
        if *self.digests.entry(index).or_insert(digest) != digest {
            return Err(format!("members diverged at index {index}"));
        }
        if index > self.view.index() {
            self.states.insert(Position::of(&view), view.clone());
            if self.states.len() > MAX_STATES {
                self.states.pop_first();
            }
            self.view = view;
        }
        Ok(())
    }

    /// Returns the state at `position`, if it was observed recently.
    pub(super) fn at(&self, position: Position) -> Option<&StoreView> {
        self.states.get(&position)
    }

    /// Returns the states before and after a request's entry, if both were observed.
    pub(super) fn around(&self, request: &RequestId) -> Option<(&StoreView, &StoreView)> {
        let epoch = self.view.epoch();
        let index = self.view.request_outcome(request)?.index;
        self.at(Position {
            epoch,
            index: index - 1,
        })
        .zip(self.at(Position { epoch, index }))
    }

    pub(super) fn record_leader(&mut self, term: u64, member: u64) -> Result<(), String> {
        let leader = *self.leaders.entry(term).or_insert(member);
        if leader == member {
            return Ok(());
        }
        Err(format!("members {leader} and {member} both led in term {term}"))
    }

    pub(super) fn check_dropped(&self, index: u64) -> Result<(), String> {
        if self.injected.contains(&index) {
            return Ok(());
        }
        Err(format!(
            "entry {index} was dropped: its leader planned it against another state"
        ))
    }

    /// Records an acknowledged write and checks that it is committed.
    pub(super) fn acknowledge(&mut self, request: &RequestId) -> Result<(), String> {
        self.acknowledged.insert(request.clone());
        if self.view.request_outcome(request).is_none() {
            return Err(format!(
                "request {request} was acknowledged before it was committed"
            ));
        }
        Ok(())
    }

    /// Checks that `view` contains every acknowledged write.
    pub(super) fn all_acknowledged_in(&self, view: &StoreView) -> Result<(), String> {
        match self
            .acknowledged
            .iter()
            .find(|request| view.request_outcome(request).is_none())
        {
            None => Ok(()),
            Some(request) => Err(format!("request {request} was acknowledged and is lost")),
        }
    }

    /// Checks the events that a member has just applied. `view` is the state after them.
    pub(super) fn check_events(
        &mut self,
        events: &[Event],
        view: &StoreView,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let from = self.view.index();
        let rewritten = Vec::from_iter(
            events
                .iter()
                .filter(|event| event.index > from)
                .map(messages::rewrite_event),
        );
        let new = Vec::from_iter(&rewritten);
        let mut slots = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        for event in &new {
            check_event(event)?;
            crate::outcomes::check_event(&self.view, event)?;
            if event.index == view.index() {
                promises::check_event(view, event)?;
                promises::releases::check_event(view, event)?;
                crate::outcomes::check_restore(view, event)?;
                crate::trust::check_event(view, event)?;
            }
            if let Object::Task(task) = &event.object {
                slots.insert((task.service.clone(), task.slot.clone()));
                nodes.extend(task.node.clone());
                if let Some(wait) = &task.wait {
                    counters.wait(wait.code);
                }
            }
        }
        for (service, slot) in &slots {
            check_slot(view, service, slot)?;
        }
        for node in &nodes {
            check_node(view, node)?;
        }
        if !new.is_empty() {
            self.survivors.check(&self.view, view, &new)?;
        }
        if !new.is_empty() && view.index().is_multiple_of(REWORDING_INTERVAL) {
            messages::check(view)?;
        }
        addresses::check(view, &new)
    }
}

fn check_event(event: &Event) -> Result<(), String> {
    match (&event.object, &event.old) {
        (Object::Task(new), Some(Object::Task(old))) => check_task(old, new),
        (Object::Service(new), Some(Object::Service(old))) => check_count(&old.spec.labels, &new.spec.labels),
        (Object::Revision(new), Some(Object::Revision(old))) if new.task != old.task => {
            Err(format!("revision {:?} was changed", new.key))
        }
        (Object::Node(new), Some(Object::Node(old))) => check_count(&old.spec.labels, &new.spec.labels),
        _ if event.kind == EventKind::Updated && event.old.is_none() => Err(format!(
            "an update event of {:?} lacks the old object",
            event.object.key()
        )),
        _ => Ok(()),
    }
}

fn check_task(old: &Task, new: &Task) -> Result<(), String> {
    let id = &new.id;
    let before = (old.status.attempt, old.status.state);
    let after = (new.status.attempt, new.status.state);
    if after < before {
        return Err(format!("task {id} went back from {before:?} to {after:?}"));
    }
    if old.status.state.is_terminal() && after != before {
        return Err(format!("task {id} had ended as {before:?} and became {after:?}"));
    }
    if new.requested_state() < old.requested_state() && old.status.state >= TaskState::Assigned {
        return Err(format!(
            "task {id} went back from desired state {:?} to {:?}",
            old.desired, new.desired
        ));
    }
    if old.node.is_some() && old.node != new.node {
        return Err(format!("task {id} moved from {:?} to {:?}", old.node, new.node));
    }
    if (&old.service, &old.slot) != (&new.service, &new.slot) {
        return Err(format!("task {id} changed its service or slot"));
    }
    Ok(())
}

/// Checks for lost updates. Simulated users increment a `count` label with read-modify-write, so an update
/// based on a stale state would lose another user's increment.
fn check_count(old: &shoal_core::model::Labels, new: &shoal_core::model::Labels) -> Result<(), String> {
    let count =
        |labels: &shoal_core::model::Labels| labels.get("count").and_then(|text| text.parse::<u64>().ok());
    let (Some(before), Some(after)) = (count(old), count(new)) else {
        return Ok(());
    };
    if after == before || after == before + 1 {
        return Ok(());
    }
    Err(format!(
        "an update was lost: the count went from {before} to {after}"
    ))
}

/// Returns whether the task holds its reservations: it is assigned and not terminated. A provisional one takes none until it
/// may start.
fn is_placed(task: &Task) -> bool {
    let may_start = task.desired == shoal_core::model::DesiredState::Running || task.status.has_run();
    task.status.state >= TaskState::Assigned
        && !task.status.state.is_terminal()
        && (may_start || !task.is_provisional)
}

/// Returns whether the task occupies its slot: it should run and is not terminated.
fn is_live(task: &Task) -> bool {
    task.desired < shoal_core::model::DesiredState::Shutdown && !task.status.state.is_terminal()
}

fn check_slot(view: &StoreView, service: &ServiceId, slot: &Slot) -> Result<(), String> {
    let live: Vec<&Task> = view
        .tasks_of_slot(service, slot)
        .map(AsRef::as_ref)
        .filter(|task| is_live(task))
        .collect();
    // A slot may have two live tasks during a start-first update, where the old task runs until the new one
    // does. A removed service counts too, since both of its tasks are about to be stopped.
    let starts_first = view
        .service(service)
        .is_none_or(|service| service.spec.update.order == UpdateOrder::StartFirst);
    // It may also have two during a stop-first update, where the new task stays `Ready` until the old one has stopped.
    let is_held = live
        .iter()
        .any(|task| task.desired == shoal_core::model::DesiredState::Ready);
    // Two live tasks of the same revision are allowed only while a start-first service moves off a drained
    // node.
    let is_move = |old: &Task, new: &Task| {
        starts_first && old.sequence < new.sequence && old.status.state == TaskState::Running
    };
    let replaced = match live[..] {
        [a, b] if a.revision != b.revision => starts_first || is_held,
        // A replica that moves to a chosen node keeps its old task until that node has accepted the new one.
        [a, b] => {
            is_move(a, b)
                || is_move(b, a)
                || live
                    .iter()
                    .any(|task| task.status.state < TaskState::Assigned || is_held)
        }
        _ => false,
    };
    if live.len() <= 1 || replaced {
        return Ok(());
    }
    let ids: Vec<String> = live
        .iter()
        .map(|task| format!("{} of revision {} on {:?}", task.id, task.revision, task.node))
        .collect();
    Err(format!(
        "slot {slot:?} of {service} has several live tasks: {ids:?}"
    ))
}

fn check_node(view: &StoreView, node: &NodeId) -> Result<(), String> {
    let Some(capacity) = view.node(node).and_then(|node| node.description.as_ref()) else {
        return Ok(());
    };
    let mut reserved = Resources::default();
    let mut ports: Vec<PublishedPort> = Vec::new();
    for task in view.tasks_on_node(node).filter(|task| is_placed(task)) {
        let Some(revision) = view.revision(&task.revision_key()) else {
            return Err(format!("task {} is live and its revision is gone", task.id));
        };
        reserved.cpu.0 += revision.task.reservations.cpu.0;
        reserved.memory.0 += revision.task.reservations.memory.0;
        for port in revision.ports.iter().filter(|port| port.mode == PortMode::Host) {
            let same = |it: &PublishedPort| (it.published, it.protocol) == (port.published, port.protocol);
            if ports
                .iter()
                .any(|it| same(it) && addresses::addresses_overlap(it, port))
            {
                return Err(format!(
                    "host port {} of node {node} is taken twice: {}",
                    port.published,
                    describe_tasks(view, node)
                ));
            }
            ports.push(*port);
        }
    }
    if reserved.cpu > capacity.resources.cpu || reserved.memory > capacity.resources.memory {
        let capacity = capacity.resources;
        return Err(format!(
            "node {node} has {capacity:?}, its tasks reserve {reserved:?}: {}",
            describe_tasks(view, node)
        ));
    }
    Ok(())
}

/// Formats the live tasks of a node for a failure message.
fn describe_tasks(view: &StoreView, node: &NodeId) -> String {
    let live = view.tasks_on_node(node).filter(|task| is_placed(task));
    let lines = live.map(|task| {
        let version = task.meta.version.0;
        format!(
            "{} of {} {:?}: desired {:?}, {:?}, written at {version}",
            task.id, task.service, task.slot, task.desired, task.status.state
        )
    });
    lines.collect::<Vec<_>>().join("; ")
}
