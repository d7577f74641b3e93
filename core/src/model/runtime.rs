//! Containers, whether they belong to a task or stand alone.

pub mod container;
pub(crate) mod container_fields;
pub mod container_id;
pub mod containers;
pub mod devices;
pub mod sandbox;
pub mod seccomp;
pub mod standalone;
