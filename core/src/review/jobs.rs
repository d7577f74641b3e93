//! Finds the jobs that a request runs although their user has not asked for that.

use super::{Finding, FindingCode, Transition};
use crate::{model::Service, plan::dependencies};

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let describe = |job: &Service| {
        let old = change.before.service(&job.id)?;
        let name = &job.spec.name;
        let is_forced = old.spec.task.force_update != job.spec.task.force_update;
        if !old.runs_on_request() || !starts_run(old, job) || is_forced {
            return None;
        }
        let cause = if dependencies::is_awaited(change.after, job) {
            "other services wait for it to complete"
        } else {
            "the cluster's upgrade is not finalised; to turn it off, suspend or remove it instead"
        };
        let message = format!("without its schedule, the job {name} runs at once, because {cause}");
        Some(FindingCode::UnscheduledRun.about(name, message))
    };
    change.written().filter_map(describe).collect()
}

/// Returns whether a change of a job starts a run.
pub(super) fn starts_run(old: &Service, new: &Service) -> bool {
    if new.runs_on_request() {
        return new.automation.job.last_number() > old.automation.job.last_number();
    }
    new.spec.mode.is_job() && !new.is_stopped() && (old.revision != new.revision || old.runs_on_request())
}
