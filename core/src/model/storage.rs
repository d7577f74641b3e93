//! Volumes and folders, their mirrors and their backups.

pub mod backup;
pub mod data;
pub(super) mod mirror;
pub mod volume;
