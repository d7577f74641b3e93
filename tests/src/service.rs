//! Service helpers with test-friendly defaults: no network, SIGKILL as the stop signal, and a short update
//! monitor.
//!
//! A test's own flags override the defaults.

use crate::{Host, WAIT_TIMEOUT, power::wait_stopped, until};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::process::Output;

/// Sleeps until SIGKILL. As pid 1 of a container it ignores other signals.
pub const SLEEP: [&str; 2] = ["sleep", "100000"];

/// Returns a field of a row as text, whatever its JSON type.
pub fn text(row: &Value, key: &str) -> String {
    row[key]
        .as_str()
        .map_or_else(|| row[key].to_string(), str::to_owned)
}

/// Returns whether a row of `service ps` is a running task.
pub fn is_running(task: &Value) -> bool {
    task["CurrentState"]
        .as_str()
        .is_some_and(|state| state.starts_with("Running"))
}

/// Parses one JSON object per line.
pub fn json_lines(text: &str) -> Result<Vec<Value>> {
    text.lines()
        .map(|line| serde_json::from_str(line).with_context(|| line.to_owned()))
        .collect()
}

impl Host {
    /// Creates a host with a running single-node cluster and `busybox:1`.
    pub fn with_busybox(name: &str) -> Result<Self> {
        let host = Self::with_cluster(name)?;
        host.import_busybox("busybox:1")?;
        Ok(host)
    }

    /// Runs `service create` with the test defaults and waits until the service has run for a second.
    pub fn create(&self, name: &str, flags: &[&str], command: &[&str]) -> Result<()> {
        let output = self.try_create(name, flags, command)?;
        ensure!(
            output.status.success(),
            "service create {name}: {}\n{}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// Like `create`, but returns the output even on failure.
    pub fn try_create(&self, name: &str, flags: &[&str], command: &[&str]) -> Result<Output> {
        let mut args = vec!["service", "create", "-q", "--name", name];
        let is_job = flags.iter().any(|flag| flag.ends_with("-job"));
        for (flag, value) in [
            ("--network", "none"),
            ("--stop-signal", "KILL"),
            ("--update-monitor", "1s"),
        ] {
            let is_given = flags.iter().any(|given| given.split('=').next() == Some(flag));
            let is_unsupported = is_job && flag.starts_with("--update-");
            if !is_given && !is_unsupported {
                args.extend([flag, value]);
            }
        }
        args.extend(flags);
        args.push("busybox:1");
        args.extend(command);
        self.shoal_output(&args)
    }

    /// Waits until a task other than `old` is the service's only running one, and returns its id.
    pub fn wait_replaced(&self, service: &str, old: &str) -> Result<String> {
        until("the task to be replaced", WAIT_TIMEOUT, || {
            let running = self.wait_running(service, 1)?;
            let id = text(&running[0], "ID");
            ensure!(id != old, "the old task is still running");
            Ok(id)
        })
        .with_context(|| self.daemon_log())
    }

    /// Waits for a task whose state starts with `state`, and returns its row.
    pub fn wait_ended(&self, service: &str, state: &str) -> Result<Value> {
        until(
            &format!("a task of {service} to be {state}"),
            WAIT_TIMEOUT,
            || {
                let tasks = self.tasks(service)?;
                let ended = tasks
                    .iter()
                    .find(|task| text(task, "CurrentState").starts_with(state));
                ended.cloned().with_context(|| format!("{tasks:#?}"))
            },
        )
        .with_context(|| self.daemon_log())
    }

    /// Returns the pid of a task's container.
    pub fn task_pid(&self, task: &str) -> Result<String> {
        let rows = json_lines(&self.shoal(&["ps", "--no-trunc", "--format", "json"])?)?;
        let row = rows.iter().find(|row| text(row, "Task") == task);
        Ok(text(row.with_context(|| format!("{rows:#?}"))?, "Pid"))
    }

    /// Sends a signal such as `-TERM` to a process, which must exist. Waits for `-STOP` to take effect.
    pub fn signal(&self, signal: &str, pid: &str) -> Result<()> {
        let status = self.command("kill").args([signal, pid]).status()?;
        ensure!(status.success(), "kill {signal} {pid}: {status}");
        if signal == "-STOP" {
            wait_stopped(pid.parse()?)?;
        }
        Ok(())
    }
}
