//! Kills one process of a host at a named crash point. Requires a build with crash points.
//!
//! A test arms one point at a time. The first process to reach it removes the trigger file and dies by
//! SIGKILL.

use crate::{Host, WAIT_TIMEOUT, until};
use anyhow::{Context, Result, bail, ensure};
use std::{fs, os::unix::process::ExitStatusExt, path::PathBuf};

const SIGKILL: i32 = 9;

impl Host {
    /// Returns all crash points, as listed by the daemon binary.
    pub fn crash_points(&self) -> Result<Vec<String>> {
        let output = self
            .command(self.program("shoald"))
            .arg("crash-points")
            .output()?;
        ensure!(
            output.status.success(),
            "shoald crash-points: {}; build with `cargo xtask build --dev`",
            output.status
        );
        let text = String::from_utf8(output.stdout)?;
        Ok(text.lines().map(str::to_owned).collect())
    }

    fn trigger(&self) -> PathBuf {
        self.external_path(&self.run_dir().join("crash"))
    }

    /// Arms a crash point.
    pub fn arm(&self, point: &str) -> Result<()> {
        let trigger = self.trigger();
        // Write atomically, since other processes may read the file at any time.
        let staged = trigger.with_extension("new");
        fs::write(&staged, point)?;
        fs::rename(&staged, &trigger).with_context(|| trigger.display().to_string())
    }

    /// Waits until a process has hit the crash point.
    pub fn wait_crashed(&self, point: &str) -> Result<()> {
        until(&format!("{point} to be reached"), WAIT_TIMEOUT, || {
            ensure!(!self.trigger().exists(), "the crash point is still armed");
            Ok(())
        })
        .with_context(|| self.daemon_log())
    }

    /// Waits for the daemon to die by SIGKILL.
    pub fn wait_daemon_killed(&mut self) -> Result<()> {
        let status = until("the daemon to die", WAIT_TIMEOUT, || {
            let daemon = self.daemon.as_mut().context("the daemon was not running")?;
            daemon.try_wait()?.context("the daemon is still running")
        })?;
        self.daemon = None;
        if status.signal() == Some(SIGKILL) {
            Ok(())
        } else {
            bail!("the daemon ended with {status}: {}", self.daemon_log())
        }
    }

    /// Returns whether the most recently started daemon is still running.
    pub fn is_daemon_running(&mut self) -> Result<bool> {
        let daemon = self.daemon.as_mut().context("the daemon is not running")?;
        Ok(daemon.try_wait()?.is_none())
    }
}
