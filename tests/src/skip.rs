//! Skips the tests whose tool is missing, and makes that visible: the test harness reports them as passed.

use crate::clients;
use anyhow::{Result, ensure};
use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    thread,
};

/// Returns whether the calling test must skip the part that needs `tool`, because `cargo xtask clients` found no package of
/// it for this machine. The skip is printed and recorded. If `CI` is set, it is an error instead.
pub fn skips_without(tool: &str) -> Result<bool> {
    if !is_unavailable(tool) {
        return Ok(false);
    }
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    announce(tool, is_ci)?;
    Ok(true)
}

/// Prints and records that the calling test is skipped for lack of a peer, which even CI does not have.
pub fn skip_without_peer(peer: &str) -> Result<()> {
    announce(peer, false)
}

fn announce(tool: &str, is_ci: bool) -> Result<()> {
    let line = record(
        &log_path(),
        thread::current().name().unwrap_or("a test"),
        tool,
        is_ci,
    )?;
    // Unlike `eprintln!`, this is not captured by the harness.
    io::stderr().write_all(format!("SKIPPED: {line}").as_bytes())?;
    Ok(())
}

/// Returns the skips that were recorded since the last call, one for each line.
pub fn take_skipped() -> Result<String> {
    let Ok(text) = fs::read_to_string(log_path()) else {
        return Ok(String::new());
    };
    fs::remove_file(log_path())?;
    Ok(text)
}

pub(crate) fn is_unavailable(tool: &str) -> bool {
    clients().join(tool).join("unavailable").exists()
}

fn log_path() -> PathBuf {
    clients().join("skipped.txt")
}

/// Appends a skip to the log, and returns its line.
fn record(log: &Path, test: &str, tool: &str, is_ci: bool) -> Result<String> {
    ensure!(
        !is_ci,
        "{tool} is missing, and CI must skip no test: install micromamba, and run `cargo xtask clients`"
    );
    let line = format!("{test}: {tool} is missing\n");
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(log)?
        .write_all(line.as_bytes())?;
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_is_recorded_or_fails_in_ci() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let log = dir.path().join("skipped.txt");
        record(&log, "first", "buildx", false)?;
        record(&log, "second", "traefik", false)?;
        ensure!(record(&log, "third", "buildx", true).is_err());
        ensure!(fs::read_to_string(&log)? == "first: buildx is missing\nsecond: traefik is missing\n");
        Ok(())
    }
}
