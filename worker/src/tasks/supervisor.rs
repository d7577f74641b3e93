//! The supervisor: a single loop that owns the assignments and all task runners.
//!
//! `reconcile` decides what to do. An update is on disk before any of its tasks starts, and its network
//! changes are applied before any of its tasks is stopped. Tasks are stopped even if the disk is full. A
//! panicking runner fails only its own task.

mod cleanup;
mod staging;

use crate::clock;
use crate::crash;
use crate::network::{NetworkHub, PortConflicts, TablesUpdate};
use crate::session::board::{Board, PostedReport};
use crate::tasks::assignment::{
    AssignedTask, AssignmentSet, AssignmentUpdate, ChangedTasks, LiveSettings, Position, UpdateError,
};
use crate::tasks::clients::AttachedClients;
use crate::tasks::disk::{Disk, StoredState};
use crate::tasks::pauses::PausedContainers;
use crate::tasks::reconcile::{Action, Observed, RunnerState, reconcile, reconcile_task};
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::{Connectivity, ExistingContainer, Origin, Report, origin};
use crate::tasks::task_runner::{RunnerCommand, RunnerContext, panic_message, run_task};
use shoal_agent_runtime::ContainerId;
use shoal_core::error_chain;
use shoal_core::model::{DesiredState, TaskId, TaskState, WallTime};
use shoal_core::plan::dispatcher::TablesDiff;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{Id, JoinError, JoinSet};

/// Capacity of a runner's command queue. Each command supersedes the previous one, so few accumulate.
const COMMAND_QUEUE: usize = 64;
/// Interval between sweeps for orphaned containers and old logs.
const SWEEP_INTERVAL: Duration = Duration::from_secs(300);
/// The number of tasks that may leave before their logs are pruned ahead of the next sweep.
const PRUNE_BATCH: usize = 200;

/// A message to the supervisor.
#[derive(Debug)]
pub(crate) enum SupervisorMessage {
    /// An update from the session. The reply tells whether it was applied.
    Update(
        Box<AssignmentUpdate>,
        oneshot::Sender<Result<(), ApplyUpdateError>>,
    ),
    /// Requests the cluster state version of the current assignments.
    Position(oneshot::Sender<Position>),
    /// The managers were restored from a backup. Forget the version of the current assignments, so that any
    /// full set replaces them and no diff applies.
    ForgetPosition,
    /// The node was removed from the cluster. Its tasks are unassigned next, but the files of its standalone
    /// containers are kept until a user makes it leave.
    NodeRemoved,
}

/// The reason why an update was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyUpdateError {
    #[error(transparent)]
    Order(#[from] UpdateError),
    #[error("cannot store the assignments on this node's disk: {0}")]
    Disk(String),
}

struct RunnerHandle {
    commands: mpsc::Sender<RunnerCommand>,
    desired: DesiredState,
    hold: Duration,
    settings: LiveSettings,
    leaving: bool,
}

/// Owns the assignments and runs one `TaskRunner` per task.
pub(crate) struct Supervisor<R> {
    shared: RunnerContext<R>,
    set: AssignmentSet,
    reports: BTreeMap<TaskId, Report>,
    logs: BTreeMap<ContainerId, WallTime>,
    /// The length of `logs` after they were last pruned.
    pruned_logs: usize,
    containers_at_start: BTreeMap<ContainerId, ExistingContainer>,
    entries: HashMap<TaskId, RunnerHandle>,
    runners: JoinSet<TaskId>,
    task_by_runner: HashMap<Id, TaskId>,
    boot: String,
    rebooted: bool,
    /// Whether a full assignment set has arrived in this session.
    has_full_set: bool,
    /// Whether writable layers are kept although no task uses them.
    keeps_layers: bool,
}

/// The dependencies and initial state of a supervisor.
pub(crate) struct SupervisorConfig<R> {
    pub(crate) runtime: Arc<R>,
    pub(crate) board: Arc<Board>,
    pub(crate) disk: Disk,
    pub(crate) stored: StoredState,
    pub(crate) found: Vec<(ContainerId, ExistingContainer)>,
    pub(crate) boot: String,
    pub(crate) link: watch::Receiver<Connectivity>,
    pub(crate) network: Arc<NetworkHub>,
    pub(crate) ports: watch::Receiver<PortConflicts>,
    pub(crate) clients: Arc<AttachedClients>,
    pub(crate) pauses: Arc<PausedContainers>,
}

impl<R: TaskRuntime> Supervisor<R> {
    pub(crate) fn new(config: SupervisorConfig<R>) -> Self {
        let rebooted = config
            .stored
            .boot
            .as_ref()
            .is_some_and(|boot| *boot != config.boot);
        Self {
            shared: RunnerContext {
                runtime: config.runtime,
                board: config.board,
                disk: config.disk,
                link: config.link,
                network: config.network,
                ports: config.ports,
                clients: config.clients,
                pauses: config.pauses,
                writers: Arc::default(),
            },
            set: config.stored.set,
            reports: config.stored.reports,
            logs: config.stored.logs,
            pruned_logs: 0,
            containers_at_start: config.found.into_iter().collect(),
            entries: HashMap::new(),
            runners: JoinSet::new(),
            task_by_runner: HashMap::new(),
            boot: config.boot,
            rebooted,
            has_full_set: false,
            keeps_layers: false,
        }
    }

    /// Resumes the tasks on disk, then applies updates until the last sender is dropped.
    pub(crate) async fn run(mut self, mut messages: mpsc::Receiver<SupervisorMessage>) {
        self.shared.writers.update(&self.set, self.set.tasks.keys());
        self.retire_unassigned().await;
        self.reconcile(None).await;
        crash::reached("worker.open.4-taken-up");
        self.rebooted = false;
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        let mut link = self.shared.link.clone();
        loop {
            tokio::select! {
                message = messages.recv() => match message {
                    Some(message) => self.handle(message).await,
                    None => break,
                },
                Some(ended) = self.runners.join_next_with_id() => self.runners_exited(ended).await,
                Ok(()) = link.changed() => self.has_full_set &= *link.borrow_and_update() == Connectivity::Session,
                _ = sweep.tick() => self.sweep().await,
            }
        }
        // As after a crash, containers keep running and the next daemon adopts them.
        self.runners.shutdown().await;
    }

    async fn handle(&mut self, message: SupervisorMessage) {
        match message {
            // The requester may be gone, so ignore send errors.
            SupervisorMessage::Position(reply) => drop(reply.send(self.set.at)),
            SupervisorMessage::ForgetPosition => self.set.at = Position::default(),
            SupervisorMessage::NodeRemoved => self.keeps_layers = true,
            SupervisorMessage::Update(update, reply) => {
                let result = self.update(*update).await;
                drop(reply.send(result));
            }
        }
    }

    async fn update(&mut self, mut update: AssignmentUpdate) -> Result<(), ApplyUpdateError> {
        crash::reached("worker.assign.1-received");
        let tables = TablesUpdate::take(&mut update);
        let full = tables.prev.is_none();
        let mut next = staging::affected_by(&self.set, &update);
        let touched = next.apply(update)?;
        let disk = &self.shared.disk;
        let boot = &self.boot;
        let store = async |tables: &TablesDiff| {
            let stored = disk.put_assignments(&next, &touched, tables, boot).await;
            stored.inspect(|()| crash::reached("worker.assign.2-on-disk"))
        };
        if let Err(error) = self.shared.network.update(tables, store).await {
            self.stop_only(&next, &touched).await;
            return Err(ApplyUpdateError::Disk(error_chain(&error)));
        }
        let was_kept = |id: &&TaskId| {
            self.set
                .tasks
                .get(*id)
                .is_none_or(|old| old.keeps_anonymous_volumes)
        };
        let adopting = Vec::from_iter(touched.put.iter().filter(|id| !was_kept(id)).cloned());
        staging::commit(&mut self.set, next, &touched);
        self.adopt_volumes(&adopting).await;
        self.shared
            .writers
            .update(&self.set, touched.put.iter().chain(&touched.removed));
        crash::reached("worker.tables.1-in-force");
        if full {
            self.has_full_set = true;
            self.shared.board.requeue_newer(&self.set);
            self.retire_orphan_logs().await;
            self.remove_orphan_layers().await;
            let containers = self.containers().await;
            self.reconcile(containers).await;
        } else {
            self.reconcile_tasks(&[touched.put, touched.removed].concat())
                .await;
        }
        crash::reached("worker.assign.3-reconciled");
        Ok(())
    }

    /// Stops the tasks that an update stops or removes, and ignores the rest of it. Used when the update
    /// could not be stored: stopping needs no disk space and may free some.
    async fn stop_only(&mut self, next: &AssignmentSet, touched: &ChangedTasks) {
        let desired = |id: &TaskId| {
            let task = next.tasks.get(id);
            task.map_or(DesiredState::Remove, |task| task.desired)
        };
        let touched = touched.put.iter().chain(&touched.removed);
        let stopped: Vec<TaskId> = touched
            .filter(|id| desired(id) >= DesiredState::Shutdown)
            .cloned()
            .collect();
        self.shared.network.withdraw(&stopped).await;
        for id in &stopped {
            self.send_command(id, RunnerCommand::SetDesired(desired(id), Duration::ZERO, None))
                .await;
        }
    }

    async fn containers(&self) -> Option<Vec<ContainerId>> {
        match self.shared.runtime.list().await {
            Ok(found) => Some(found.into_iter().map(|(id, _)| id).collect()),
            Err(failure) => {
                tracing::warn!(
                    reason = failure.message,
                    "cannot list containers; orphans are kept"
                );
                None
            }
        }
    }

    async fn reconcile(&mut self, containers: Option<Vec<ContainerId>>) {
        let states = self.entries.keys();
        let runners = states
            .filter_map(|id| Some((id.clone(), self.runner_state(id)?)))
            .collect();
        let observed = Observed {
            runners: &runners,
            containers: containers.as_deref(),
        };
        for action in reconcile(&self.set.tasks, &observed) {
            self.perform(action).await;
        }
    }

    /// Reconciles only these tasks, so that the cost of a change does not depend on the node's other tasks.
    async fn reconcile_tasks(&mut self, ids: &[TaskId]) {
        for id in ids {
            let action = reconcile_task(id, self.set.tasks.get(id), self.runner_state(id).as_ref());
            if let Some(action) = action {
                self.perform(action).await;
            }
        }
    }

    async fn perform(&mut self, action: Action) {
        match action {
            Action::Start(id) => self.start_runner(&id),
            Action::SetDesired(id, desired, hold) => {
                let task = self.set.tasks.get(&id);
                let settings = task.map(AssignedTask::live_settings).unwrap_or_default();
                if let Some(entry) = self.entries.get_mut(&id) {
                    entry.desired = desired;
                    entry.hold = hold;
                    entry.settings.clone_from(&settings);
                }
                let command = RunnerCommand::SetDesired(desired, hold, Some(Box::new(settings)));
                self.send_command(&id, command).await;
            }
            Action::Release(id) => {
                if let Some(entry) = self.entries.get_mut(&id) {
                    entry.leaving = true;
                }
                self.send_command(&id, RunnerCommand::Release).await;
            }
            Action::RemoveOrphan(container) => self.remove_orphan(container),
        }
    }

    fn runner_state(&self, id: &TaskId) -> Option<RunnerState> {
        let entry = self.entries.get(id)?;
        let posted = self.shared.board.get(id);
        Some(RunnerState {
            desired: entry.desired,
            hold: entry.hold,
            settings: entry.settings.clone(),
            attempt: posted.map_or(0, |posted| posted.report.attempt),
            leaving: entry.leaving,
        })
    }

    fn start_runner(&mut self, id: &TaskId) {
        let Some(task) = self.set.tasks.get(id).cloned() else {
            return;
        };
        let last = self.reports.remove(id);
        let attempt = last.as_ref().map_or(task.known.attempt, |report| {
            report.attempt.max(task.known.attempt)
        });
        let found = task
            .container(attempt)
            .and_then(|container| self.containers_at_start.remove(&container));
        let origin = origin(&task, last.as_ref(), found, self.rebooted);
        if !matches!(origin, Origin::Fresh) {
            tracing::debug!(task = %id, ?origin, "resuming a task");
        }
        let (commands, inbox) = mpsc::channel(COMMAND_QUEUE);
        let desired = task.desired;
        let hold = task.hold;
        let settings = task.live_settings();
        let created = last.and_then(|report| Some((report.attempt, report.created?)));
        let runner = run_task(self.shared.clone(), task, origin, created, inbox);
        let handle = self.runners.spawn(runner);
        self.task_by_runner.insert(handle.id(), id.clone());
        let entry = RunnerHandle {
            commands,
            desired,
            hold,
            settings,
            leaving: false,
        };
        self.entries.insert(id.clone(), entry);
    }

    async fn send_command(&self, id: &TaskId, command: RunnerCommand) {
        if let Some(entry) = self.entries.get(id) {
            // Sending fails only if the runner has exited, which `runners_exited` handles.
            drop(entry.commands.send(command).await);
        }
    }

    /// Handles the exit of a runner, and of all others that have exited by now.
    async fn runners_exited(&mut self, first: Result<(Id, TaskId), JoinError>) {
        let mut finished = Vec::new();
        let mut panicked = Vec::new();
        let mut next = Some(first);
        while let Some(ended) = next {
            match ended {
                Ok((runner, id)) => {
                    self.task_by_runner.remove(&runner);
                    crash::reached("worker.forget.1-keeper-gone");
                    finished.push(id);
                }
                Err(error) => {
                    if let Some(id) = self.task_by_runner.remove(&error.id()) {
                        let panic = error.try_into_panic();
                        let text =
                            panic.map_or_else(|_| "cancelled".to_owned(), |panic| panic_message(&*panic));
                        self.runner_panicked(&id, &text).await;
                        panicked.push(id);
                    }
                }
            }
            next = self.runners.try_join_next_with_id();
        }
        self.retire(&finished).await;
        self.reconcile_tasks(&[finished, panicked].concat()).await;
        if self.logs.len() > self.pruned_logs + PRUNE_BATCH {
            self.prune_logs().await;
        }
    }

    /// Handles a panicked runner: marks the task as failed, so that its container is removed. The worker
    /// continues.
    async fn runner_panicked(&mut self, id: &TaskId, text: &str) {
        tracing::error!(task = %id, text, "handling a task panicked");
        let Some(posted) = self.shared.board.get(id) else {
            self.entries.remove(id);
            return;
        };
        let report = Report {
            state: posted.report.state.max(TaskState::Failed),
            error: Some(format!("internal error while handling the task: {text}")),
            reason: None,
            wait: None,
            at: None,
            ..posted.report
        };
        if let Err(error) = self.shared.disk.put_report(id, &report).await {
            tracing::warn!(task = %id, error = %error_chain(&error), "cannot store a task's report");
        }
        let wall = clock::wall();
        self.shared.board.post(PostedReport {
            report: report.clone(),
            wall,
            ..posted
        });
        self.reports.insert(id.clone(), report);
        // The next reconciliation resumes the task as finished, which removes its container.
        self.entries.remove(id);
    }

    async fn sweep(&mut self) {
        if self.has_full_set {
            let containers = self.containers().await;
            self.reconcile(containers).await;
            self.remove_orphan_layers().await;
        }
        self.prune_logs().await;
    }

    async fn prune_logs(&mut self) {
        let old = self.shared.board.history().prune(self.logs.clone()).await;
        for id in &old {
            self.logs.remove(id);
        }
        self.pruned_logs = self.logs.len();
        if !old.is_empty() && self.shared.disk.remove_logs(&old).await.is_err() {
            tracing::warn!("cannot remove the records of deleted logs");
        }
    }
}

impl<R> std::fmt::Debug for Supervisor<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor")
            .field("set", &self.set.at)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
