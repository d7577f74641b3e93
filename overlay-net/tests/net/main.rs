//! Tests of the node's network against a real kernel. Each test has its own network and mount namespaces.
//!
//! They need root and fail with a message otherwise. Everything that they create disappears with their
//! namespaces.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod churn;
mod cluster;
mod dns;
mod dns_repair;
mod encrypted;
mod endpoints;
mod fast_path;
mod forged;
mod guards;
mod heal;
mod idle;
mod legacy;
mod loopback;
mod macvlan;
mod names;
mod nodes;
mod ports;
mod process;
mod routes;
mod takeover;
mod vips;
mod wireguard;
mod world;
