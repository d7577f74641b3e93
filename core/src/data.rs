//! Decisions about data: where volumes and folders are, which task may write to them, and when they are backed up.

pub mod backup_schedule;
pub mod host_paths;
pub mod mirror;
pub mod needs;
pub mod secrets;
pub mod trash;
pub mod volumes;
