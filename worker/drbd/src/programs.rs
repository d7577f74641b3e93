//! Runs the system's programs, and checks that the host has them.

use std::{ffi::OsStr, io, path::Path, process::Stdio};
use tokio::process::Command;

const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// Loads the module.
///
/// # Errors
/// Describes what the host lacks, and the remedy.
pub async fn check_host() -> Result<(), String> {
    for (program, package) in [
        ("drbdadm", "drbd-utils"),
        ("mkfs.ext4", "e2fsprogs"),
        ("losetup", "mount"),
    ] {
        if !PATH.split(':').any(|it| Path::new(it).join(program).exists()) {
            return Err(format!("it lacks {program}; install {package}"));
        }
    }
    if !Path::new("/proc/drbd").exists() {
        run("modprobe", ["drbd"]).await.map_err(|it| {
            format!(
                "it cannot load the module drbd ({it}); on Ubuntu, install linux-modules-extra for its kernel"
            )
        })?;
    }
    let text = std::fs::read_to_string("/proc/drbd").unwrap_or_default();
    match text.split(' ').nth(1).unwrap_or_default() {
        version if version.starts_with("8.4.") => Ok(()),
        other => Err(format!(
            "it has DRBD {other}, which is not supported; use the kernel's own 8.4"
        )),
    }
}

/// Moves a directory to another file system. After an interruption, `from` is complete or `to` is.
pub async fn move_tree(from: &Path, to: &Path) -> io::Result<()> {
    run("cp", [Path::new("-aT"), from, to]).await?;
    run("sync", [Path::new("-f"), to]).await?;
    tokio::fs::remove_dir_all(from).await
}

pub(crate) async fn run(program: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> io::Result<()> {
    let output = Command::new(program)
        .args(args)
        .env_clear()
        .env("PATH", PATH)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    let words = Vec::from_iter(String::from_utf8_lossy(&output.stderr).split_whitespace()).join(" ");
    if words.contains("held open") {
        return Err(io::Error::other(
            "a process of the host still has the volume's files or device open; end that process",
        ));
    }
    output
        .status
        .success()
        .then_some(())
        .ok_or_else(|| io::Error::other(format!("{program} has failed: {words}")))
}

pub(crate) fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|it| {
        if it.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(it)
        }
    })
}
