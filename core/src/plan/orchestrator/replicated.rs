//! Replicated services: keeps the number of slots equal to the replica count.
//!
//! Scaling up fills the lowest free numbers. Scaling down follows Swarm: it removes slots that are not
//! running first, then those on the nodes with the most replicas, then the highest numbers.

use super::{
    census::set_member,
    slot::{SlotState, slot_state, state_of},
    tasks::{InheritedState, create, for_each_replica, is_live, slot_tasks, stop},
};
use crate::{
    model::{DesiredState, NodeId, Service, Slot, Task, TaskState},
    plan::{canary, draft::Draft},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The numbers of a service's slots that are not vacant.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaSlots {
    replicas: BTreeSet<u32>,
    canaries: BTreeSet<u32>,
}

impl ReplicaSlots {
    pub(super) fn record(&mut self, view: &StoreView, number: u32, tasks: &[Arc<Task>]) {
        let set = if Slot::Replica(number).is_canary() {
            &mut self.canaries
        } else {
            &mut self.replicas
        };
        set_member(set, number, state_of(view, tasks.iter()) != SlotState::Vacant);
    }
}

/// Brings the number of slots to `replicas`. Creates or removes at most `budget` slots, and returns false if
/// work remains.
///
/// `surplus` carries the slots chosen for removal from one call to the next, because choosing them ranks all
/// slots.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    (service, replicas): (&Service, u32),
    ReplicaSlots {
        replicas: slots,
        canaries,
    }: &ReplicaSlots,
    surplus: &mut Vec<u32>,
    budget: usize,
) -> bool {
    canary::reconcile_slots(draft, service, canaries);
    let desired = usize::try_from(replicas).unwrap_or(usize::MAX);
    let difference = desired.abs_diff(slots.len());
    if slots.len() <= desired {
        for number in free_numbers(slots).take(difference.min(budget)) {
            create(draft, service, &Slot::Replica(number), InheritedState::default());
        }
    } else {
        if surplus.len() != difference {
            *surplus = slots_to_remove(occupied(draft.view(), service), difference);
        }
        for number in surplus.drain(..surplus.len().min(budget)) {
            // Nobody could look at the tasks of an autoscaled service beforehand.
            let keeps_history = service.spec.automation.autoscale.is_some();
            vacate(
                draft,
                service,
                &Slot::Replica(number),
                keeps_history,
                "its service was scaled down",
            );
        }
    }
    difference <= budget
}

/// Empties a slot. With `keeps_history`, its tasks stay listed with their logs, if the slot is vacant all the same.
pub(crate) fn vacate(
    draft: &mut Draft<'_>,
    service: &Service,
    slot: &Slot,
    keeps_history: bool,
    reason: &str,
) {
    let history = keeps_history.then_some(DesiredState::Shutdown);
    for desired in history.into_iter().chain([DesiredState::Remove]) {
        for task in slot_tasks(draft.view(), service, slot) {
            stop(draft, &task, desired, reason);
        }
        if slot_state(draft.view(), service, slot) == SlotState::Vacant {
            return;
        }
    }
}

/// Returns the slot numbers that are not in `taken`, in ascending order.
pub(super) fn free_numbers(taken: &BTreeSet<u32>) -> impl Iterator<Item = u32> {
    let count = u32::try_from(taken.len()).unwrap_or(u32::MAX);
    let has_no_gaps = taken.last() == Some(&count);
    let first = if has_no_gaps { count.saturating_add(1) } else { 1 };
    let mut taken = taken.range(first..).copied().peekable();
    (first..=u32::MAX).filter(move |number| taken.next_if_eq(number).is_none())
}

/// The properties of an occupied slot that rank it for scale-down.
#[derive(Debug)]
struct OccupiedSlot<'a> {
    number: u32,
    live: bool,
    running: bool,
    node: Option<&'a NodeId>,
}

fn occupied<'a>(view: &'a StoreView, service: &Service) -> Vec<OccupiedSlot<'a>> {
    let mut slots = Vec::new();
    for_each_replica(view, service, |number, tasks| {
        let state = state_of(view, tasks.iter().copied());
        let live = tasks.iter().rev().find(|task| is_live(task));
        let is_replica = state != SlotState::Vacant && !Slot::Replica(number).is_canary();
        slots.extend(is_replica.then(|| OccupiedSlot {
            number,
            live: state == SlotState::Live,
            running: live.is_some_and(|task| task.status.state == TaskState::Running),
            node: live.and_then(|task| task.node.as_ref()),
        }));
    });
    slots
}

/// Returns the numbers of the `count` slots to remove first.
fn slots_to_remove(mut slots: Vec<OccupiedSlot<'_>>, count: usize) -> Vec<u32> {
    // Rank each slot within its node, so that any node's second replica is removed before another's first.
    let mut on_node: BTreeMap<Option<&NodeId>, u32> = BTreeMap::new();
    slots.sort_by_key(|slot| (!slot.running, slot.number));
    let mut ranked: Vec<_> = slots
        .into_iter()
        .map(|slot| {
            let nth = on_node.entry(slot.node).or_default();
            *nth += 1;
            (!slot.live, !slot.running, *nth, slot.number)
        })
        .collect();
    ranked.sort_unstable();
    ranked
        .iter()
        .rev()
        .take(count)
        .map(|(_, _, _, number)| *number)
        .collect()
}
