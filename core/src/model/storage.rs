//! Volumes and folders, their mirrors and their backups.

pub mod backup;
pub mod data;
pub(super) mod deleted;
pub(super) mod mirror;
pub(super) mod replica_volume;
pub mod volume;
