//! The manager-worker protocol: managers send each node its tasks and network tables, and workers report task
//! status.
//!
//! `Sessions` runs on every manager and computes each node's assignments from the applied store, as diffs.
//! Each diff carries its position in the store's history, and a worker rejects one that is older than its
//! own. `report` runs on the leader and computes the effect of a report. Neither performs I/O.

mod assignment;
mod batch;
mod merge;
mod names;
pub mod report;
mod scope;
mod session_start;
mod sessions;
mod tables;
mod task_change;
#[cfg(test)]
mod tests;

pub use assignment::{Assignments, Position, TaskAssignment, payload_contents};
pub use report::{MAX_PORTS, TaskReport};
pub use scope::tables_for;
pub use session_start::SessionStart;
pub use sessions::Sessions;
pub use tables::{
    NetworkTables, TABLES_VERSION, TableCanary, TableEndpoint, TableNames, TableNetwork, TableNode,
    TablePlacement, TableService, TableServiceNetwork, TableUnderlay, TablesDiff,
};
