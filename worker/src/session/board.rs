//! The report board: the latest report of every task on this node, and which reports still have to be sent.
//!
//! Task runners post reports, the session sends them, and local commands read them. It holds one report per
//! task, so the assignments bound its size. A sent report is queued again unless the managers confirm that it
//! is durable.

use crate::clock;
use crate::history::{Entry, ServiceHistory};
use crate::local::events::NodeEvents;
use crate::tasks::assignment::{AssignedTask, AssignmentSet, TaskProgress};
use crate::tasks::health::{HealthLog, HealthStatus};
use crate::tasks::task::Report;
use shoal_agent_runtime::{ContainerId, OomCause};
use shoal_core::model::{DesiredState, RestartCondition, TaskId, TaskState, WaitCode, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Maximum number of reports per message. At a few hundred bytes each, this is well below the message size
/// limit.
const MAX_BATCH: usize = 500;

/// How long a step on the way to running waits for a later report to replace it. Each report costs a Raft entry.
const PROGRESS_DELAY: Duration = Duration::from_millis(200);

/// The latest status report of a task, together with the task and its container.
#[derive(Clone, Debug)]
pub struct PostedReport {
    pub task: Arc<AssignedTask>,
    pub container: ContainerId,
    pub report: Report,
    /// When the state was reached.
    pub wall: WallTime,
    /// The container's health, if it has a health check.
    pub health: Option<HealthStatus>,
    /// The number of the container's processes that were killed for memory. The board maintains it.
    pub oom_kills: u32,
    /// Whether the container listens on each port of its routes and published ports. The board keeps the last result.
    pub listening: BTreeMap<u16, bool>,
}

impl PostedReport {
    /// Returns whether the task moves on by itself, and no decision waits for this report.
    fn is_progress(&self) -> bool {
        matches!(
            self.report.state,
            TaskState::Accepted | TaskState::Preparing | TaskState::Starting
        ) && self.report.wait.is_none()
            && self.report.pid.is_none()
    }
}

/// A task's health log, with the offset that converts its instants to wall times.
#[derive(Clone, Debug)]
pub struct PostedHealthLog {
    pub log: HealthLog,
    reference: (Instant, WallTime),
}

impl PostedHealthLog {
    /// Returns the wall time of an instant in the log. The result is the same on every call.
    pub fn wall(&self, at: Instant) -> WallTime {
        let (instant, wall) = self.reference;
        let nanos = |elapsed: Duration| i64::try_from(elapsed.as_nanos()).unwrap_or(0);
        WallTime(wall.0 + nanos(at.duration_since(instant)) - nanos(instant.duration_since(at)))
    }
}

#[derive(Debug, Default)]
struct State {
    tasks: BTreeMap<TaskId, PostedReport>,
    unsent: BTreeSet<TaskId>,
    /// When the unsent reports are due.
    due: Option<Instant>,
    /// Tasks that a user has sent a terminating signal.
    killed: BTreeSet<TaskId>,
    health_logs: BTreeMap<TaskId, PostedHealthLog>,
}

/// The latest report of each task.
#[derive(Debug, Default)]
pub struct Board {
    state: Mutex<State>,
    changed: Notify,
    events: NodeEvents,
    history: ServiceHistory,
}

impl Board {
    pub(crate) fn new(events: NodeEvents, history: ServiceHistory) -> Self {
        Self {
            events,
            history,
            ..Self::default()
        }
    }

    /// Returns the journal for the events of the tasks' containers.
    pub(crate) fn events(&self) -> &NodeEvents {
        &self.events
    }

    pub(crate) fn history(&self) -> &ServiceHistory {
        &self.history
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Ignoring a poisoned lock is safe: every update leaves the state consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores a report and wakes the session if it differs from the previous one.
    pub fn post(&self, mut posted: PostedReport) {
        let mut state = self.state();
        let id = posted.task.id.clone();
        let old = state.tasks.get(&id);
        if let Some(old) = old.filter(|old| old.container == posted.container) {
            posted.oom_kills = old.oom_kills;
            if posted.listening.is_empty() {
                posted.listening.clone_from(&old.listening);
            }
        }
        self.history.observe(old, &posted);
        let is_unchanged = old.map(|old| &old.report) == Some(&posted.report);
        let delay = if posted.is_progress() {
            PROGRESS_DELAY
        } else {
            Duration::ZERO
        };
        state.tasks.insert(id.clone(), posted);
        if !is_unchanged {
            state.unsent.insert(id);
            self.send_within(state, delay);
        }
    }

    fn send_within(&self, mut state: MutexGuard<'_, State>, delay: Duration) {
        let due = Instant::now() + delay;
        state.due = Some(due.min(state.due.unwrap_or(due)));
        drop(state);
        self.changed.notify_one();
    }

    /// Reports that the kernel has killed `count` processes of a running container so far, if that is news.
    pub(crate) fn count_oom_kills(&self, id: &TaskId, container: &ContainerId, count: u32, cause: OomCause) {
        let mut state = self.state();
        let Some(posted) = state.tasks.get_mut(id) else {
            return;
        };
        if posted.container == *container && count > posted.oom_kills && !posted.report.state.is_terminal() {
            posted.oom_kills = count;
            self.history
                .record(&posted.task.service, Entry::killed_process(posted, cause));
            state.unsent.insert(id.clone());
            self.send_within(state, Duration::ZERO);
            self.events.container(container, "oom", &[]);
        }
    }

    /// Reports the ports on which a running container listens, if they have changed.
    pub(crate) fn set_listening(&self, id: &TaskId, container: &ContainerId, ports: &BTreeMap<u16, bool>) {
        let mut state = self.state();
        let Some(posted) = state.tasks.get_mut(id) else {
            return;
        };
        let is_serving =
            posted.report.state == TaskState::Running && posted.report.wait != Some(WaitCode::Stopping);
        if posted.container == *container && posted.listening != *ports && is_serving {
            posted.listening.clone_from(ports);
            state.unsent.insert(id.clone());
            self.send_within(state, Duration::ZERO);
        }
    }

    /// Replaces the task that is stored with a report. Called when the settings of a running task change.
    pub fn update_task(&self, task: &Arc<AssignedTask>) {
        if let Some(posted) = self.state().tasks.get_mut(&task.id) {
            posted.task = Arc::clone(task);
        }
    }

    /// Records that a user has sent a terminating signal to a task's container.
    pub(crate) fn mark_killed(&self, id: &TaskId) {
        let mut state = self.state();
        if state.tasks.contains_key(id) {
            state.killed.insert(id.clone());
        }
    }

    pub(crate) fn was_killed(&self, id: &TaskId) -> bool {
        self.state().killed.contains(id)
    }

    /// Stores a task's health log, which outlasts its container.
    pub fn post_health_log(&self, id: &TaskId, log: &HealthLog) {
        let mut state = self.state();
        if let (1, Some(posted)) = (log.failing_streak, state.tasks.get(id)) {
            self.history
                .record(&posted.task.service, Entry::failed_check(posted));
        }
        let earlier = state.health_logs.get(id).map(|posted| posted.reference);
        let posted = PostedHealthLog {
            log: log.clone(),
            reference: earlier.unwrap_or_else(|| (Instant::now(), clock::wall())),
        };
        state.health_logs.insert(id.clone(), posted);
    }

    pub fn health_log(&self, id: &TaskId) -> Option<PostedHealthLog> {
        self.state().health_logs.get(id).cloned()
    }

    /// Removes a task's report.
    pub fn forget(&self, id: &TaskId) {
        let mut state = self.state();
        state.tasks.remove(id);
        state.killed.remove(id);
        state.health_logs.remove(id);
        state.unsent.remove(id);
    }

    /// Returns all reports, ordered by task ID.
    pub fn all(&self) -> Vec<PostedReport> {
        self.state().tasks.values().cloned().collect()
    }

    /// Returns the report of one task.
    pub fn get(&self, id: &TaskId) -> Option<PostedReport> {
        self.state().tasks.get(id).cloned()
    }

    /// Returns whether the service is waiting to run on this node: it has tasks here that should run and that
    /// their restart policy would restart, but none of them is running.
    pub fn is_pending(&self, service_name: &str) -> bool {
        let state = self.state();
        let tasks = state.tasks.values().filter(|posted| {
            let task = &posted.task;
            let restarts = match task.spec.restart.condition {
                RestartCondition::None => false,
                RestartCondition::OnFailure | RestartCondition::Any => {
                    posted.report.state != TaskState::Complete
                }
            };
            task.service_name == service_name && task.desired == DesiredState::Running && restarts
        });
        let mut tasks = tasks.peekable();
        tasks.peek().is_some() && tasks.all(|posted| posted.report.state != TaskState::Running)
    }

    /// Takes a batch of unsent reports, which may be empty.
    pub fn take_unsent(&self) -> Vec<(TaskId, PostedReport)> {
        let mut state = self.state();
        let ids: Vec<TaskId> = state.unsent.iter().take(MAX_BATCH).cloned().collect();
        if ids.len() == state.unsent.len() {
            state.due = None;
        }
        ids.into_iter()
            .filter_map(|id| {
                state.unsent.remove(&id);
                let posted = state.tasks.get(&id)?.clone();
                Some((id, posted))
            })
            .collect()
    }

    /// Waits until there may be reports to send.
    pub async fn changed(&self) {
        loop {
            let due = self.state().due;
            if due.is_some_and(|due| due <= Instant::now()) {
                return;
            }
            tokio::select! {
                () = self.changed.notified() => {}
                () = clock::sleep_until(due) => return,
            }
        }
    }

    /// Queues reports again that were sent but that the managers did not acknowledge.
    pub fn requeue(&self, ids: impl IntoIterator<Item = TaskId>) {
        let mut state = self.state();
        for id in ids {
            if state.tasks.contains_key(&id) {
                state.unsent.insert(id);
            }
        }
        self.send_within(state, Duration::ZERO);
    }

    /// Queues every report that is newer than the task state that the managers sent in `set`.
    pub fn requeue_newer(&self, set: &AssignmentSet) {
        let mut state = self.state();
        let behind: Vec<TaskId> = state
            .tasks
            .iter()
            .filter(|(id, posted)| {
                let local = TaskProgress {
                    attempt: posted.report.attempt,
                    state: posted.report.state,
                };
                set.tasks.get(*id).is_some_and(|task| task.known < local)
            })
            .map(|(id, _)| id.clone())
            .collect();
        state.unsent.extend(behind);
        self.send_within(state, Duration::ZERO);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        tasks::{name::container_of, task::Origin},
        testing::assigned,
    };
    use futures::FutureExt as _;

    fn posted(number: u32, message: &str) -> PostedReport {
        let task = assigned(number);
        PostedReport {
            container: container_of(&task.id, 0).unwrap(),
            report: Report {
                message: message.to_owned(),
                ..Report::new(&Origin::Fresh)
            },
            task: Arc::new(task),
            wall: WallTime(0),
            health: None,
            oom_kills: 0,
            listening: Default::default(),
        }
    }

    #[tokio::test]
    async fn progress_waits_for_a_later_report_or_its_deadline() {
        let board = Board::default();
        let start = Instant::now();
        let mut report = posted(1, "");
        report.report.state = TaskState::Preparing;
        board.post(report.clone());
        board.changed().await;
        assert!(start.elapsed() >= PROGRESS_DELAY);
        assert_eq!(board.take_unsent().len(), 1);
        assert_eq!(board.changed().now_or_never(), None);
        for state in [TaskState::Starting, TaskState::Running] {
            report.report.state = state;
            board.post(report.clone());
        }
        assert_eq!(board.changed().now_or_never(), Some(()));
    }

    #[test]
    fn sends_latest_report_and_resends_lost_ones() {
        let board = Board::default();
        board.post(posted(1, "a"));
        board.post(posted(1, "b"));
        board.post(posted(2, "c"));
        let batch = board.take_unsent();
        assert_eq!(batch.len(), 2);
        assert!(batch.iter().any(|(_, posted)| posted.report.message == "b"));
        board.post(posted(1, "b"));
        assert!(board.take_unsent().is_empty(), "nothing new was posted");
        board.requeue([assigned(1).id, assigned(9).id]);
        assert_eq!(board.take_unsent().len(), 1);
        board.forget(&assigned(1).id);
        assert!(board.get(&assigned(1).id).is_none());
        let set = AssignmentSet {
            tasks: BTreeMap::from([(assigned(2).id, assigned(2))]),
            ..AssignmentSet::default()
        };
        board.requeue_newer(&set);
        assert_eq!(
            board.take_unsent().len(),
            1,
            "the managers are behind the posted report"
        );
    }
}
