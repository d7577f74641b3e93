//! Tests of several members on real files: restarts, joins, removals and disk failures.
//!
//! `lab` runs the state machines and their storage in simulated time, without threads or sockets.

mod disks;
mod formats;
mod lab;
mod members;
mod nodes;
mod reads;
mod released;
mod silence;
mod snapshots;
