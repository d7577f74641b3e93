//! What the host tests share: a `Host`, images made at test time, waiting for a condition.
//!
//! A test drives the programs in `SHOAL_DIST` (`cargo xtask build --dev` makes them) as a user would,
//! through the command line. Only the soak test links crates of the product: the client's side of the API, and the
//! simulator's check of histories.

#![cfg(target_os = "linux")]

mod cluster;
mod crash_points;
mod datagrams;
mod dice;
mod dns;
mod hammer;
mod host;
mod image;
mod keeper;
mod lan;
mod leftovers;
mod netns;
mod network;
mod outside;
mod power;
mod program;
mod registry;
mod root;
mod service;
mod smooth;
mod typist;
mod wait;

pub use cluster::{cluster, cluster_with, finish, join, leader, named, nodes, wait_nodes};
pub use datagrams::{DatagramCount, Datagrams};
pub use dice::Dice;
pub use dns::question;
pub use hammer::{Hammer, Hammers};
pub use host::{Host, HostOptions, PATIENCE, dist};
pub use image::{busybox_root, hello_image};
pub use lan::Lan;
pub use leftovers::{Leftovers, tag_of};
pub use netns::{ANSWER, Netns, RESOLVER, echo_over, get_over};
pub use network::{ECHO, WEB};
pub use outside::{HOST_V4, HOST_V6, OUTSIDE_V4, OUTSIDE_V6, Outside};
pub use program::{install, script};
pub use registry::Registry;
pub use service::{SLEEP, is_running, json_lines, text};
pub use smooth::start_smooth;
pub use typist::Typist;
pub use wait::{as_soon_as, until};
