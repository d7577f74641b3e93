//! Harness for the host tests: simulated hosts, test images, and polling with a deadline.
//!
//! Tests drive the binaries in `SHOAL_DIST` (built by `cargo xtask build --dev`) through the CLI, as a user
//! would. The soak, container and payload tests also use the API client in `shoal-api`.

#![cfg(target_os = "linux")]

mod background;
mod backups;
mod cluster;
mod confinement;
mod crash_points;
mod data_job;
mod datagrams;
mod dice;
mod dns;
mod docker_clients;
mod document;
mod hammer;
mod holder;
mod host;
mod https;
mod image;
mod lan;
mod latency;
mod leftovers;
mod machine;
mod netns;
mod network;
mod outage;
mod outside;
mod pebble;
mod postgres;
mod power;
mod program;
mod rclone;
mod registry;
mod restic;
mod root;
mod s3;
mod scheduled_job;
mod servers;
mod service;
mod skip;
mod smooth;
mod terminal;
mod transfers;
mod user;
mod wait;
mod webhook;

pub use background::Background;
pub use backups::{STORE_PASSWORD, folder_store};
pub use cluster::{cluster, cluster_with, finish, join, leader, named, nodes, wait_nodes};
pub use confinement::Confinement;
pub use data_job::DataJob;
pub use datagrams::{DatagramCount, Datagrams};
pub use dice::Dice;
pub use dns::dns_query;
pub use docker_clients::{api_command, client, clients, compose_program, install_docker_plugins};
pub use document::document;
pub use hammer::{Hammer, Hammers};
pub use host::{Host, HostOptions, WAIT_TIMEOUT, dist};
pub use https::{address, curl, self_signed, wait_for};
pub use image::{busybox_archive, busybox_root, hello_image, oci_arch};
pub use lan::Lan;
pub use latency::Latency;
pub use leftovers::{Leftovers, read_tag};
pub use machine::{Machine, System};
pub use netns::{Netns, RESOLVER, RESPONSE_TIMEOUT, echo_over, get_over};
pub use network::{ECHO, WEB};
pub use outage::Outage;
pub use outside::{HOST_V4, HOST_V6, OUTSIDE_V4, OUTSIDE_V6, Outside};
pub use pebble::Pebble;
pub use postgres::Postgres;
pub use program::{install, script};
pub use rclone::{RclonePlugin, push_plugin, rclone_plugin};
pub use registry::Registry;
pub use restic::Restic;
pub use s3::S3Server;
pub use scheduled_job::ScheduledJob;
pub use servers::{install_cluster, mirror_roles, start_servers, trial_package};
pub use service::{SLEEP, is_running, json_lines, text};
pub use skip::{skip_without_peer, skips_without, take_skipped};
pub use smooth::start_smooth;
pub use terminal::InteractiveShell;
pub use user::{USER_HOME, USER_ID, USER_VAR, User};
pub use wait::{until, until_precise};
pub use webhook::{Webhook, receive_http};
