//! The leader's decisions about tasks and nodes. `planner` runs most of them over the objects that have changed.

pub mod allocator;
pub mod autoscaler;
pub mod canary;
pub mod dependencies;
pub mod devices;
pub mod dispatcher;
pub(crate) mod draft;
pub(crate) mod job_runs;
pub mod liveness;
pub(crate) mod node_health;
pub(crate) mod orchestrator;
pub(crate) mod outcome;
pub mod planner;
pub mod quota;
pub(crate) mod reaper;
pub mod rebalancer;
pub mod restart;
pub(crate) mod rollback;
pub(crate) mod scheduler;
pub mod trust;
pub(crate) mod updater;
pub mod upgrade;
pub mod waiting;
