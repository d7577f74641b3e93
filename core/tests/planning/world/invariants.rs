//! The invariants that the test cluster checks after every entry.

use super::World;
use shoal_core::{
    model::*,
    plan::allocator::QUARANTINE_PERIOD,
    store::{Event, EventKind, Object, StoreView, check},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

impl World {
    pub(super) fn check_events(&mut self, events: &[Event]) {
        self.check_quarantine(events);
        for event in events {
            let (Object::Task(new), Some(Object::Task(old))) = (&event.object, &event.old) else {
                continue;
            };
            let state = |task: &Task| (task.status.attempt, task.status.state);
            assert!(state(new) >= state(old), "a state went back: {old:?} -> {new:?}");
            assert!(
                new.requested_state() >= old.requested_state() || old.status.state < TaskState::Assigned,
                "desired went back: {old:?} -> {new:?}"
            );
            assert!(
                old.node.is_none() || old.node == new.node,
                "a task changed its node"
            );
        }
    }

    /// Checks that no address is reused before its quarantine ends, even in another network.
    fn check_quarantine(&mut self, events: &[Event]) {
        let now = self.now;
        for event in events {
            let removed = event.kind == EventKind::Removed;
            let (was, is) = match event.old.as_ref() {
                old if !removed => (old.map(held).unwrap_or_default(), held(&event.object)),
                _ => (held(&event.object), Vec::new()),
            };
            let known =
                !matches!(&event.object, Object::Task(task) if task.status.state < TaskState::Assigned);
            for allocated in was.iter().filter(|allocated| known && !is.contains(allocated)) {
                self.released_at.insert(*allocated, now);
            }
            // Static addresses pass from one task to the next without a quarantine.
            let is_static = |allocated: &&IpAddr| {
                let services = self.store.view().services();
                let mut reserved = services.flat_map(|service| &service.endpoint.reserved);
                reserved.any(|own| own.addresses.iter().any(|address| address == **allocated))
            };
            let chosen: Vec<IpAddr> = is.iter().filter(is_static).copied().collect();
            for allocated in is
                .iter()
                .filter(|allocated| !was.contains(allocated) && !chosen.contains(allocated))
            {
                let since = self.released_at.remove(allocated).map(|at| now.since(at));
                assert!(
                    since.is_none_or(|since| since >= QUARANTINE_PERIOD),
                    "{allocated:?} was quarantined for only {since:?}"
                );
            }
        }
    }

    pub(super) fn check_state(&mut self) {
        let view = self.store.snapshot();
        assert_eq!(check::addresses(&view), Vec::<String>::new());
        for (node, worker) in &self.workers {
            if self.undelivered.is_empty() && self.sessions.is_open(node) {
                assert_eq!(check::tables(&view, node, &worker.tables), Vec::<String>::new());
            }
        }
        let mut live = BTreeMap::new();
        for task in view.tasks() {
            self.waits_seen.extend(task.wait.as_ref().map(|wait| wait.code));
            if task.desired <= DesiredState::Running {
                let others: &mut Vec<&Task> = live.entry((&task.service, &task.slot)).or_default();
                // A slot may have two live tasks during an update or a start-first drain, and while one of them is held.
                let starts_first = view.service(&task.service).is_none_or(|service| {
                    service.spec.update.order == UpdateOrder::StartFirst || service.update.is_some()
                });
                others.push(task);
                let is_held = others.iter().any(|task| task.desired == DesiredState::Ready);
                let limit = if starts_first || is_held { 2 } else { 1 };
                assert!(
                    others.len() <= limit,
                    "a slot has too many live tasks: {others:?}"
                );
            }
            check_wait(task);
            assert!(
                view.revision(&task.revision_key()).is_some(),
                "a task without its revision"
            );
        }
        for node in view.nodes() {
            check_node(&view, node);
        }
    }
}

/// Returns the addresses that an object holds.
fn held(object: &Object) -> Vec<IpAddr> {
    let attachments = match object {
        Object::Task(task) if task.status.state.is_terminal() => &[][..],
        Object::Task(task) => &task.attachments,
        Object::Service(service) => &service.endpoint.vips,
        _ => &[],
    };
    attachments
        .iter()
        .flat_map(|attachment| attachment.addresses.iter())
        .collect()
}

/// Checks that waiting tasks have a wait code, and that running and finished ones have none except
/// `PortTaken` and that of a node that is down.
fn check_wait(task: &Task) {
    let state = task.status.state;
    let should_run = task.desired == DesiredState::Running;
    let stopping = task.desired >= DesiredState::Shutdown;
    let waits = !state.is_terminal()
        && (stopping || state <= TaskState::Assigned || (state == TaskState::Ready && !should_run));
    if waits {
        assert!(task.wait.is_some(), "it waits without a reason: {task:?}");
    }
    if state.is_terminal() || (state == TaskState::Running && !stopping) {
        let code = task.wait.as_ref().map(|wait| wait.code);
        let reported = code.filter(|code| {
            ![WaitCode::PortTaken, WaitCode::NoReadyNode].contains(code) || state.is_terminal()
        });
        assert_eq!(reported, None, "it does not wait: {task:?}");
    }
}

/// Checks that a node is not overcommitted and has no duplicate host port.
fn check_node(view: &StoreView, node: &Node) {
    let mut cpu = 0;
    let mut memory = 0;
    let mut ports = BTreeSet::new();
    // A provisional task takes nothing until it may start.
    let on_node = view.tasks_on_node(&node.id).filter(|task| {
        !task.is_provisional || task.desired == DesiredState::Running || task.status.has_run()
    });
    for task in
        on_node.filter(|task| task.status.state >= TaskState::Assigned && !task.status.state.is_terminal())
    {
        let revision = view.revision(&task.revision_key()).unwrap();
        cpu += revision.task.reservations.cpu.0;
        memory += revision.task.reservations.memory.0;
        let own = |port: &&PublishedPort| port.mode == PortMode::Host;
        for port in revision.ports.iter().filter(own) {
            assert!(
                ports.insert((port.protocol, port.published, port.host_ip)),
                "a port twice: {task:?}"
            );
        }
    }
    let has = node.description.as_ref().map(|d| d.resources).unwrap_or_default();
    assert!(
        cpu <= has.cpu.0 && memory <= has.memory.0,
        "over its reservations: {node:?}"
    );
}
