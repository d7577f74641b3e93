//! `shoald`, the node daemon: configuration, identity, and the manager and worker roles.
//!
//! A manager and a worker in the same daemon are independent: the worker connects to the local manager over
//! mutual TLS like any other worker. The daemon never stops shims or containers when it exits.

mod address;
pub mod args;
mod audit;
mod bootstrap;
pub mod config;
pub mod core_dump;
pub mod crash;
pub mod daemon;
pub mod dirs;
mod docker_api;
pub mod down;
pub mod file_limit;
pub mod files;
pub mod identity;
mod interfaces;
mod joining;
pub mod key_file;
mod location;
pub mod lock;
pub mod log;
mod manager_link;
pub mod manual;
mod metrics;
mod notify;
pub mod programs;
mod renewal;
mod reserve;
mod resolver;
pub mod roles;
pub mod rootless;
mod router;
mod routes;
pub mod socket;
pub mod tag;
