//! The leader's requests to a mirror's nodes: fail over, swap the roles, or replace the standby.

use super::placement::{Group, Probes};
use crate::{
    data::volumes::holds::is_lost,
    model::{CopyState, Handover, Mirror, MirrorCopy, Timestamp, WallTime},
    store::StoreView,
};
use std::time::Duration;

/// Long enough for a reboot, after which only the changed blocks are copied.
const REPLACE_AFTER: Duration = Duration::from_secs(600);

/// Returns the record with the requests that are due, if they differ from the stored ones.
pub fn steer(
    view: &StoreView,
    name: &str,
    probes: &Probes,
    (now, wall): (Timestamp, WallTime),
) -> Option<Mirror> {
    let old = super::of(view, name).filter(|it| it.is_confirmed(view.epoch()) && !view.is_on_hold())?;
    let mut new = old.clone();
    let group = Group::of(view, name);
    new.retired.retain(|it| view.node(it).is_some());
    new.successor.take_if(|it| is_lost(view, it));
    new.target.take_if(|it| {
        *it == old.primary.node
            || is_lost(view, it)
            || group.exclusion(it).is_some()
            || (old.copy_on(it).is_none() && old.successor.is_none())
    });
    new.handover = handover(view, name, &new, &group);
    if old
        .standby
        .as_ref()
        .is_some_and(|it| has_failed(view, it) || group.exclusion(&it.node).is_some())
    {
        new.unfit_since.get_or_insert(wall);
    } else if old.in_sync {
        new.unfit_since = None;
    }
    if !probes.is_empty() && needs_standby(view, name, wall) {
        new.successor = group
            .choose(
                (name, old.size),
                &Vec::from_iter(old.copies().map(|it| &it.node)),
                probes,
                now,
            )
            .ok();
    }
    let differs = new != *old;
    new.generation.number += 1;
    differs.then_some(new)
}

/// Returns whether the leader should probe the nodes for another standby.
pub fn needs_standby(view: &StoreView, name: &str, wall: WallTime) -> bool {
    super::of(view, name).is_some_and(|mirror| {
        let is_overdue = |it: &MirrorCopy| {
            mirror
                .unfit_since
                .is_some_and(|since| wall.since(since) >= REPLACE_AFTER)
                && (has_failed(view, it) || Group::of(view, name).exclusion(&it.node).is_some())
        };
        mirror.successor.is_none()
            && !has_failed(view, &mirror.primary)
            && (mirror.primary.report.is_serving || !mirror.has_data())
            && mirror
                .standby
                .as_ref()
                .is_none_or(|it| view.node(&it.node).is_none() || is_overdue(it))
    })
}

pub fn has_failed(view: &StoreView, copy: &MirrorCopy) -> bool {
    is_lost(view, &copy.node) || copy.report.state == CopyState::Broken
}

fn handover(view: &StoreView, name: &str, mirror: &Mirror, group: &Group<'_>) -> Handover {
    let standby = mirror
        .standby
        .as_ref()
        .filter(|it| mirror.in_sync && mirror.has_data() && !has_failed(view, it));
    let Some(standby) = standby
        .map(|it| &it.node)
        .filter(|it| group.obstacle(it).is_none())
    else {
        return Handover::None;
    };
    if !group
        .mirrors()
        .all(|it| it.has_data() && (it.in_sync || it.primary.node == *standby))
    {
        return Handover::None;
    }
    let primary = &mirror.primary;
    if has_failed(view, primary) || (mirror.handover == Handover::Promoting && !primary.report.is_serving) {
        return Handover::Promoting;
    }
    // A failed disk, or a race that only some of a task's mirrors have won, can split them. They follow the one that has moved.
    let is_split = group
        .mirrors()
        .max_by_key(|it| (!it.in_sync, it.term))
        .is_some_and(|it| it.primary.node == *standby)
        && group.mirrors().all(|it| it.target.is_none());
    let is_wanted =
        is_split || mirror.target.as_ref() == Some(standby) || group.exclusion(&primary.node).is_some();
    let is_busy = view
        .volume_operations()
        .any(|it| !it.is_finished() && it.involves(name, &primary.node));
    if is_wanted && (!is_busy || mirror.handover == Handover::Stopping) {
        Handover::Stopping
    } else {
        Handover::None
    }
}
