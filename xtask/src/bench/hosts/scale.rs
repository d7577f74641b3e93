//! Measures one large service with a network and a published port on many real daemons.
//!
//! Shoal and Docker Swarm get the same commands. The run fails if Shoal declares a node down or holds an
//! election.

use super::{
    large::{LargeCluster, MANAGERS, OPERATION_TIMEOUT, size},
    swarm::Swarm,
};
use crate::bench::{
    memory::HELPERS,
    report::{Better, Figure, Report},
};
use anyhow::{Context, Result, ensure};
use shoal_tests::{until, until_precise};
use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

/// The name of the service and of its network.
const NAME: &str = "bench-scale";

/// Number of samples of the short operations.
const ROUNDS: usize = 5;

/// Time for the daemons to become idle, and the time over which their CPU use is then measured.
const IDLE_DELAY: Duration = Duration::from_secs(10);
const IDLE_PERIOD: Duration = Duration::from_secs(20);

/// The name and unit of each figure, in the order of `Samples`.
const FIGURES: [(&str, &str); 5] = [
    ("Starting all tasks", "s"),
    ("Updating all tasks, 50 at a time", "s"),
    ("Starting one more task", "s"),
    ("Idle CPU of a node's daemons", "% of a core"),
    ("`service logs`", "s"),
];

type Samples = [Vec<f64>; 5];

/// A cluster under measurement.
trait Orchestrator {
    /// Runs the client on a manager.
    fn client(&self, args: &[&str]) -> Result<String>;
    /// Returns, for each measured node, the lines of `/proc/PID/stat` of its daemons.
    fn daemon_stats(&self) -> Result<Vec<String>>;
    /// Fails if the cluster was unstable since the last call.
    fn check(&self) -> Result<()> {
        Ok(())
    }
}

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let nodes = size("SHOAL_BENCH_SCALE_NODES", 40)?;
    let tasks = size("SHOAL_BENCH_SCALE_TASKS", 1000)?;
    let swarm = Swarm::find()?;
    let cluster = LargeCluster::new(dist, nodes)?;
    cluster.hosts.iter().try_for_each(|host| host.load_busybox())?;
    cluster.client(&["network", "create", NAME])?;
    let ours = run(&cluster, "busybox:1", tasks)?;
    cluster.client(&["service", "rm", "--detach=false", NAME])?;
    cluster.check()?;
    cluster.finish()?;
    let remarks = match swarm {
        Some(swarm) => swarm_remarks(&swarm, tasks.div_ceil(nodes))?,
        None => FIGURES.map(|_| "Docker Swarm was not measured".to_owned()),
    };
    for (((name, unit), samples), remark) in FIGURES.into_iter().zip(ours).zip(remarks) {
        report.add(Figure {
            name: &format!("{name}; {nodes} nodes, {tasks} tasks"),
            unit,
            better: Better::Less,
            samples,
            remark,
        })?;
    }
    Ok(())
}

/// Measures Docker Swarm, by default with as many tasks per node as Shoal had. Its failure is a result.
fn swarm_remarks(swarm: &Swarm, tasks_per_node: usize) -> Result<[String; 5]> {
    let nodes = swarm.node_count()?;
    let tasks = size("SHOAL_BENCH_SWARM_TASKS", nodes * tasks_per_node)?;
    // Swarm's automatic subnets have 256 addresses.
    swarm.client(&[
        "network",
        "create",
        "-d",
        "overlay",
        "--subnet=10.200.0.0/16",
        NAME,
    ])?;
    let measured = run(swarm, swarm.image(), tasks);
    let removed = swarm.client(&["service", "rm", NAME]);
    until("Docker Swarm to release the network", OPERATION_TIMEOUT, || {
        swarm.client(&["network", "rm", NAME])
    })?;
    swarm.settle(0)?;
    let label = format!("Docker Swarm with {nodes} nodes and {tasks} tasks");
    let mut samples = match measured {
        Ok(samples) => removed.map(|_| samples)?,
        Err(error) => {
            eprintln!("xtask: {label}: {error:#}");
            return Ok(FIGURES.map(|_| format!("{label} did not complete the run")));
        }
    };
    Ok(std::array::from_fn(|index| {
        let samples = &mut samples[index];
        samples.sort_by(f64::total_cmp);
        format!("{label}: {:.2} {}", samples[samples.len() / 2], FIGURES[index].1)
    }))
}

/// Creates the service on an existing network and takes all samples.
fn run(cluster: &impl Orchestrator, image: &str, tasks: usize) -> Result<Samples> {
    let create = format!(
        "service create -d --name {NAME} --network {NAME} -p 8080:80 --stop-signal KILL --replicas {tasks} \
         --update-parallelism 50 --update-monitor 1ms {image} sh -c"
    );
    let create: Vec<&str> = create
        .split(' ')
        .chain(["echo started; exec sleep 1000000"])
        .collect();
    let start = timed(cluster, "start", || {
        cluster.client(&create)?;
        until("all tasks to run", OPERATION_TIMEOUT, || {
            ensure_running(cluster, tasks)
        })
    })?;
    let idle = idle_cpu(cluster)?;
    let mut one_more = Vec::new();
    let mut logs = Vec::new();
    for count in tasks + 1..=tasks + ROUNDS {
        one_more.push(timed(cluster, "one more task", || {
            cluster.client(&["service", "scale", "-d", &format!("{NAME}={count}")])?;
            until_precise("one more task", OPERATION_TIMEOUT, || {
                ensure_running(cluster, count)
            })
        })?);
    }
    for _ in 0..ROUNDS {
        logs.push(timed(cluster, "logs", || {
            let lines = cluster.client(&["service", "logs", NAME])?.lines().count();
            ensure!(
                lines >= tasks,
                "expected a line from each of {tasks} tasks, found {lines}"
            );
            Ok(())
        })?);
    }
    let update = timed(cluster, "update", || {
        cluster.client(&["service", "update", "-d", "--env-add", "UPDATED=1", NAME])?;
        until("the update to complete", OPERATION_TIMEOUT, || {
            let state =
                cluster.client(&["service", "inspect", "--format", "{{.UpdateStatus.State}}", NAME])?;
            ensure!(state.trim() == "completed", "it is {state}");
            ensure_running(cluster, tasks + ROUNDS)
        })
    })?;
    Ok([vec![start], vec![update], one_more, idle, logs])
}

/// Returns the seconds that an operation takes. Instability takes precedence over the operation's own error.
fn timed(cluster: &impl Orchestrator, name: &str, operation: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    let result = operation();
    let seconds = start.elapsed().as_secs_f64();
    // Print the time now, because a later operation may fail.
    eprintln!("xtask: {name}: {seconds:.2} s");
    cluster.check().and(result).with_context(|| name.to_owned())?;
    Ok(seconds)
}

fn ensure_running(cluster: &impl Orchestrator, count: usize) -> Result<()> {
    let filter = format!("name={NAME}");
    let replicas = cluster.client(&["service", "ls", "--filter", &filter, "--format", "{{.Replicas}}"])?;
    ensure!(replicas.trim() == format!("{count}/{count}"), "{replicas} run");
    Ok(())
}

/// Returns the percentage of a core that the daemons of each measured node use.
fn idle_cpu(cluster: &impl Orchestrator) -> Result<Vec<f64>> {
    let sample_after = |pause| {
        let end = Instant::now() + pause;
        while Instant::now() < end {
            thread::park_timeout(end.saturating_duration_since(Instant::now()));
        }
        let now = Instant::now();
        let stats = cluster.daemon_stats()?;
        anyhow::Ok((
            now,
            stats
                .iter()
                .map(|stats| cpu_seconds(stats))
                .collect::<Result<Vec<_>>>()?,
        ))
    };
    let (start, before) = sample_after(IDLE_DELAY)?;
    let (end, after) = sample_after(IDLE_PERIOD)?;
    let share = |(after, before): (&f64, &f64)| (after - before) * 100.0 / (end - start).as_secs_f64();
    Ok(after.iter().zip(&before).map(share).collect())
}

/// Sums the user and system time in lines of `/proc/PID/stat`, which counts hundredths of a second.
fn cpu_seconds(stats: &str) -> Result<f64> {
    let mut ticks = 0.0;
    for line in stats.lines() {
        let (_, fields) = line.rsplit_once(')').with_context(|| line.to_owned())?;
        for field in fields.split_whitespace().skip(11).take(2) {
            ticks += field.parse::<f64>()?;
        }
    }
    Ok(ticks / 100.0)
}

impl Orchestrator for LargeCluster {
    fn client(&self, args: &[&str]) -> Result<String> {
        self.hosts[0].shoal(args)
    }

    fn daemon_stats(&self) -> Result<Vec<String>> {
        let mut all = Vec::new();
        for worker in &self.hosts[MANAGERS..] {
            let mut stats = fs::read_to_string(format!("/proc/{}/stat", worker.daemon_pid()?))?;
            for name in HELPERS {
                stats += &fs::read_to_string(format!("/proc/{}/stat", worker.only_process(name)?))?;
            }
            all.push(stats);
        }
        Ok(all)
    }

    fn check(&self) -> Result<()> {
        self.ensure_stable()
    }
}

impl Orchestrator for Swarm {
    fn client(&self, args: &[&str]) -> Result<String> {
        self.run(1, &[&["docker"], args].concat())
    }

    /// Measures dockerd and containerd on the last host, which is a worker if the swarm has any.
    fn daemon_stats(&self) -> Result<Vec<String>> {
        let script = "daemon=$(cat /run/docker.pid) && \
            for pid in $daemon $(pgrep -P $daemon containerd); do cat /proc/$pid/stat; done";
        Ok(vec![self.run(self.node_count()?, &["sh", "-c", script])?])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_user_and_system_time_of_all_processes() {
        let stats =
            "7 (a) b) S 1 7 7 0 -1 0 9 9 9 9 120 30 5 5 20\n8 (c) S 1 8 8 0 -1 0 9 9 9 9 40 10 5 5 20\n";
        assert_eq!(cpu_seconds(stats).unwrap(), 2.0);
    }
}
