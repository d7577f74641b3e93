//! Schedules, autoscaling, rebalancing, and placement rules between services.

use crate::model::{CpuNanos, Service, Slot, TaskId, Timestamp, WallTime};
use serde::{Deserialize, Serialize};
use std::{fmt, time::Duration};

/// The settings that decide when and where tasks are created. Changing them replaces no task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomationSpec {
    pub schedule: Option<JobSchedule>,
    pub autoscale: Option<AutoscaleSpec>,
    /// Whether replicas are rebalanced without a request.
    pub rebalance: bool,
    pub affinity: Affinity,
}

/// A cron expression and the time zone in which it is evaluated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronSchedule {
    pub expression: String,
    /// An IANA name. The default is UTC.
    pub timezone: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSchedule {
    pub cron: CronSchedule,
    pub overlap: Overlap,
    pub timeout: Option<Duration>,
    /// How long after its time a missed run may still start.
    pub catch_up: Duration,
}

/// The policy for a run that is due while the previous one is active.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    #[default]
    Skip,
    Replace,
}

/// Gives the autoscaler control of the replica count in the service's mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutoscaleSpec {
    pub min: u32,
    pub max: u32,
    /// The target CPU usage of one task.
    pub cpu: Option<CpuNanos>,
    /// The target number of routed requests in flight for one task.
    pub requests: Option<u32>,
    /// How long the load must be lower before replicas are removed.
    pub down_after: Duration,
}

/// The names of the services with which a task must, must not, should or should not share a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    pub near: Vec<String>,
    pub apart: Vec<String>,
    pub prefer_near: Vec<String>,
    pub prefer_apart: Vec<String>,
    /// A label such as `node.labels.zone`. Nodes with the same value count as one.
    pub by: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomationStatus {
    pub job: JobStatus,
    /// The autoscaler's last change.
    pub scaled: Option<ScaleStep>,
    /// The current or last rebalance.
    pub rebalance: Option<RebalanceStatus>,
}

/// The state of a schedule. It outlives the schedule, so that run numbers are not reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    pub suspended: bool,
    /// Every scheduled time up to this one has been started or skipped.
    pub handled_until: WallTime,
    /// The most recent runs, oldest first.
    pub runs: Vec<JobRun>,
    pub last_skipped: Option<SkippedRun>,
    /// Set from the removal of the schedule until a user runs the job. No other change runs it meanwhile.
    #[serde(default)]
    pub on_demand: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// Starts at 1.
    pub number: u64,
    /// The scheduled time, or `None` if a user started the run.
    pub due: Option<WallTime>,
    pub state: RunState,
    /// The reason why the run did not complete.
    pub message: String,
    /// The start in cluster time, from which the timeout is measured.
    pub since: Timestamp,
    pub started_at: WallTime,
    pub finished_at: Option<WallTime>,
}

/// The state of a job's run or of a rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunState {
    Running,
    Completed,
    Failed,
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedRun {
    pub due: WallTime,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScaleStep {
    pub from: u32,
    pub to: u32,
    pub reason: String,
    pub at: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceStatus {
    pub state: RunState,
    pub automatic: bool,
    /// The revision of the tasks in `moving`.
    pub revision: u64,
    /// The moves in progress, each with its new task.
    pub moving: Vec<(TaskId, ReplicaMove)>,
    /// The number of finished moves.
    pub moved: u32,
    /// The reason why the rebalance waits or has failed.
    pub message: String,
    /// When `state` was reached.
    pub since: Timestamp,
}

/// The move of a replica between two nodes, which are given by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    pub replica: u32,
    pub from: String,
    pub to: String,
    pub reason: String,
}

impl Default for JobSchedule {
    fn default() -> Self {
        Self {
            cron: CronSchedule::default(),
            overlap: Overlap::Skip,
            timeout: None,
            catch_up: Duration::from_secs(3600),
        }
    }
}

impl Default for AutoscaleSpec {
    /// Returns the defaults. `max` has none, so validation rejects it until it is set.
    fn default() -> Self {
        Self {
            min: 1,
            max: 0,
            cpu: None,
            requests: None,
            down_after: Duration::from_secs(300),
        }
    }
}

impl AutoscaleSpec {
    pub fn clamp(&self, replicas: u32) -> u32 {
        replicas.max(self.min).min(self.max)
    }
}

impl Affinity {
    /// Returns the four lists with their compose keys.
    pub fn lists(&self) -> [(&'static str, &Vec<String>); 4] {
        [
            ("near", &self.near),
            ("apart", &self.apart),
            ("prefer_near", &self.prefer_near),
            ("prefer_apart", &self.prefer_apart),
        ]
    }

    /// Returns the lists in the order of [`Self::lists`].
    pub fn lists_mut(&mut self) -> [&mut Vec<String>; 4] {
        [
            &mut self.near,
            &mut self.apart,
            &mut self.prefer_near,
            &mut self.prefer_apart,
        ]
    }

    /// Returns the names in all lists.
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.lists().into_iter().flat_map(|(_, names)| names)
    }
}

impl JobStatus {
    /// Returns the number of the newest run, or 0 before the first.
    pub fn last_number(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.number)
    }

    pub fn active_run(&self) -> Option<&JobRun> {
        self.runs.last().filter(|run| run.state == RunState::Running)
    }
}

impl ReplicaMove {
    pub fn slot(&self) -> Slot {
        Slot::Replica(self.replica)
    }
}

impl Service {
    pub fn is_scheduled(&self) -> bool {
        self.spec.automation.schedule.is_some()
    }

    /// Returns whether this is a job that only its schedule or a user runs, and no change of its spec.
    pub fn runs_on_request(&self) -> bool {
        self.is_scheduled() || self.automation.job.on_demand
    }

    pub fn active_rebalance(&self) -> Option<&RebalanceStatus> {
        self.automation
            .rebalance
            .as_ref()
            .filter(|status| status.state == RunState::Running)
    }
}

impl fmt::Display for CronSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}",
            self.expression,
            self.timezone.as_deref().unwrap_or("UTC")
        )
    }
}

impl fmt::Display for Affinity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lists = self.lists().into_iter().filter(|(_, names)| !names.is_empty());
        let mut parts: Vec<_> = lists
            .map(|(key, names)| format!("{key} {}", names.join(", ")))
            .collect();
        parts.extend(self.by.as_ref().map(|label| format!("by {label}")));
        f.write_str(&parts.join("; "))
    }
}
