//! Runs the node's tasks: stores the assignments, compares them with the containers, and drives each task's state machine.

pub mod assignment;
pub(crate) mod clients;
pub(crate) mod commands;
pub mod disk;
pub mod docker_socket;
pub mod health;
pub(crate) mod hooks;
mod listeners;
mod masking;
pub mod name;
pub(crate) mod network_probe;
pub mod node_runtime;
pub(crate) mod pauses;
pub(crate) mod payloads;
pub mod reconcile;
pub mod runtime;
pub mod stop_hooks;
pub mod stop_order;
pub(crate) mod supervisor;
pub mod task;
pub(crate) mod task_runner;
pub(crate) mod throttle;
pub mod translate;
