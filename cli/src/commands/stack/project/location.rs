//! Decides whether the client and the connected node share the project directory.
//!
//! The kind of connection does not show that: a socket can be forwarded, and TCP can lead to the same machine.

use super::inspect_host_paths;
use crate::connect::Connection;
use shoal_api::v1::{self, HostPathAction};

/// Returns whether the node lacks the client's directory `dir`.
pub(crate) async fn is_remote(connection: &Connection, dir: &str) -> bool {
    // An operator may neither inspect nor mount the node's files.
    if connection.is_confined().await {
        return true;
    }
    let statuses = inspect_host_paths(connection, vec![dir.to_owned()], HostPathAction::Unspecified).await;
    match statuses.unwrap_or_default().pop() {
        Some(status) if !status.identity.is_empty() => identity(dir).ok() != Some(status.identity),
        Some(status) if status.state() == v1::HostPath::Missing => true,
        // The node is still starting.
        Some(_) | None => connection.is_remote(),
    }
}

#[cfg(unix)]
fn identity(path: &str) -> std::io::Result<String> {
    use std::{fs, os::unix::fs::MetadataExt};
    let metadata = fs::metadata(path)?;
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname")?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(shoal_core::model::file_identity(
        &hostname,
        &boot,
        (metadata.dev(), metadata.ino()),
    ))
}

#[cfg(not(unix))]
fn identity(_path: &str) -> std::io::Result<String> {
    Err(std::io::ErrorKind::Unsupported.into())
}
