//! The worker of a node: receives assignments from the managers and runs them as containers.
//!
//! Decisions are pure (`assignment`, `reconcile`, `task`, `health`). The other modules execute them on the
//! runtime, persist them and report the results. This is the only crate that translates between the cluster's
//! model and the runtime. It never decides where a task runs, and reaches managers only through its session.

mod clock;
pub mod crash;
mod data;
mod history;
mod images;
pub mod local;
pub mod network;
pub mod session;
pub mod tasks;
#[cfg(test)]
mod testing;
mod worker;

pub use data::mirrors::stop_mirrors;
pub use history::LogRetention;
pub use images::image_gc::ImageLimits;
pub use images::image_server::ImageServer;
pub use session::Contact;
pub use worker::{NodeIdentity, Worker, WorkerConfig, WorkerError};
