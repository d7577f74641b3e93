//! Drives an existing three-host Docker Swarm through `docker` on each host.
//!
//! Its daemons are killed and restarted with their original arguments. Nothing else about the installation is
//! changed.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Netns, until, until_precise};
use std::{
    env,
    process::{Command, Output, Stdio},
    time::{Duration, Instant},
};

/// Long enough for Swarm, which waits 45 seconds before moving the tasks of a lost host.
const SWARM_TIMEOUT: Duration = Duration::from_secs(120);

/// Kills dockerd and containerd, which dockerd stops only on a clean exit. The command line is saved for the
/// restart.
const KILL: &str = "daemon=$(cat /run/docker.pid) && tr '\\0' '\\n' </proc/$daemon/cmdline >/run/bench-dockerd && \
    kill -9 $daemon $(pgrep -P $daemon containerd)";
const START: &str =
    "rm -f /run/docker.pid; xargs -d '\\n' -a /run/bench-dockerd setsid >/dev/null 2>&1 </dev/null & :";

/// Prints the PSS in kilobytes of each dockerd, containerd and shim in the host's mount namespace.
const PSS: &str = "for pid in $(pgrep --ns $$ --nslist mnt '^(dockerd|containerd)'); do \
    sed -n 's/^Pss: *\\([0-9]*\\).*/\\1/p' /proc/$pid/smaps_rollup; done";

/// Name of the containers and the network used to measure traffic.
const PAIR: &str = "bench-pair";

pub(super) struct Swarm {
    program: String,
    image: String,
    /// The host names of the managers, in host number order.
    names: Vec<String>,
}

impl Swarm {
    pub(super) fn find() -> Result<Option<Self>> {
        let Ok(program) = env::var("SHOAL_BENCH_SWARM") else {
            return Ok(None);
        };
        let image = env::var("SHOAL_BENCH_SWARM_IMAGE").context("SHOAL_BENCH_SWARM_IMAGE is missing")?;
        let mut swarm = Self {
            program,
            image,
            names: Vec::new(),
        };
        for number in 1..=3 {
            let name = swarm.run(number, &["hostname"])?;
            swarm.names.push(name.trim_end().to_owned());
        }
        Ok(Some(swarm))
    }

    fn output(&self, host: usize, args: &[&str]) -> Result<Output> {
        let mut command = Command::new(&self.program);
        command.arg(host.to_string()).args(args).stdin(Stdio::null());
        command.output().with_context(|| self.program.clone())
    }

    pub(super) fn run(&self, host: usize, args: &[&str]) -> Result<String> {
        let output = self.output(host, args)?;
        ensure!(
            output.status.success(),
            "host {host}, {args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(super) fn image(&self) -> &str {
        &self.image
    }

    /// Returns the number of nodes: the three managers and any workers.
    pub(super) fn node_count(&self) -> Result<usize> {
        Ok(self.run(1, &["docker", "node", "ls", "-q"])?.lines().count())
    }

    /// Returns the numbers of the leader's host and of another host.
    pub(super) fn leader(&self) -> Result<(usize, usize)> {
        let listed = self.run(
            1,
            &[
                "docker",
                "node",
                "ls",
                "--format",
                "{{.Hostname}} {{.ManagerStatus}}",
            ],
        )?;
        let leads = |name: &String| listed.lines().any(|line| line == format!("{name} Leader"));
        let index = self
            .names
            .iter()
            .position(leads)
            .with_context(|| listed.clone())?;
        Ok((index + 1, (index + 1) % 3 + 1))
    }

    /// Returns the PSS of a host's daemons and shims.
    pub(super) fn memory_mb(&self, host: usize) -> Result<f64> {
        let output = self.run(host, &["sh", "-c", PSS])?;
        ensure!(!output.is_empty(), "host {host} has no dockerd");
        output.lines().map(|kb| Ok(kb.parse::<f64>()? / 1024.0)).sum()
    }

    pub(super) fn kill(&self, host: usize) -> Result<()> {
        self.run(host, &["sh", "-c", KILL]).map(drop)
    }

    /// Restarts the daemons and waits until all three hosts are ready.
    pub(super) fn restart(&self, host: usize) -> Result<()> {
        self.run(host, &["sh", "-c", START])?;
        until("Docker Swarm to be healthy", SWARM_TIMEOUT, || {
            let args = [
                "docker",
                "node",
                "ls",
                "--format",
                "{{.Status}} {{.ManagerStatus}}",
            ];
            let listed = self.run(host, &args)?;
            let is_healthy = |line: &&str| ["Ready Leader", "Ready Reachable"].contains(line);
            ensure!(listed.lines().filter(is_healthy).count() == 3, "{listed}");
            Ok(())
        })
    }

    /// Creates a service, retrying until the write is accepted.
    pub(super) fn create(&self, host: usize, name: &str, replicas: usize) -> Result<()> {
        let replicas = replicas.to_string();
        let args = [
            "docker",
            "service",
            "create",
            "-d",
            "--no-resolve-image",
            "--name",
            name,
            "--replicas",
            &replicas,
            &self.image,
            "sleep",
            "1000000",
        ];
        until_precise("Docker Swarm to take a write", SWARM_TIMEOUT, || {
            self.run(host, &args)
        })
        .map(drop)
    }

    /// Returns the milliseconds that `docker run --rm IMAGE true` takes on the first host.
    pub(super) fn time_run(&self) -> Result<f64> {
        let started = Instant::now();
        self.run(1, &["docker", "run", "--rm", &self.image, "true"])?;
        Ok(started.elapsed().as_secs_f64() * 1000.0)
    }

    /// Returns the milliseconds from `service create` until its task runs, and removes the service.
    pub(super) fn time_create(&self, name: &str, flags: &[&str]) -> Result<f64> {
        let create = [
            "docker",
            "service",
            "create",
            "-d",
            "--no-resolve-image",
            "--stop-signal=KILL",
        ];
        let started = Instant::now();
        self.run(
            1,
            &[&create, flags, &["--name", name, &self.image, "sleep", "1000000"]].concat(),
        )?;
        let seconds = self.wait_running(1, (name, 1), None, started)?;
        self.remove(1, name)?;
        self.settle(0)?;
        Ok(seconds * 1000.0)
    }

    pub(super) fn scale(&self, host: usize, name: &str, replicas: usize) -> Result<()> {
        let scale = format!("{name}={replicas}");
        self.run(host, &["docker", "service", "scale", "-d", &scale])
            .map(drop)
    }

    pub(super) fn remove(&self, host: usize, name: &str) -> Result<()> {
        self.run(host, &["docker", "service", "rm", name]).map(drop)
    }

    /// Starts a container on each of the first two hosts, in one overlay network. Returns their network namespaces and the
    /// second one's address.
    pub(super) fn start_pair(&self) -> Result<(Netns, Netns, String)> {
        self.run(
            1,
            &[
                "docker",
                "network",
                "create",
                "-d",
                "overlay",
                "--attachable",
                PAIR,
            ],
        )?;
        let start = ["docker", "run", "-d", "--name", PAIR, "--network", PAIR];
        let start = [&start[..], &[&self.image, "sleep", "1000000"]].concat();
        let format = "{{.State.Pid}} {{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let container = |host| {
            self.run(host, &start)?;
            let output = self.run(host, &["docker", "inspect", "-f", format, PAIR])?;
            let (process, address) = output.trim_end().split_once(' ').context("no address")?;
            anyhow::Ok((Netns::from_pid(process)?, address.to_owned()))
        };
        let (from, _) = container(1)?;
        let (to, address) = container(2)?;
        Ok((from, to, address))
    }

    pub(super) fn remove_pair(&self) -> Result<()> {
        for host in 1..=2 {
            self.run(host, &["docker", "rm", "-f", PAIR])?;
        }
        self.run(1, &["docker", "network", "rm", PAIR]).map(drop)
    }

    /// Waits until exactly `count` containers exist.
    pub(super) fn settle(&self, count: usize) -> Result<()> {
        until(
            &format!("{count} containers of Docker Swarm"),
            SWARM_TIMEOUT,
            || {
                let mut found = 0;
                for host in 1..=self.names.len() {
                    found += self.run(host, &["docker", "ps", "-q"])?.lines().count();
                }
                ensure!(found == count, "{found} containers");
                Ok(())
            },
        )
    }

    /// Waits until `count` tasks run on hosts other than number `without`. Returns the seconds since
    /// `started`.
    pub(super) fn wait_running(
        &self,
        host: usize,
        (name, count): (&str, usize),
        without: Option<usize>,
        started: Instant,
    ) -> Result<f64> {
        let without = without.map(|number| format!("{} ", self.names[number - 1]));
        let args = [
            "docker",
            "service",
            "ps",
            "--filter",
            "desired-state=running",
            "--format",
            "{{.Node}} {{.CurrentState}}",
            name,
        ];
        until_precise("tasks of Docker Swarm", SWARM_TIMEOUT, || {
            let listed = self.run(host, &args)?;
            let counts = |line: &&str| {
                line.contains(" Running ")
                    && !without.as_ref().is_some_and(|without| line.starts_with(without))
            };
            let running = listed.lines().filter(counts).count();
            ensure!(running >= count, "{running} of {count} run");
            Ok(started.elapsed().as_secs_f64())
        })
    }
}
