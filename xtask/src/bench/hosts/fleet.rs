//! Benchmarks three managers that serve thousands of light-weight workers: joins, one large service, small writes
//! meanwhile, the loss of the leader, and memory.
//!
//! The workers are the `api` crate's `fleet` program. The service has no network of its own and no port, so a task
//! concerns one node only.

use super::Cluster;
use crate::bench::{
    memory::pss_mb,
    programs::build_program,
    report::{Better, Figure, Report},
};
use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use std::{
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// The time limit of each phase.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a manager logs when it wins an election.
const ELECTED: &str = "this manager became the leader";

/// A new leader declares a node down after six heartbeat periods. The benchmark watches for longer.
const WATCHED_PERIODS: u32 = 8;

/// A worker has one connection, and a second while it joins or looks for another manager.
const FILES_PER_WORKER: u64 = 3;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let is_release = crate::build::kind(dist) != "dev";
    let workers = size("SHOAL_BENCH_FLEET_WORKERS", if is_release { 3000 } else { 30 })?;
    let tasks = size("SHOAL_BENCH_FLEET_TASKS", if is_release { 100_000 } else { 1000 })?;
    raise_file_limit(u64::from(workers) * FILES_PER_WORKER)?;
    let program = build_program(dist, "fleet")?;
    let mut fleet = Fleet::start(Cluster::new(dist)?, program, workers)?;
    fleet.join(report).context("joining")?;
    fleet.schedule(tasks, report).context("scheduling")?;
    fleet.memory(tasks, report)?;
    fleet.lose_leader(report).context("losing the leader")?;
    fleet.remove(tasks, report).context("removing the service")?;
    drop(fleet.process);
    fleet.cluster.finish()
}

/// Adds workers to a cluster. They run until the process is dropped.
pub(super) fn add_workers(cluster: Cluster, program: PathBuf, workers: u32) -> Result<(Cluster, Process)> {
    let mut fleet = Fleet::start(cluster, program, workers)?;
    fleet.wait_for("sessions", workers, Instant::now())?;
    Ok((fleet.cluster, fleet.process))
}

struct Fleet {
    process: Process,
    cluster: Cluster,
    program: PathBuf,
    workers: u32,
    /// The number of elections that each manager is expected to have won.
    elections: Vec<usize>,
    /// The address of the manager that was killed.
    killed: Option<String>,
}

impl Fleet {
    fn start(cluster: Cluster, program: PathBuf, workers: u32) -> Result<Self> {
        let token = cluster.hosts[0].shoal(&["cluster", "join-token", "-q", "worker"])?;
        // The workers have no WireGuard key, so their tasks cannot be on an encrypted network.
        cluster.hosts[0].shoal(&[
            "network",
            "create",
            "--ingress",
            "--opt=encrypted=false",
            "ingress",
        ])?;
        let elections = count_elections(&cluster);
        ensure!(
            elections.iter().any(|count| *count > 0),
            "no manager has logged {ELECTED:?}"
        );
        let args = [
            "workers",
            &workers.to_string(),
            token.trim_end(),
            "198.51.100.11:2377",
        ];
        Ok(Self {
            process: Process::start(&cluster, &program, &args)?,
            cluster,
            program,
            workers,
            elections,
            killed: None,
        })
    }

    fn join(&mut self, report: &mut Report) -> Result<()> {
        let time = self.wait_for("sessions", self.workers, Instant::now())?;
        let name = format!("{} workers join and open their sessions", self.workers);
        add(report, &name, "s", vec![time], self.lost_sessions()?)
    }

    fn schedule(&mut self, tasks: u32, report: &mut Report) -> Result<()> {
        let writer = self.start_writes()?;
        let start = Instant::now();
        let create = format!(
            "service create --detach --no-resolve-image --name fleet --constraint node.role==worker \
             --replicas {tasks} fleet:1"
        );
        self.cluster.hosts[0].shoal(&create.split(' ').collect::<Vec<_>>())?;
        let assigned = self.wait_for("assigned", tasks, start)?;
        let running = self.wait_for("running", tasks, start)?;
        let name = format!("{tasks} tasks of one service reach their workers");
        add(
            report,
            &name,
            "s",
            vec![assigned],
            format!("all are stored as running after {running:.1} s"),
        )?;
        add_writes(report, writer)?;
        let listed = self.cluster.hosts[0].shoal(&["service", "ls"])?;
        ensure!(
            listed.contains(&format!("{tasks}/{tasks}")),
            "the managers list {listed}"
        );
        Ok(())
    }

    fn memory(&self, tasks: u32, report: &mut Report) -> Result<()> {
        let daemons = self.cluster.hosts.iter().map(|host| pss_mb(host.daemon_pid()?));
        let name = format!(
            "Memory of a manager with {} workers and {tasks} tasks",
            self.workers
        );
        add(
            report,
            &name,
            "MB",
            daemons.collect::<Result<_>>()?,
            "PSS of `shoald`".to_owned(),
        )
    }

    fn lose_leader(&mut self, report: &mut Report) -> Result<()> {
        let leader = self.cluster.leader()?;
        let other = (leader + 1) % self.cluster.hosts.len();
        let lost_before = self.totals()?["lost_sessions"].clone();
        self.killed = Some(format!("198.51.100.{}", 11 + leader));
        let start = Instant::now();
        self.cluster.hosts[leader].kill_daemon()?;
        self.cluster.hosts[other].shoal(&["network", "create", "after"])?;
        let written = start.elapsed().as_secs_f64();
        let elections = count_elections(&self.cluster);
        let won = elections.iter().sum::<usize>() - self.elections.iter().sum::<usize>();
        ensure!(won == 1, "expected one new leader, found {won}");
        self.elections = elections;
        self.wait("a session to end", start, |totals| {
            totals["lost_sessions"] != lost_before
        })?;
        let reconnected = self.wait_for("sessions", self.workers, start)?;
        let period = Duration::from_millis(self.workers.max(1000).into());
        self.wait("the grace period", start, |_| {
            start.elapsed() > period * WATCHED_PERIODS
        })?;
        let remark = format!(
            "all workers have a session again after {reconnected:.1} s; {}",
            self.lost_sessions()?
        );
        add(
            report,
            "Leader killed, until the next write succeeds",
            "s",
            vec![written],
            remark,
        )?;
        self.cluster.hosts[leader].start_daemon()?;
        self.elections[leader] = count_elections(&self.cluster)[leader];
        self.cluster.wait_healthy()
    }

    fn remove(&mut self, tasks: u32, report: &mut Report) -> Result<()> {
        let writer = self.start_writes()?;
        let start = Instant::now();
        self.cluster.hosts[0].shoal(&["service", "rm", "fleet"])?;
        let time = self.wait_for("assigned", 0, start)?;
        add(
            report,
            &format!("{tasks} tasks are stopped and deleted"),
            "s",
            vec![time],
            String::new(),
        )?;
        add_writes(report, writer)
    }

    /// Starts sending small writes to a follower, which forwards them.
    fn start_writes(&self) -> Result<Process> {
        let hosts = &self.cluster.hosts;
        let leader = self.cluster.leader()?;
        let is_restarted = |index: usize| self.killed == Some(format!("198.51.100.{}", 11 + index));
        let follower = (0..hosts.len()).find(|index| *index != leader && !is_restarted(*index));
        let socket =
            hosts[follower.context("no follower")?].external_path(Path::new("/run/shoal/shoal.sock"));
        Process::start(
            &self.cluster,
            &self.program,
            &["writes", &socket.to_string_lossy()],
        )
    }

    fn wait_for(&mut self, total: &str, expected: u32, start: Instant) -> Result<f64> {
        self.wait(&format!("{expected} {total}"), start, |totals| {
            totals[total] == expected
        })
    }

    /// Waits for a condition on the workers' totals, and returns the seconds since `start`.
    fn wait(&mut self, description: &str, start: Instant, is_met: impl Fn(&Value) -> bool) -> Result<f64> {
        loop {
            let totals = self.totals()?;
            let time = start.elapsed();
            if is_met(&totals) {
                let elections = count_elections(&self.cluster);
                ensure!(
                    elections == self.elections,
                    "the leader changed by itself: {:?} to {elections:?}",
                    self.elections
                );
                return Ok(time.as_secs_f64());
            }
            ensure!(time < TIMEOUT, "waited {time:?} for {description}: {totals}");
            thread::park_timeout(POLL_INTERVAL);
        }
    }

    /// Returns the workers' totals. Fails if a live node was declared down.
    fn totals(&mut self) -> Result<Value> {
        let totals: Value = serde_json::from_str(&self.process.request()?)?;
        let down = totals["down"].as_array().context("no list of down nodes")?;
        let mut live = down
            .iter()
            .filter(|address| address.as_str() != self.killed.as_deref());
        if let Some(first) = live.next() {
            bail!(
                "the live node {first} and {} others were declared down; {} sessions are open, {} were lost: {}",
                live.count(),
                totals["sessions"],
                totals["lost_sessions"],
                totals["failures"]
            );
        }
        Ok(totals)
    }

    fn lost_sessions(&mut self) -> Result<String> {
        Ok(format!(
            "{} sessions were lost so far",
            self.totals()?["lost_sessions"]
        ))
    }
}

/// A load generator in the switch's namespace. It is killed on drop.
pub(super) struct Process {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Process {
    fn start(cluster: &Cluster, program: &Path, args: &[&str]) -> Result<Self> {
        // The process stands for thousands of machines. Its priority lies between that of the managers' sessions
        // and that of their Raft threads.
        let mut command = Command::new("nice");
        command.arg("--adjustment=-10").arg(program);
        command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let spawned = cluster.lan.net.inside(|| command.spawn())?;
        let mut child = spawned.with_context(|| format!("cannot run {}", program.display()))?;
        let output = BufReader::new(child.stdout.take().context("no standard output")?);
        Ok(Self { child, output })
    }

    fn request(&mut self) -> Result<String> {
        writeln!(self.child.stdin.as_mut().context("no standard input")?)
            .context("the workers have exited")?;
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "the workers have exited");
        Ok(line)
    }

    /// Ends the program and returns the numbers that it prints.
    fn finish(mut self) -> Result<Vec<f64>> {
        drop(self.child.stdin.take());
        let numbers = (&mut self.output)
            .lines()
            .map(|line| Ok(line?.parse()?))
            .collect();
        ensure!(self.child.wait()?.success(), "a small write failed");
        numbers
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn count_elections(cluster: &Cluster) -> Vec<usize> {
    cluster
        .hosts
        .iter()
        .map(|host| host.daemon_log().matches(ELECTED).count())
        .collect()
}

pub(super) fn add(
    report: &mut Report,
    name: &str,
    unit: &str,
    samples: Vec<f64>,
    remark: String,
) -> Result<()> {
    report.add(Figure {
        name,
        unit,
        better: Better::Less,
        samples,
        remark,
    })
}

fn add_writes(report: &mut Report, writer: Process) -> Result<()> {
    let mut times = writer.finish()?;
    times.sort_by(f64::total_cmp);
    let p99 = *times.get(times.len() * 99 / 100).context("no write was sent")?;
    add(
        report,
        "A small write meanwhile",
        "ms",
        times,
        format!("99th percentile: {p99:.0} ms; through a follower"),
    )
}

pub(super) fn size(variable: &str, default: u32) -> Result<u32> {
    std::env::var(variable).map_or(Ok(default), |text| {
        text.parse()
            .with_context(|| format!("expected a number in {variable}, found {text:?}"))
    })
}

/// Raises the soft limit on open files, which the workers' process inherits.
fn raise_file_limit(needed: u64) -> Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.map(|current| current.max(needed));
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).with_context(|| {
        format!("cannot raise the limit on open files to {needed}; raise the hard limit (`ulimit -Hn`)")
    })
}
