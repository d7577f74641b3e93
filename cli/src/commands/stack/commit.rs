//! Finds the Git commit of a project, which the timeline shows with its deploy.

use std::process::{Command, Stdio};

/// Returns the abbreviated commit of the repository around `dir`, with `-dirty` if tracked files differ from it.
/// Without Git or a repository, the text is empty.
pub(super) fn of_project(dir: &str) -> String {
    let output = Command::new("git")
        // A repository's configuration can name a program that watches its files.
        .args(["-c", "core.fsmonitor=false", "--no-optional-locks", "-C", dir])
        .args(["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"])
        .stdin(Stdio::null())
        .output();
    let output = output.ok().filter(|output| output.status.success());
    output
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}
