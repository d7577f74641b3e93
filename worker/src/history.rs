//! What this node remembers of each service beyond its tasks: their logs, and the entries of its timeline.
//!
//! One thread owns the files (see `files`), so that recording never waits for the disk, and a read sees all earlier records.

mod entries;
mod files;
mod retention;
#[cfg(test)]
mod tests;

pub(crate) use entries::Entry;
pub use retention::LogRetention;

use crate::clock;
use crate::session::board::PostedReport;
use files::HistoryFiles;
use shoal_agent_runtime::ContainerId;
use shoal_api::v1;
use shoal_core::model::{ServiceId, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use tokio::sync::oneshot;

/// Maximum number of jobs that wait for the disk. Further records are dropped.
const QUEUE_LEN: usize = 4096;

type Job = Box<dyn FnOnce(&HistoryFiles) + Send>;

/// The handle to the node's history. Cheap to clone. The default one records nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServiceHistory(Option<SyncSender<Job>>);

impl ServiceHistory {
    /// Starts the thread, which ends with the last handle.
    pub(crate) fn open(state_dir: &Path, retention: LogRetention) -> std::io::Result<Self> {
        let files = HistoryFiles::new(state_dir, retention);
        let (jobs, queue) = sync_channel::<Job>(QUEUE_LEN);
        let thread = std::thread::Builder::new().name("history".to_owned());
        thread.spawn(move || queue.iter().for_each(|job| job(&files)))?;
        Ok(Self(Some(jobs)))
    }

    pub(crate) fn record(&self, service: &ServiceId, entry: Entry) {
        let service = service.clone();
        self.write(move |files| files.append(&service, &entry));
    }

    /// Records what has happened between two reports of a task.
    pub(crate) fn observe(&self, old: Option<&PostedReport>, new: &PostedReport) {
        // The first report of a daemon may be about a container of an earlier release, which has no link yet.
        let has_log = |posted: &PostedReport| posted.report.created.is_some() || posted.report.pid.is_some();
        // The end of the task repeats a link that a full disk has prevented.
        let is_due = |old: &PostedReport| {
            old.container != new.container || !has_log(old) || new.report.state.is_terminal()
        };
        if has_log(new) && old.is_none_or(is_due) {
            let task = new.task.clone();
            let container = new.container.clone();
            self.write(move |files| files.link(&task, &container));
        }
        for entry in entries::between(old, new) {
            self.record(&new.task.service, entry);
        }
    }

    /// Handles `Local.NodeHistory`. `current` has the containers of the node's tasks. Returns `None` if the disk lags.
    pub(crate) async fn read(
        &self,
        request: v1::NodeHistoryRequest,
        current: BTreeSet<ContainerId>,
    ) -> Option<v1::NodeHistoryResponse> {
        self.ask(move |files| files.read(&request, &current)).await
    }

    /// Deletes what exceeds the retention. `removed` has the time at which each former task has left. Returns those of them
    /// whose logs are gone.
    pub(crate) async fn prune(&self, removed: BTreeMap<ContainerId, WallTime>) -> Vec<ContainerId> {
        let pruned = self.ask(move |files| files.prune(&removed, clock::wall()));
        pruned.await.unwrap_or_default()
    }

    fn write(&self, work: impl FnOnce(&HistoryFiles) -> std::io::Result<()> + Send + 'static) {
        self.submit(Box::new(move |files| {
            if let Err(error) = work(files) {
                tracing::debug!(%error, "cannot record a service's history");
            }
        }));
    }

    async fn ask<T: Send + 'static>(
        &self,
        work: impl FnOnce(&HistoryFiles) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, result) = oneshot::channel();
        self.submit(Box::new(move |files| drop(reply.send(work(files)))));
        result.await.ok()
    }

    fn submit(&self, job: Job) {
        if self.0.as_ref().is_some_and(|jobs| jobs.try_send(job).is_err()) {
            tracing::debug!("the disk lags behind the services' history; dropping a record");
        }
    }
}
