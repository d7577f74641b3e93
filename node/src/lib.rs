//! `shoald`: the daemon of a node. Settings, identity, and the roles that it plays.
//!
//! A manager and a worker in one daemon know nothing of each other here: the worker dials the manager over
//! mutual TLS like any other. What outlives the daemon (shims, containers) is never ended by it.

mod address;
pub mod args;
mod bootstrap;
pub mod config;
pub mod core_dump;
pub mod crash;
pub mod daemon;
mod docker_api;
pub mod down;
pub mod file_limit;
pub mod files;
mod gate;
pub mod identity;
mod interfaces;
mod joining;
pub mod key_file;
mod location;
pub mod lock;
pub mod log;
mod metrics;
mod notify;
pub mod place;
pub mod programs;
mod renewal;
mod resolver;
pub mod roles;
mod routes;
pub mod socket;
pub mod tag;

/// An error with its causes, on one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text.push_str(": ");
        text.push_str(&cause.to_string());
        source = cause.source();
    }
    text
}
