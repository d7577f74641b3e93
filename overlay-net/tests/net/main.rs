//! The node's network in a real kernel: each test is a host of its own, in namespaces of its own.
//!
//! They need root, and say so. Whatever they make goes with their namespaces; each looks at what is left before that.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod cluster;
mod dns;
mod endpoints;
mod fast_path;
mod forged;
mod guards;
mod heal;
mod idle;
mod legacy;
mod loopback;
mod nameless;
mod names;
mod nodes;
mod ports;
mod process;
mod routes;
mod sealed;
mod takeover;
mod vips;
mod wireguard;
mod wires;
mod world;
