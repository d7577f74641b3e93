//! Replicated services: as many slots as the user wants.
//!
//! Too few: the lowest free numbers are filled. Too many: the least useful slots go, as in Swarm: first
//! those that do not run, then those on the nodes that have the most of this service, then the highest.

use super::{
    slot::{Standing, standing_of},
    tasks::{Heritage, create, for_each_replica, is_live, of_slot, stop},
};
use crate::{
    model::{DesiredState, NodeId, Service, Slot, TaskState},
    planner::Draft,
    store::StoreView,
};
use std::{cmp::Ordering, collections::BTreeMap};

/// Brings the number of slots to `replicas`, creating or removing at most `budget` of them. False if
/// more remains to be done.
pub(crate) fn reconcile(draft: &mut Draft<'_>, service: &Service, replicas: u32, budget: usize) -> bool {
    let slots = occupied(draft.view(), service);
    let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);
    let difference = wanted.abs_diff(slots.len());
    match slots.len().cmp(&wanted) {
        Ordering::Equal => {}
        Ordering::Less => {
            for number in free_numbers(&slots, difference.min(budget)) {
                create(draft, service, &Slot::Replica(number), Heritage::default());
            }
        }
        Ordering::Greater => {
            for number in least_useful(slots, difference.min(budget)) {
                for task in of_slot(draft.view(), service, &Slot::Replica(number)) {
                    stop(draft, &task, DesiredState::Remove, "its service was scaled down");
                }
            }
        }
    }
    difference <= budget
}

/// An occupied slot, as far as its usefulness goes.
#[derive(Debug)]
struct Occupied<'a> {
    number: u32,
    live: bool,
    running: bool,
    node: Option<&'a NodeId>,
}

fn occupied<'a>(view: &'a StoreView, service: &Service) -> Vec<Occupied<'a>> {
    let mut slots = Vec::new();
    for_each_replica(view, service, |number, tasks| {
        let standing = standing_of(view, tasks.iter().copied());
        let live = tasks.iter().rev().find(|task| is_live(task));
        slots.extend((standing != Standing::Vacant).then(|| Occupied {
            number,
            live: standing == Standing::Live,
            running: live.is_some_and(|task| task.status.state == TaskState::Running),
            node: live.and_then(|task| task.node.as_ref()),
        }));
    });
    slots
}

/// Returns the lowest `count` numbers that are not among `slots`, which are sorted.
fn free_numbers(slots: &[Occupied<'_>], count: usize) -> Vec<u32> {
    let mut taken = slots.iter().map(|slot| slot.number).peekable();
    let free = (1..=u32::MAX).filter(|number| taken.next_if_eq(number).is_none());
    free.take(count).collect()
}

/// Returns the numbers of the `count` least useful slots.
fn least_useful(mut slots: Vec<Occupied<'_>>, count: usize) -> Vec<u32> {
    // Which of its node's slots each one is: the first of every node is worth more than any second.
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
