//! The cluster, its nodes and its users.

pub mod alert;
pub mod cluster;
pub mod condition;
pub mod node;
pub(super) mod quota;
pub mod rights;
pub mod trust;
pub(super) mod user;
