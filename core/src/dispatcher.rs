//! The manager-worker protocol: assignments go down as positioned diffs, and status reports come up.
//!
//! `Sessions` runs on every manager and computes each node's assignments from the applied store. `report`
//! runs on the leader and computes the effect of a report. Neither performs I/O. A worker rejects a position
//! older than its own.

mod assignment;
mod batch;
mod names;
pub mod report;
mod scope;
mod session_start;
mod sessions;
mod tables;
#[cfg(test)]
mod tests;

pub use assignment::{Assignments, Position, TaskAssignment, payload_contents};
pub use report::TaskReport;
pub use scope::tables_for;
pub use session_start::SessionStart;
pub use sessions::Sessions;
pub use tables::{
    NetworkTables, TableEndpoint, TableNames, TableNetwork, TableNode, TablePlacement, TableService,
    TableServiceNetwork, TableUnderlay, TablesDiff,
};
