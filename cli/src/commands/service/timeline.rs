//! Prints what has happened to a service, for `shoal service why`.

use crate::{
    commands::now,
    connect::Connection,
    output::{Column, ListArgs, Listing, note_line, one_line, print},
    response::rpc_error,
    units::{parse_time, rfc3339},
    view::short_id,
};
use anyhow::Result;
use shoal_api::v1::{self, get_timeline_request::Target, slot::Slot};
use shoal_core::model::WallTime;

/// Without a range, this many entries of the last day are shown.
const RECENT_ENTRIES: usize = 20;
const DAY_NANOS: i64 = 24 * 3_600_000_000_000;

const COLUMNS: &[Column] = &[
    Column::new("Time", "TIME"),
    Column::new("Event", "EVENT"),
    Column::new("Slot", "SLOT"),
    Column::new("Task", "TASK"),
    Column::new("Node", "NODE"),
    Column::new("User", "USER"),
    Column::new("Commit", "COMMIT"),
    Column::new("Detail", "DETAIL"),
    Column::hidden("Failure", "FAILURE"),
];

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct RangeArgs {
    /// Show the timeline since a timestamp (2026-01-02T13:23:37Z) or relative time (12h)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<WallTime>,
    /// Show the timeline until a timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    until: Option<WallTime>,
}

impl RangeArgs {
    pub(super) fn is_given(self) -> bool {
        self.since.or(self.until).is_some()
    }
}

pub(super) async fn show(
    connection: &Connection,
    service: String,
    range: RangeArgs,
    list: &ListArgs,
) -> Result<()> {
    let request = v1::GetTimelineRequest {
        target: Some(Target::Service(service)),
        since: range
            .since
            .map(|time| time.0)
            .or((!range.is_given()).then(|| now().0 - DAY_NANOS)),
        until: range.until.map(|time| time.0),
    };
    let timeline = connection
        .history()
        .get_timeline(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let omitted = if range.is_given() {
        0
    } else {
        timeline.entries.len().saturating_sub(RECENT_ENTRIES)
    };
    let mut listing = Listing::new(COLUMNS);
    for entry in timeline.entries.into_iter().skip(omitted) {
        let slot = match entry.slot.and_then(|slot| slot.slot) {
            Some(Slot::Replica(number)) => number.to_string(),
            Some(Slot::Node(_)) | None => String::new(),
        };
        listing.push(vec![
            rfc3339(WallTime(entry.wall - entry.wall % 1_000_000_000)).into(),
            entry.kind.into(),
            slot.into(),
            short_id(&entry.task, false).into(),
            entry.node.into(),
            entry.user.into(),
            entry.commit.into(),
            entry.detail.into(),
            entry.is_failure.into(),
        ]);
    }
    let heading = match omitted {
        _ if list.format.is_some() || list.quiet => String::new(),
        0 => "\n".to_owned(),
        count => format!("\n{count} earlier entries of the last day are shown with --since 24h.\n"),
    };
    print(&(heading + &listing.render(list)?))?;
    for warning in &timeline.warnings {
        note_line(&format!("shoal: warning: {}", one_line(warning)));
    }
    Ok(())
}
