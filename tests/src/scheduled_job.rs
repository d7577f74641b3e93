//! A scheduled job that leaves a file for each execution, as evidence that does not depend on the managers.

use crate::{Host, WAIT_TIMEOUT, json_lines, leader, named, text, until};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

const DIRECTORY: &str = "/srv/executions";

/// The job `tick` on a cluster of managers.
#[derive(Debug)]
pub struct ScheduledJob<'a>(&'a mut [Host]);

impl<'a> ScheduledJob<'a> {
    /// Creates the job. `period` is in seconds, and divides a minute.
    pub fn create(hosts: &'a mut [Host], period: u64) -> Result<Self> {
        for host in hosts.iter() {
            host.run("mkdir", &format!("-p {DIRECTORY}"))?;
        }
        let schedule = format!("--schedule=*/{period} * * * * *");
        let mount = format!("--mount=type=bind,source={DIRECTORY},target=/out");
        hosts[0].shoal(&[
            "service",
            "create",
            "--name=tick",
            "--mode=replicated-job",
            &schedule,
            &mount,
            "busybox:1",
            "mktemp",
            "-p",
            "/out",
        ])?;
        Ok(Self(hosts))
    }

    /// Returns the job that [`Self::create`] has created earlier.
    pub fn existing(hosts: &'a mut [Host]) -> Self {
        Self(hosts)
    }

    /// Kills the leader's daemon when `before` returns, and starts it again.
    pub fn kill_leader(&mut self, before: impl FnOnce()) -> Result<()> {
        let name = until("a leader", WAIT_TIMEOUT, || leader(&self.0[0]))?;
        let host = named(self.0, &name)?;
        before();
        host.kill_daemon()?;
        host.start_daemon()
    }

    /// Waits for `count` executions, and returns the times of all of them since the Unix epoch.
    pub fn executions(&self, count: usize) -> Result<Vec<Duration>> {
        until("the job's executions", WAIT_TIMEOUT, || {
            let mut times = Vec::new();
            for host in self.0.iter() {
                for file in fs::read_dir(host.external_path(DIRECTORY.as_ref()))? {
                    times.push(file?.metadata()?.modified()?.duration_since(UNIX_EPOCH)?);
                }
            }
            ensure!(
                times.len() >= count,
                "{}",
                self.0[0].shoal(&["service", "why", "tick"])?
            );
            times.sort();
            Ok(times)
        })
    }

    /// Suspends the job, and returns the number of runs that the managers have started.
    pub fn suspend(&self) -> Result<usize> {
        until("the last run", WAIT_TIMEOUT, || {
            self.0[0].shoal(&["job", "suspend", "tick"])?;
            let runs = json_lines(&self.0[0].shoal(&["job", "history", "--format=json", "tick"])?)?;
            let last = runs.first().context("no run")?;
            ensure!(text(last, "State") != "running", "{last}");
            Ok(text(last, "Run").parse()?)
        })
    }
}
