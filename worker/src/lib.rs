//! The worker of a node: receives assignments from the managers and runs them as containers.
//!
//! Decisions are pure (`assignment`, `reconcile`, `task`, `health`). The other modules execute them on the
//! runtime, persist them and report the results. This is the only crate that translates between the cluster's
//! model and the runtime. It never decides where a task runs, and reaches managers only through its session.

pub mod assignment;
pub mod board;
mod clients;
mod clock;
mod convert;
pub mod crash;
pub mod dial;
pub mod disk;
mod disk_health;
pub mod docker_socket;
pub mod events;
mod floating;
pub mod health;
mod hooks;
mod host_paths;
mod image_fetch;
mod image_gc;
mod image_server;
mod ledger;
pub mod local;
pub mod membership;
mod mirrors;
pub mod name;
mod needs;
pub mod network;
mod network_probe;
pub mod node_runtime;
mod pauses;
mod payloads;
pub mod ports;
mod project_files;
pub mod proxy;
mod pull_progress;
pub mod recent_log;
pub mod reconcile;
pub mod runtime;
mod session;
pub mod stop_hooks;
pub mod stop_order;
mod storage;
mod streams;
mod supervisor;
pub mod task;
mod task_runner;
#[cfg(test)]
mod testing;
mod throttle;
pub mod translate;
mod usage;
mod volumes;
mod worker;
mod writers;

pub use image_gc::ImageLimits;
pub use image_server::ImageServer;
pub use mirrors::stop_mirrors;
pub use session::Contact;
pub use worker::{NodeIdentity, Worker, WorkerConfig, WorkerError};
