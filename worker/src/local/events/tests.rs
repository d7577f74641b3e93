//! Tests of the journal's bounds, holds and readers, and of the order of a container's events.

use super::journal::{AwaitedStatus, HOLD_TIMEOUT, MAX_BYTES};
use super::*;
use crate::tasks::task::Origin;
use crate::testing::assigned;
use futures::{FutureExt, StreamExt};
use shoal_agent_runtime::{Exit, ExitReason};
use shoal_api::v1::StandaloneChangeKind as Kind;
use shoal_core::model::{Labels, TaskState};
use std::time::{Instant, SystemTime};

/// Returns the actions that the stream has ready, followed by `end` if it is complete.
fn ready(stream: &mut EventStream) -> Vec<String> {
    let mut actions = Vec::new();
    while let Some(Some(Ok(response))) = stream.next().now_or_never() {
        actions.extend(response.events.into_iter().map(|event| event.action));
        actions.extend(response.end.then(|| "end".to_owned()));
    }
    actions
}

fn change(events: &NodeEvents, kind: Kind, id: &str, name: &str) {
    let change = v1::StandaloneChange {
        kind: kind.into(),
        id: id.to_owned(),
        name: name.to_owned(),
        ..v1::StandaloneChange::default()
    };
    events.update(|state| state.apply_change(change, Labels::new()));
}

#[tokio::test]
async fn replays_a_time_range_and_resumes_after_a_restart() {
    let events = NodeEvents::default();
    for (wall, action) in [(10, "a"), (20, "b"), (30, "c")] {
        let mut event = event("volume", action, "v", Attributes::new());
        event.wall = wall;
        events.update(|state| state.journal.push(event));
    }
    let read = |since, until, resume| events.read(v1::NodeEventsRequest { since, until, resume });
    assert_eq!(ready(&mut read(Some(20), Some(20), None)), ["b", "end"]);
    assert_eq!(ready(&mut read(None, Some(40), None)), ["a", "b", "c", "end"]);
    let journal = events.state().journal.created_at;
    let cursor = |journal| Some(v1::EventCursor { journal, next: 2 });
    assert_eq!(ready(&mut read(None, None, cursor(journal))), ["c"]);
    assert_eq!(ready(&mut read(None, None, cursor(journal - 1))), ["a", "b", "c"]);
    let mut live = read(None, None, None).fuse().boxed();
    events.record("volume", "d", "v", &[]);
    events.close();
    assert_eq!(ready(&mut live), ["d"]);
    assert!(matches!(live.next().now_or_never(), Some(None)));
}

#[tokio::test]
async fn slow_reader_skips_dropped_events() {
    let events = NodeEvents::default();
    let mut slow = events.read(v1::NodeEventsRequest::default());
    let large = "x".repeat(MAX_BYTES / 3);
    for action in ["a", "b", "c", "d"] {
        events.record("volume", action, &large, &[]);
    }
    assert_eq!(ready(&mut slow), ["c", "d"]);
}

#[tokio::test]
async fn holds_events_until_their_status_is_stored() {
    let events = NodeEvents::default();
    let mut stream = events.read(v1::NodeEventsRequest::default());
    let task = assigned(1).id;
    let now = Instant::now();
    for (action, has_ended) in [("start", false), ("die", true)] {
        let status = AwaitedStatus {
            task: task.clone(),
            attempt: 0,
            has_ended,
        };
        events.update(|state| state.journal.hold(status, now));
        events.record("container", action, "c", &[]);
    }
    events.record("volume", "later", "v", &[]);
    assert_eq!(events.state().journal.read(0, now + HOLD_TIMEOUT).events.len(), 3);
    for (task, state, pid, expect) in [
        (&task, TaskState::Starting, None, &[][..]),
        (&assigned(2).id, TaskState::Complete, Some(7), &[]),
        (&task, TaskState::Running, Some(7), &["start"]),
        (&task, TaskState::Complete, Some(7), &["die", "later"]),
    ] {
        let mut report = Report::new(&Origin::Fresh);
        (report.state, report.pid) = (state, pid);
        events.reports_stored(&[(task.clone(), report)]);
        assert_eq!(ready(&mut stream), expect, "{state:?}");
    }
}

#[tokio::test]
async fn container_is_created_once_and_destroyed_once_after_its_exit() {
    let events = NodeEvents::default();
    let mut stream = events.read(v1::NodeEventsRequest::default());
    let id = "a".repeat(64);
    let run = assigned(1).container(0).unwrap();
    change(&events, Kind::Exists, "old", "old");
    change(&events, Kind::Created, &id, "web");
    change(&events, Kind::Exists, &id, "web");
    assert_eq!(ready(&mut stream), ["create"]);
    events.update(|state| state.apply_list(vec![id.clone()]));
    assert_eq!(ready(&mut stream), ["destroy"], "the list lacks `old`");
    events.signalling(&run, Signal::TERM);
    change(&events, Kind::Restarting, &id, "app");
    events.update(|state| state.record_start(&id, &run));
    events.update(|state| state.record_container("app", "restart", Attributes::new()));
    assert_eq!(ready(&mut stream), ["rename", "start", "restart"]);
    change(&events, Kind::Removed, &id, "app");
    events.signalling(&run, Signal::KILL);
    events.container(&run, "stop", &[]);
    assert_eq!(ready(&mut stream), ["kill"]);
    let exit = Exit {
        code: 137,
        signal: Some(9),
        oom_killed: false,
        oom_cause: shoal_agent_runtime::OomCause::Unknown,
        reason: ExitReason::Exited,
        at: SystemTime::now(),
    };
    events.update(|state| state.record_exit(&id, &exit));
    events.update(|state| state.destroy_if_due(&id));
    events.destroyed(&id.parse().unwrap());
    assert_eq!(ready(&mut stream), ["stop", "die", "destroy"]);
    assert!(!events.state().containers.add(&id, Default::default()));
}
