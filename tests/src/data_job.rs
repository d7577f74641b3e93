//! Drives `shoal-data` directly, for its own tests and for benchmarks.
//!
//! Messages are plain JSON here, so that this crate and xtask need not wait for `shoal-core` to compile.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    os::{fd::OwnedFd, unix::net::UnixStream},
    process::{Child, Command},
    time::Duration,
};

/// A job that advances sends an event every second. Syncing many gigabytes is its longest silent step.
const EVENT_TIMEOUT: Duration = Duration::from_secs(180);

/// A running job. Dropping it kills the process.
#[derive(Debug)]
pub struct DataJob {
    pub process: Child,
    pub control: BufReader<UnixStream>,
    /// The warnings that have arrived so far.
    pub warnings: Vec<String>,
}

impl DataJob {
    /// Runs `command`, which starts `shoal-data`, and sends it the job.
    pub fn start(mut command: Command, job: &Value) -> Result<Self> {
        let (control, input) = UnixStream::pair()?;
        control.set_read_timeout(Some(EVENT_TIMEOUT))?;
        let process = command.stdin(OwnedFd::from(input)).spawn();
        let mut started = Self {
            process: process.with_context(|| format!("cannot start {command:?}"))?,
            control: BufReader::new(control),
            warnings: Vec::new(),
        };
        started.send(job)?;
        Ok(started)
    }

    /// Starts a `Send` or `Receive` job whose data passes through `socket`.
    pub fn start_transfer(mut command: Command, job: &Value, socket: UnixStream) -> Result<Self> {
        command.stdout(OwnedFd::from(socket));
        Self::start(command, job)
    }

    /// Waits for the event with this name and returns its content. The error of a failed job is its message.
    pub fn expect(&mut self, name: &str) -> Result<Value> {
        loop {
            let mut line = String::new();
            ensure!(self.control.read_line(&mut line)? > 0, "shoal-data has exited");
            let event: Value = serde_json::from_str(&line)?;
            if let Some(message) = event["Failed"].as_str() {
                bail!("{message}");
            }
            if let Some(warning) = event["Warning"].as_str() {
                self.warnings.push(warning.to_owned());
            } else if event == "Captured" && name != "Captured" {
                // After `quiesce`, the job already has this answer, and may have exited.
                drop(self.send(&json!("Commit")));
            } else if event.get("NeedsRoom").is_some() && name != "NeedsRoom" {
                self.send(&json!("Proceed"))?;
            } else if event.get("Progress").is_none() {
                ensure!(
                    event == name || event.get(name).is_some(),
                    "expected {name}, found {event}"
                );
                return Ok(event[name].clone());
            }
        }
    }

    pub fn quiesce(&mut self) -> Result<()> {
        self.send(&json!("Quiesced"))?;
        // A backup reads this after its last pass. A job that does not may have exited by now.
        drop(self.send(&json!("Commit")));
        Ok(())
    }

    /// Returns the bytes that the process has read from files so far. It works after the process has exited too.
    pub fn bytes_read(&self) -> Result<u64> {
        let text = fs::read_to_string(format!("/proc/{}/io", self.process.id()))?;
        let count = text.lines().find_map(|line| line.strip_prefix("rchar: "));
        Ok(count.context("no rchar")?.parse()?)
    }

    fn send(&mut self, message: &Value) -> Result<()> {
        Ok(self
            .control
            .get_mut()
            .write_all(format!("{message}\n").as_bytes())?)
    }
}

impl Drop for DataJob {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
