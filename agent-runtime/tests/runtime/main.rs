//! Integration tests of the runtime against the real kernel. They need root, cgroups and a static busybox.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod apparmor;
mod attach;
#[cfg(feature = "crash-points")]
mod crash;
mod disks;
mod exec;
mod failure;
mod files;
mod golden;
mod init;
mod lifecycle;
mod logs;
mod mounts;
mod network;
mod operations;
mod privileges;
mod volumes;
mod world;
