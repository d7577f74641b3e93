//! The leader's work on volumes: it starts scheduled backups, and carries out operations through the nodes.
//!
//! `shoal_core::data::volumes::chores` decides what is due. All work ends with the leader's term, and the next leader
//! resumes it from the store.

mod backup;
pub(crate) mod jobs;
mod operation;
mod transfer;

use crate::{
    driver::{DriverHandle, WriteError, wall_now},
    leader::{LeaderTask, catch_panic},
    streams::StreamBroker,
};
use jobs::NodeJobs;
use shoal_api::v1::{self, data_job::Action};
use shoal_core::{
    data::volumes::chores::{self, Chore},
    model::{DataId, IdGen, NodeId, OperationId},
    plan::dispatcher::Position,
    request::{OperationProgress, Request, VolumeChange},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};

/// The interval at which schedules are examined.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);

/// Like `SCHEDULE_INTERVAL`, in an idle cluster whose store does not change. Kept secrets age even there.
const IDLE_SCHEDULE_INTERVAL: Duration = Duration::from_secs(3600);

/// The shortest time between two examinations of the store, which bounds their cost while it changes quickly.
const MIN_INTERVAL: Duration = Duration::from_millis(20);

/// Like `MIN_INTERVAL`, in a cluster that has no backup store and no record of a volume.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

/// The delay before a failed chore is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs the chores while this manager leads. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct VolumeRunner {
    handle: DriverHandle,
    broker: StreamBroker,
    transfers: Arc<Mutex<BTreeMap<OperationId, TransferProgress>>>,
}

/// How far an operation's job has got, in bytes. It is not replicated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransferProgress {
    pub(crate) done: u64,
    pub(crate) total: u64,
    /// The estimate for the last pass.
    pub(crate) remaining: u64,
}

impl LeaderTask for VolumeRunner {
    const NAME: &'static str = "volumes";

    async fn lead(&self, term: u64) {
        let leader = Position {
            epoch: self.handle.view().epoch(),
            index: term,
        };
        let jobs = NodeJobs::new(self.handle.clone(), self.broker.clone(), Some(leader));
        let mut tasks = JoinSet::new();
        let mut running = Vec::<(Chore, AbortHandle)>::new();
        let mut applied = self.handle.applied();
        let mut next_schedule = Instant::now();
        loop {
            // Forget finished chores before reading the store, so that the view includes their results.
            while tasks.try_join_next().is_some() {}
            running.retain(|(_, task)| !task.is_finished());
            applied.mark_unchanged();
            let view = self.handle.view();
            let mut due = chores::urgent(&view);
            let is_scheduled = Instant::now() >= next_schedule;
            let mut has_work = !is_scheduled;
            if is_scheduled {
                next_schedule = Instant::now() + SCHEDULE_INTERVAL;
                due.extend(chores::periodic(&view, wall_now()));
                self.with_transfers(|transfers| {
                    transfers.retain(|id, _| view.volume_operation(id).is_some());
                });
            }
            has_work |= !due.is_empty();
            due.retain(|chore| running.iter().all(|(other, _)| other != chore));
            for chore in due {
                running.push((
                    chore.clone(),
                    tasks.spawn(self.clone().perform(jobs.clone(), chore)),
                ));
            }
            let is_idle = view.backup_stores().next().is_none()
                && view.cluster_volumes().next().is_none()
                && view.volume_operations().next().is_none();
            drop(view);
            self.handle.metrics().record_task(Self::NAME, true);
            sleep(if is_idle { IDLE_INTERVAL } else { MIN_INTERVAL }).await;
            // An idle leader sleeps until the next change, but only after it has examined all chores for the last one.
            let wait = if is_idle && !has_work {
                IDLE_SCHEDULE_INTERVAL
            } else {
                SCHEDULE_INTERVAL
            };
            if let Ok(Err(_stopped)) = timeout(wait, applied.changed()).await {
                return;
            }
        }
    }
}

impl VolumeRunner {
    pub(crate) fn new(handle: DriverHandle, broker: StreamBroker) -> Self {
        Self {
            handle,
            broker,
            transfers: Arc::default(),
        }
    }

    /// Returns a client for jobs that change no volume, and that any manager may therefore send.
    pub(crate) fn jobs(&self) -> NodeJobs {
        NodeJobs::new(self.handle.clone(), self.broker.clone(), None)
    }

    pub(crate) fn progress(&self, id: &OperationId) -> TransferProgress {
        self.with_transfers(|transfers| transfers.get(id).copied().unwrap_or_default())
    }

    fn with_transfers<T>(&self, action: impl FnOnce(&mut BTreeMap<OperationId, TransferProgress>) -> T) -> T {
        // Ignoring poisoning is safe: the entries are independent, and only displayed.
        action(&mut self.transfers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn perform(self, jobs: NodeJobs, chore: Chore) {
        let result = catch_panic::<Self, _>(self.handle.metrics(), self.attempt(&jobs, &chore)).await;
        if let Err(error) = result.unwrap_or_else(|| Err("it panicked".to_owned())) {
            tracing::warn!(?chore, error, "work on a volume failed and will be tried again");
            self.handle.metrics().record_task(Self::NAME, false);
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&self, jobs: &NodeJobs, chore: &Chore) -> Result<(), String> {
        match chore {
            Chore::Run(id) => Box::pin(operation::run(self, jobs, id)).await,
            Chore::Discard(id) => self.discard(jobs, id).await,
            Chore::SetAside { name, node, reason } => {
                let reason = v1::StaleReason::from(*reason).into();
                clear(
                    jobs,
                    node,
                    (name, None),
                    Action::SetAside(v1::SetAsideJob { reason }),
                )
                .await
            }
            Chore::Delete { name, node, data } => {
                clear(
                    jobs,
                    node,
                    (name, Some(data)),
                    Action::Delete(v1::NoParameters {}),
                )
                .await
            }
            Chore::Start(request) => {
                let id = OperationId::mint(&mut IdGen::new(rand::random()));
                self.propose(VolumeChange::Start {
                    id,
                    request: request.clone(),
                })
                .await
            }
            Chore::Propose(change) => self.propose(change.clone()).await,
        }
    }

    async fn discard(&self, jobs: &NodeJobs, id: &OperationId) -> Result<(), String> {
        let Some(operation) = self.handle.view().volume_operation(id).cloned() else {
            return Ok(());
        };
        let job = operation::job(
            &self.handle.view(),
            &operation,
            Action::Discard(v1::NoParameters {}),
        );
        jobs.run(&operation.node, job)
            .await
            .map_err(|error| error.to_string())?;
        let id = id.clone();
        let attempt = operation.attempts;
        self.propose(VolumeChange::Advance {
            id,
            attempt,
            progress: OperationProgress::Discarded,
        })
        .await
    }

    async fn propose(&self, change: VolumeChange) -> Result<(), String> {
        let written: Result<_, WriteError> = self
            .handle
            .propose_unattended(Request::ChangeVolumes(change), None)
            .await;
        written.map(drop).map_err(|error| error.to_string())
    }
}

/// Runs a job after which the node no longer reports the volume.
async fn clear(
    jobs: &NodeJobs,
    node: &NodeId,
    (name, data): (&str, Option<&DataId>),
    action: Action,
) -> Result<(), String> {
    let job = v1::DataJob {
        volumes: vec![v1::DataJobVolume {
            name: name.to_owned(),
            data: data.map(ToString::to_string).unwrap_or_default(),
            ..v1::DataJobVolume::default()
        }],
        action: Some(action),
        ..v1::DataJob::default()
    };
    jobs.run(node, job).await.map_err(|error| error.to_string())?;
    // The chore stays due until the node's next description arrives.
    sleep(RETRY_DELAY).await;
    Ok(())
}
