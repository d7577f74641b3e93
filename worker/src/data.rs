//! The node's data: its volumes, folders and mirrors, their writers, and the health of their disk.

pub(crate) mod anonymous;
pub(crate) mod databases;
pub(crate) mod disk_filler;
pub(crate) mod disk_health;
pub(crate) mod host_paths;
mod last_use;
pub(crate) mod ledger;
pub(crate) mod mirrors;
pub(crate) mod project_files;
pub(crate) mod storage;
pub(crate) mod trash;
pub(crate) mod volumes;
pub(crate) mod writers;
