//! Replicated services: keeps the number of slots equal to the replica count.
//!
//! Scaling up fills the lowest free numbers. Scaling down follows Swarm: it removes slots that are not
//! running first, then those on the nodes with the most replicas, then the highest numbers.

use super::{
    slot::{SlotState, state_of},
    tasks::{InheritedState, create, for_each_replica, is_live, slot_tasks, stop},
};
use crate::{
    draft::Draft,
    model::{DesiredState, NodeId, Service, Slot, TaskState},
    store::StoreView,
};
use std::{cmp::Ordering, collections::BTreeMap};

/// Brings the number of slots to `replicas`. Creates or removes at most `budget` slots, and returns false if
/// work remains.
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, replicas: u32, budget: usize) -> bool {
    let slots = occupied(draft.view(), service);
    let desired = usize::try_from(replicas).unwrap_or(usize::MAX);
    let difference = desired.abs_diff(slots.len());
    match slots.len().cmp(&desired) {
        Ordering::Equal => {}
        Ordering::Less => {
            for number in free_numbers(&slots, difference.min(budget)) {
                create(draft, service, &Slot::Replica(number), InheritedState::default());
            }
        }
        Ordering::Greater => {
            for number in slots_to_remove(slots, difference.min(budget)) {
                for task in slot_tasks(draft.view(), service, &Slot::Replica(number)) {
                    stop(draft, &task, DesiredState::Remove, "its service was scaled down");
                }
            }
        }
    }
    difference <= budget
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
        slots.extend((state != SlotState::Vacant).then(|| OccupiedSlot {
            number,
            live: state == SlotState::Live,
            running: live.is_some_and(|task| task.status.state == TaskState::Running),
            node: live.and_then(|task| task.node.as_ref()),
        }));
    });
    slots
}

/// Returns the lowest `count` numbers that are not among `slots`, which are sorted.
fn free_numbers(slots: &[OccupiedSlot<'_>], count: usize) -> Vec<u32> {
    let mut taken = slots.iter().map(|slot| slot.number).peekable();
    let free = (1..=u32::MAX).filter(|number| taken.next_if_eq(number).is_none());
    free.take(count).collect()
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
