//! Starts `shoal-net`, passing it either the control socket or the connection over which its predecessor
//! hands over.
//!
//! The control socket is already listening, so a client can connect before the process is ready.

use std::fs::{self, OpenOptions, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::Stdio;

use super::connection::ProcessConnection;
use super::{ProcessConfig, stop};
use crate::message::Request;
use crate::namespace::{HOST_NAMESPACE_VAR, substitute_host};

/// Size above which the log is truncated when a process starts.
const MAX_LOG_SIZE: u64 = 1 << 20;

/// Starts a process without a predecessor and connects to it.
pub(super) async fn start_fresh(config: &ProcessConfig) -> io::Result<ProcessConnection> {
    match fs::remove_file(&config.socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&config.socket)?;
    fs::set_permissions(&config.socket, Permissions::from_mode(0o600))?;
    let pid = spawn(config, listener.into(), &[])?;
    greet(config, &[pid]).await
}

/// Starts a successor that waits for a handover on the predecessor's connection. Returns its PID.
pub(super) fn start_successor(config: &ProcessConfig, predecessor: &ProcessConnection) -> io::Result<u32> {
    spawn(config, predecessor.descriptor()?, &["take-over"])
}

/// Requests the handover and connects to whichever process serves afterwards. That is still the predecessor
/// if the successor exited before receiving anything.
pub(super) async fn hand_over(
    config: &ProcessConfig,
    predecessor: ProcessConnection,
    successor: u32,
) -> io::Result<ProcessConnection> {
    let old = predecessor.pid();
    let error = match request_handover(config, predecessor, successor).await {
        Ok(link) => return Ok(link),
        Err(error) => error,
    };
    // Kill a successor that hangs mid-handover. The predecessor then notices and resumes.
    stop::kill_pid(config, successor)?;
    greet(config, &[old]).await.map_err(|_gone| error)
}

async fn request_handover(
    config: &ProcessConfig,
    mut predecessor: ProcessConnection,
    successor: u32,
) -> io::Result<ProcessConnection> {
    predecessor.send(&Request::HandOver).await?;
    let both = [predecessor.pid(), successor];
    drop(predecessor);
    greet(config, &both).await
}

async fn greet(config: &ProcessConfig, pids: &[u32]) -> io::Result<ProcessConnection> {
    ProcessConnection::open(&config.socket, pids)
        .await
        .map_err(|error| {
            let log = config.log.display();
            io::Error::new(
                error.kind(),
                format!(
                    "{} does not respond: {error}; see {log}",
                    config.program.display()
                ),
            )
        })
}

fn spawn(config: &ProcessConfig, input: OwnedFd, arguments: &[&str]) -> io::Result<u32> {
    let log = open_log(&config.log)?;
    let named = |error: io::Error| {
        let kind = error.kind();
        io::Error::new(kind, format!("start {}: {error}", config.program.display()))
    };
    let mut command = tokio::process::Command::new(&config.program);
    command
        .arg(config.tag.as_str())
        .arg(&config.router)
        .args(arguments);
    command.env_clear().current_dir("/");
    command.envs(substitute_host().map(|path| (HOST_NAMESPACE_VAR, path)));
    command
        .stdin(Stdio::from(input))
        .stdout(log.try_clone()?)
        .stderr(log);
    // The child handle is dropped without waiting. Whichever process is its parent when it exits reaps it.
    let child = command.spawn().map_err(named)?;
    child
        .id()
        .ok_or_else(|| io::Error::other("shoal-net exited immediately"))
}

fn open_log(path: &Path) -> io::Result<fs::File> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)?;
    if log.metadata()?.len() > MAX_LOG_SIZE {
        log.set_len(0)?;
    }
    Ok(log)
}

/// Returns whether a process runs exactly this file. It does not if the file was replaced by another build.
pub(super) fn is_program(pid: u32, program: &Path) -> bool {
    let file_id = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let running = file_id(Path::new(&format!("/proc/{pid}/exe")));
    // If the file is missing, keep the running process.
    running.is_some() && file_id(program).is_none_or(|file| running == Some(file))
}
