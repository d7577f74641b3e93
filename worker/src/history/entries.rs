//! The entries that a node adds to a service's timeline.

use crate::clock;
use crate::session::board::PostedReport;
use serde::{Deserialize, Serialize};
use shoal_agent_runtime::OomCause;
use shoal_api::v1;
use shoal_core::model::{ServiceId, Slot, TaskId, TaskReason, TaskState, WallTime};

/// Maximum length of an entry's detail, which may quote a health check.
const MAX_DETAIL_CHARS: usize = 500;

/// One line of a service's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) wall: WallTime,
    kind: String,
    detail: String,
    is_failure: bool,
    task: Option<TaskRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TaskRun {
    id: TaskId,
    attempt: u32,
    slot: Slot,
}

impl Entry {
    /// Describes the requests that got a status of 500 or higher. The first was noticed at `wall`.
    pub(crate) fn failed_requests(wall: WallTime, errors: u64, requests: u64) -> Self {
        Self {
            wall,
            kind: "requests".to_owned(),
            detail: format!("{errors} of {requests} routed requests failed"),
            is_failure: true,
            task: None,
        }
    }

    /// Describes the first of a series of failed probes. Their output may hold a password.
    pub(crate) fn failed_check(posted: &PostedReport) -> Self {
        Self::of_task(posted, clock::wall(), "health", "a health check has failed", true)
    }

    /// Describes the kills that have raised the task's count to its present value.
    pub(crate) fn killed_process(posted: &PostedReport, cause: OomCause) -> Self {
        let limit = match (posted.task.spec.container.limits.memory, cause) {
            (None, _) | (_, OomCause::Node) => "its node ran out of memory".to_owned(),
            (Some(limit), OomCause::OwnLimit) => format!("out of memory at its limit of {limit}"),
            (Some(limit), OomCause::Unknown) => {
                format!("out of memory at its limit of {limit} or its node's")
            }
        };
        let detail = format!(
            "a process was killed: {limit} ({} in this task)",
            posted.oom_kills
        );
        Self::of_task(posted, clock::wall(), "oom", &detail, true)
    }

    fn of_task(posted: &PostedReport, wall: WallTime, kind: &str, detail: &str, is_failure: bool) -> Self {
        Self {
            wall,
            kind: kind.to_owned(),
            detail: format!("{detail:.MAX_DETAIL_CHARS$}"),
            is_failure,
            task: Some(TaskRun {
                id: posted.task.id.clone(),
                attempt: posted.report.attempt,
                slot: posted.task.slot.clone(),
            }),
        }
    }

    /// Returns what identifies an entry that a restarted daemon records again.
    pub(super) fn identity(&self) -> Option<(TaskId, u32, String)> {
        if self.kind == "health" {
            return None;
        }
        let task = self.task.as_ref()?;
        Some((task.id.clone(), task.attempt, self.detail.clone()))
    }

    pub(super) fn into_wire(self, service: &ServiceId) -> v1::TimelineEntry {
        let (task, slot) = self
            .task
            .map(|task| (task.id.to_string(), task.slot.into()))
            .unzip();
        v1::TimelineEntry {
            wall: self.wall.0,
            kind: self.kind,
            detail: self.detail,
            is_failure: self.is_failure,
            service: service.to_string(),
            task: task.unwrap_or_default(),
            slot,
            ..v1::TimelineEntry::default()
        }
    }
}

/// Returns the start or the end of a task's process that lies between two of its reports.
pub(super) fn between(old: Option<&PostedReport>, new: &PostedReport) -> Vec<Entry> {
    let report = &new.report;
    let mut entries = Vec::new();
    let old = old
        .map(|old| &old.report)
        .filter(|old| old.attempt == report.attempt);
    // A task that an earlier release stored has no revision, and may have run long before its first report.
    let is_new = old.map_or(new.task.revision != 0, |old| old.pid.is_none());
    if report.pid.is_some() && !report.state.is_terminal() && is_new {
        let detail = match new.task.revision {
            0 => "started".to_owned(),
            revision => format!("started with revision {revision}"),
        };
        entries.push(Entry::of_task(new, new.wall, "start", &detail, false));
    }
    if report.state.is_terminal() && old.is_none_or(|old| !old.state.is_terminal()) {
        let kind = match report.reason {
            Some(TaskReason::OutOfMemory) => "oom",
            _ => "exit",
        };
        let code = report.exit_code.map(|code| format!(" with exit code {code}"));
        let plain = || format!("{}{}", report.state.name(), code.unwrap_or_default());
        let detail = report.error.clone().unwrap_or_else(plain);
        let is_failure = matches!(report.state, TaskState::Failed | TaskState::Rejected);
        // A task that was only prepared, and then shut down, has done nothing.
        if is_failure || report.exit_code.is_some() {
            entries.push(Entry::of_task(new, new.wall, kind, &detail, is_failure));
        }
    }
    entries
}
