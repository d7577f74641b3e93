//! Generates schedules, and the settings and state of autoscaling and rebalancing.

use super::ValueGen;
use shoal_core::model::{
    Affinity, AutomationSpec, AutomationStatus, AutoscaleSpec, CpuNanos, CronSchedule, JobRun, JobSchedule,
    JobStatus, Overlap, RebalanceStatus, ReplicaMove, RunState, ScaleStep, SkippedRun,
};

const STATES: [RunState; 4] = [
    RunState::Running,
    RunState::Completed,
    RunState::Failed,
    RunState::Stopped,
];

impl ValueGen {
    pub(super) fn cron(&mut self) -> CronSchedule {
        CronSchedule {
            expression: self.text(),
            timezone: self.maybe(Self::text),
        }
    }

    pub(super) fn automation(&mut self) -> AutomationSpec {
        AutomationSpec {
            schedule: self.maybe(|d| JobSchedule {
                cron: d.cron(),
                overlap: d.pick(&[Overlap::Skip, Overlap::Replace]),
                timeout: d.maybe(Self::duration),
                catch_up: d.duration(),
            }),
            autoscale: self.maybe(|d| AutoscaleSpec {
                min: d.number_u32(),
                max: d.number_u32(),
                cpu: d.maybe(Self::number).map(CpuNanos),
                requests: d.maybe(Self::number_u32),
                down_after: d.duration(),
            }),
            rebalance: self.flag(),
            affinity: Affinity {
                near: self.list(Self::text),
                apart: self.list(Self::text),
                prefer_near: self.list(Self::text),
                prefer_apart: self.list(Self::text),
                by: self.maybe(Self::text),
            },
        }
    }

    pub(super) fn automation_status(&mut self) -> AutomationStatus {
        AutomationStatus {
            job: JobStatus {
                suspended: self.flag(),
                handled_until: self.wall(),
                runs: self.list(Self::job_run),
                on_demand: self.flag(),
                last_skipped: self.maybe(|d| SkippedRun {
                    due: d.wall(),
                    reason: d.text(),
                }),
            },
            scaled: self.maybe(|d| ScaleStep {
                from: d.number_u32(),
                to: d.number_u32(),
                reason: d.text(),
                at: d.wall(),
            }),
            rebalance: self.maybe(|d| RebalanceStatus {
                state: d.pick(&STATES),
                automatic: d.flag(),
                revision: d.number(),
                moving: d.list(|d| (d.task_id(), d.replica_move())),
                moved: d.number_u32(),
                message: d.text(),
                since: d.timestamp(),
            }),
        }
    }

    fn job_run(&mut self) -> JobRun {
        JobRun {
            number: self.number(),
            due: self.maybe(Self::wall),
            state: self.pick(&STATES),
            message: self.text(),
            since: self.timestamp(),
            started_at: self.wall(),
            finished_at: self.maybe(Self::wall),
        }
    }

    fn replica_move(&mut self) -> ReplicaMove {
        ReplicaMove {
            replica: self.number_u32(),
            from: self.text(),
            to: self.text(),
            reason: self.text(),
        }
    }
}
