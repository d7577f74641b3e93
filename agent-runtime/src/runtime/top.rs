//! Lists a container's processes, like `docker top`.
//!
//! Users choose the columns with `ps` options, so this runs the host's `ps` and filters its output by PID.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use shoal_run_dir::layout;
use tokio::process::Command;

use crate::container::id::ContainerId;

use super::Runtime;

/// Timeout for `ps`. It reads only a few files per process, so a longer run means that it hangs.
const PS_TIMEOUT: Duration = Duration::from_secs(20);

/// Title of the column used to filter rows.
const PID: &str = "PID";

/// The output of `ps` for a container's processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessTable {
    /// The column titles.
    pub titles: Vec<String>,
    /// One row per process, or per thread if requested, with one cell per title.
    pub processes: Vec<Vec<String>>,
}

/// Error from listing a container's processes.
#[derive(Debug, thiserror::Error)]
pub enum TopError {
    /// The container does not exist.
    #[error("no container {0}")]
    NotFound(ContainerId),
    /// The container has not started or has exited.
    #[error("container {0} is not running")]
    NotRunning(ContainerId),
    /// The options do not produce an unambiguous PID column.
    #[error("{0}")]
    Options(String),
    /// `ps` rejected the options.
    #[error("ps: {0}")]
    PsFailed(String),
    /// `ps` could not be run.
    #[error("running ps (from the package procps)")]
    Run(#[source] io::Error),
}

impl Runtime {
    /// Lists a running container's processes by running `ps` with `options`, which default to `-ef`.
    pub async fn top(&self, id: &ContainerId, options: &[String]) -> Result<ProcessTable, TopError> {
        let directory = self.inner.run_dir(id);
        if !directory.path().exists() {
            return Err(TopError::NotFound(id.clone()));
        }
        let default = ["-ef".to_owned()];
        let options = if options.is_empty() { &default } else { options };
        check_options(options)?;
        let members = self.inner.members(id);
        if members.is_empty() || directory.join(layout::EXIT).exists() {
            return Err(TopError::NotRunning(id.clone()));
        }
        let pids: Vec<String> = members.iter().map(u32::to_string).collect();
        // Select the container's PIDs with `-q`. Some options conflict with it; in that case, list all
        // processes and let `parse_table` filter them.
        let filtered = ps(["-q".to_owned(), pids.join(",")].iter().chain(options)).await?;
        let output = if filtered.status.success() {
            filtered
        } else {
            ps(options.iter()).await?
        };
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let first = stderr.lines().find(|line| !line.trim().is_empty());
            return Err(TopError::PsFailed(
                first.unwrap_or("unknown error").trim().to_owned(),
            ));
        }
        parse_table(&String::from_utf8_lossy(&output.stdout), &members)
    }
}

/// Rejects options that title another column `PID`.
fn check_options(options: &[String]) -> Result<(), TopError> {
    let words = options
        .iter()
        .flat_map(|word| word.split([',', ' ']))
        .filter_map(|column| column.split_once('='));
    for (column, title) in words {
        let column = column.trim_start_matches("-o");
        if title.trim().starts_with(PID) && column != "pid" {
            let message = format!("{column}={title}: no other column may be called {PID}");
            return Err(TopError::Options(message));
        }
    }
    Ok(())
}

async fn ps(arguments: impl Iterator<Item = &String>) -> Result<Output, TopError> {
    let mut command = Command::new("ps");
    command
        .args(arguments)
        // Use the same titles and time formats on every host.
        .env("LC_ALL", "C")
        .env_remove("COLUMNS")
        .env_remove("PS_FORMAT")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = tokio::time::timeout(PS_TIMEOUT, command.output()).await;
    let timed_out = |_elapsed| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out"));
    output.unwrap_or_else(timed_out).map_err(TopError::Run)
}

/// Parses `ps` output and keeps the rows of `members`. The last column takes the rest of the line, since
/// commands contain spaces.
fn parse_table(text: &str, members: &[u32]) -> Result<ProcessTable, TopError> {
    let mut lines = text.lines();
    let titles: Vec<String> = lines
        .next()
        .unwrap_or_default()
        .split_ascii_whitespace()
        .map(str::to_owned)
        .collect();
    let Some(column) = titles.iter().position(|title| title == PID) else {
        let message = format!("the output of ps has no column {PID}: add `pid` to its options");
        return Err(TopError::Options(message));
    };
    let mut processes = Vec::new();
    let mut is_member = false;
    for line in lines {
        let cells = split_cells(line, titles.len());
        match cells.get(column).map(String::as_str) {
            // A thread of the preceding process.
            Some("-") => {}
            Some(pid) => is_member = pid.parse().is_ok_and(|pid| members.contains(&pid)),
            None => continue,
        }
        if is_member {
            processes.push(cells);
        }
    }
    Ok(ProcessTable { titles, processes })
}

fn split_cells(line: &str, count: usize) -> Vec<String> {
    let mut rest = line.trim();
    let mut cells = Vec::with_capacity(count);
    while cells.len() + 1 < count && !rest.is_empty() {
        let end = rest.find(|c: char| c.is_ascii_whitespace()).unwrap_or(rest.len());
        let (cell, after) = rest.split_at(end);
        cells.push(cell.to_owned());
        rest = after.trim_start();
    }
    if !rest.is_empty() {
        cells.push(rest.to_owned());
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(text: &str, members: &[u32]) -> Vec<String> {
        let table = parse_table(text, members).unwrap();
        table.processes.iter().map(|row| row.join("|")).collect()
    }

    #[test]
    fn keeps_container_rows_and_command_as_one_cell() {
        let text = "UID          PID    PPID  C STIME TTY          TIME CMD\n\
                    root          17       1  0 10:00 ?        00:00:00 sh -c  sleep 9; true\n\
                    root          18      17  0 10:00 ?        00:00:00 sleep 9\n\
                    root         170       1  0 10:00 ?        00:00:00 other\n";
        assert_eq!(
            rows(text, &[17, 18]),
            [
                "root|17|1|0|10:00|?|00:00:00|sh -c  sleep 9; true",
                "root|18|17|0|10:00|?|00:00:00|sleep 9"
            ]
        );
        let threads = "PID LWP CMD\n5 - x\n- 5 -\n- 6 -\n7 - y\n- 7 -\n";
        assert_eq!(rows(threads, &[5]), ["5|-|x", "-|5|-", "-|6|-"]);
    }

    #[test]
    fn rejects_missing_or_ambiguous_pid_column() {
        for text in ["", "CMD\nsleep 9\n", "PIDS CMD\n5 x\n"] {
            assert!(
                matches!(parse_table(text, &[5]), Err(TopError::Options(_))),
                "{text:?}"
            );
        }
        for (words, is_valid) in [
            ("-ef", true),
            ("-o pid=PID,comm", true),
            ("-o pid,comm=NAME", true),
            ("-o ppid=PID", false),
            ("-oppid=PID", false),
            ("-o pid,comm=PIDS", false),
        ] {
            let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
            assert_eq!(check_options(&words).is_ok(), is_valid, "{words:?}");
        }
    }
}
