//! Renders jobs and their runs.

use super::service::Summary;
use crate::{
    output::{Column, Listing},
    units::{ago, human_duration, rfc3339},
};
use shoal_core::model::{JobRun, Service, WallTime};

const JOB_COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Schedule", "SCHEDULE"),
    Column::new("Last", "LAST"),
    Column::new("Next", "NEXT"),
    Column::hidden("NextAt", "NEXT AT"),
];

const RUN_COLUMNS: &[Column] = &[
    Column::new("Run", "RUN"),
    Column::new("Due", "DUE"),
    Column::new("Started", "STARTED"),
    Column::new("Duration", "DURATION"),
    Column::new("State", "STATE"),
    Column::new("Error", "ERROR"),
    Column::hidden("StartedAt", "STARTED AT"),
];

pub(crate) fn listing(summaries: &[Summary], now: WallTime) -> Listing {
    let mut listing = Listing::new(JOB_COLUMNS);
    for summary in summaries
        .iter()
        .filter(|summary| summary.service.spec.mode.is_job())
    {
        let spec = &summary.service.spec;
        let status = &summary.service.automation.job;
        let cron = spec.automation.schedule.as_ref().map(|schedule| &schedule.cron);
        let next_at = if status.suspended || summary.service.is_stopped() {
            None
        } else {
            cron.and_then(|cron| cron.next_after(status.handled_until))
        };
        let last = match status.runs.last() {
            _ if cron.is_none() => format!("{} running, {} completed", summary.running, summary.completed),
            Some(JobRun {
                state,
                finished_at: Some(at),
                ..
            }) => format!("{} {}", state.name(), ago(*at, now).to_lowercase()),
            Some(run) if summary.running == 0 => {
                format!("active for {}, no task running", duration(run, now))
            }
            Some(run) => format!("running for {}", duration(run, now)),
            None => "never".to_owned(),
        };
        let next = match next_at {
            Some(at) => format!("in {}", human_duration(at.since(now)).to_lowercase()),
            None if summary.service.is_stopped() => "stopped".to_owned(),
            None if cron.is_some() && status.suspended => "suspended".to_owned(),
            None if status.on_demand => "on demand".to_owned(),
            None => String::new(),
        };
        listing.push(vec![
            spec.name.as_str().into(),
            cron.map(ToString::to_string).unwrap_or_default().into(),
            last.into(),
            next.into(),
            next_at.map(rfc3339).unwrap_or_default().into(),
        ]);
    }
    listing
}

/// Lists a job's runs, newest first.
pub(crate) fn history(job: &Service, now: WallTime) -> Listing {
    let calendar = job
        .spec
        .automation
        .schedule
        .as_ref()
        .and_then(|schedule| schedule.cron.calendar().ok());
    let format = |due| {
        calendar
            .as_ref()
            .map_or_else(|| rfc3339(due), |calendar| calendar.format(due))
    };
    let mut listing = Listing::new(RUN_COLUMNS);
    for run in job.automation.job.runs.iter().rev() {
        listing.push(vec![
            run.number.to_string().into(),
            run.due.map_or("on request".to_owned(), format).into(),
            ago(run.started_at, now).into(),
            duration(run, now).into(),
            run.state.name().into(),
            run.message.as_str().into(),
            rfc3339(run.started_at).into(),
        ]);
    }
    listing
}

fn duration(run: &JobRun, now: WallTime) -> String {
    human_duration(run.finished_at.unwrap_or(now).since(run.started_at)).to_lowercase()
}
