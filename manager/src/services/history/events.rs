//! Adds what the cluster did by itself to a timeline, from this manager's events: outages of nodes, and the course of updates.

use super::Timeline;
use crate::driver::DriverHandle;
use shoal_api::{limits::BATCH_OBJECTS, v1};
use shoal_core::{
    model::{NodeState, UpdateState, WallTime, calendar::format_utc},
    report::events::{ClusterEvent, EventAction, EventSubject},
};

pub(super) fn add(timeline: &mut Timeline, handle: &DriverHandle) {
    let since = timeline.created_at().max(*timeline.range.start());
    let (position, gap) = handle.position_since(Some(WallTime(since)));
    if let Some(gap) = gap {
        let time = format_utc(gap.known_since);
        timeline.warn(format!(
            "the outages of nodes and the results of updates before {time} are no longer known"
        ));
    }
    let mut index = position.index;
    while let Ok(page) = handle.cluster_events_after(index, BATCH_OBJECTS) {
        let entries = Vec::from_iter(page.events.iter().filter_map(|event| entry(timeline, event)));
        timeline.response.entries.extend(entries);
        index = page.upto;
        if page.is_last {
            break;
        }
    }
}

fn entry(timeline: &Timeline, event: &ClusterEvent) -> Option<v1::TimelineEntry> {
    let object = &event.object;
    let attribute = |key: &str| event.attributes.get(key);
    let mut entry = v1::TimelineEntry {
        wall: event.wall.0,
        ..v1::TimelineEntry::default()
    };
    if object.subject == EventSubject::Node && timeline.nodes.iter().any(|id| id.as_str() == object.id) {
        let state = attribute("state.new").or_else(|| attribute("availability.new"))?;
        entry.is_failure = state == NodeState::Down.name();
        (entry.kind, entry.detail) = ("node".to_owned(), format!("the node's state is now {state}"));
        entry.node.clone_from(&object.name);
        return Some(entry);
    }
    entry
        .service
        .clone_from(&timeline.services.get(&object.id)?.spec.name);
    match event.action {
        EventAction::Create | EventAction::Remove => return None,
        EventAction::Update => {
            let state = attribute("updatestate.new")
                .filter(|state| !["", UpdateState::Updating.name()].contains(&state.as_str()))?;
            entry.is_failure = state != UpdateState::Completed.name();
            (entry.kind, entry.detail) = ("update".to_owned(), state.replace('_', " "));
        }
        action => {
            let pairs = event
                .attributes
                .iter()
                .map(|(key, value)| format!("{key}: {value}"));
            entry.is_failure = matches!(action, EventAction::RunFailed | EventAction::RebalanceFailed);
            (entry.kind, entry.detail) = (action.name().to_owned(), Vec::from_iter(pairs).join(", "));
        }
    }
    Some(entry)
}
