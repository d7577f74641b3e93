//! Conversions for schedules, autoscaling, rebalancing and affinity.

use super::codecs::{OmitDefault, UnspecifiedIsDefault};
use crate::v1;
use shoal_core::{
    model::{
        Affinity, AutomationSpec, AutomationStatus, AutoscaleSpec, CronSchedule, JobRun, JobSchedule,
        JobStatus, Overlap, RebalanceStatus, ReplicaMove, RunState, ScaleStep, SkippedRun, TaskId,
    },
    plan::autoscaler::{LoadQuery, LoadSample},
    request::JobAction,
};

same_variants!(JobAction, v1::JobAction, Run, Stop, Suspend, Resume);
same_variants!(Overlap, v1::Overlap, Skip, Replace);
same_variants!(RunState, v1::RunState, Running, Completed, Failed, Stopped);

wire_tuple!(v1::StartedMove { task, step } <=> (TaskId, ReplicaMove));

wire_struct!(AutomationSpec <=> v1::AutomationSpec {
    schedule,
    autoscale,
    rebalance,
    affinity with OmitDefault,
});

wire_struct!(CronSchedule <=> v1::CronSchedule {
    expression,
    timezone,
});

wire_struct!(JobSchedule <=> v1::JobSchedule {
    cron,
    overlap with UnspecifiedIsDefault,
    timeout <=> timeout_ns,
    catch_up <=> catch_up_ns,
});

wire_struct!(AutoscaleSpec <=> v1::AutoscaleSpec {
    min,
    max,
    cpu <=> cpu_nanos,
    requests,
    down_after <=> down_after_ns,
});

wire_struct!(Affinity <=> v1::Affinity {
    near,
    apart,
    prefer_near,
    prefer_apart,
    by,
});

wire_struct!(AutomationStatus <=> v1::AutomationStatus {
    job with OmitDefault,
    scaled,
    rebalance,
});

wire_struct!(JobStatus <=> v1::JobStatus {
    suspended,
    handled_until,
    runs,
    last_skipped,
    on_demand,
});

wire_struct!(JobRun <=> v1::JobRun {
    number,
    due,
    state,
    message,
    since,
    started_at,
    finished_at,
});

wire_struct!(SkippedRun <=> v1::SkippedRun {
    due,
    reason,
});

wire_struct!(ScaleStep <=> v1::ScaleStep {
    from,
    to,
    reason,
    at,
});

wire_struct!(RebalanceStatus <=> v1::RebalanceStatus {
    state,
    automatic,
    revision,
    moving,
    moved,
    message,
    since,
});

wire_struct!(ReplicaMove <=> v1::ReplicaMove {
    replica,
    from,
    to,
    reason,
});

wire_struct!(LoadQuery <=> v1::LoadQuery {
    tasks,
    services,
});

wire_struct!(LoadSample <=> v1::LoadSample {
    at <=> at_us,
    cpu <=> cpu_us,
    requests <=> requests_us,
});
