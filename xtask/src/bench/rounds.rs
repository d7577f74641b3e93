//! Checks that the daemon's memory and disk use level off while stacks come and go, and while a service crashes.
//!
//! Each workload runs on a fresh single-node cluster, whose daemon is both a manager and a worker.

use super::{
    cluster::Cluster,
    report::{Better, Figure, Report},
};
use anyhow::{Context, Result, anyhow, ensure};
use std::{
    env, fs,
    io::{BufRead, BufReader},
    ops::Range,
    path::Path,
    process::{Command, Stdio},
    thread,
};

/// Default number of rounds and of crashes.
const DEFAULT_COUNT: usize = 10_000;

/// When to measure, in percent of the count.
const CHECKPOINTS: [usize; 5] = [10, 25, 50, 75, 100];

/// Number of stacks that are deployed at a time, and of replicas that crash.
const PARALLELISM: usize = 8;

const STACK: &str = "services:
  web:
    image: hello:1
    command: [stamp]
    stop_signal: SIGKILL
    deploy: { update_config: { monitor: 0s } }
";

pub(super) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let rounds = ("rounds of deploy and remove", count("SHOAL_BENCH_ROUNDS")?);
    measure_workload(dist, report, rounds, deploy_and_remove)?;
    let crashes = ("crashes of a service", count("SHOAL_BENCH_CRASHES")?);
    measure_workload(dist, report, crashes, crash)
}

fn count(variable: &str) -> Result<usize> {
    let count = env::var(variable).map_or(Ok(DEFAULT_COUNT), |text| text.parse());
    count.with_context(|| format!("{variable} is not a number"))
}

fn measure_workload(
    dist: &Path,
    report: &mut Report,
    (name, count): (&str, usize),
    workload: fn(&Cluster, Range<usize>) -> Result<()>,
) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let mut done = 0;
    let mut heap = Vec::new();
    let mut disk = Vec::new();
    for percent in CHECKPOINTS {
        let next = count * percent / 100;
        workload(&cluster, done..next).context(name.to_owned())?;
        done = next;
        heap.push((done, heap_mb(cluster.daemon_pid()?)?));
        disk.push((done, disk_mb(&cluster)?));
    }
    for (resource, checkpoints) in [("Heap", heap), ("Disk use", disk)] {
        let (last, earlier) = checkpoints.split_last().context("no checkpoints")?;
        let earlier = earlier
            .iter()
            .map(|(done, mb)| format!("{mb:.1} MB after {done}"));
        report.add(Figure {
            name: &format!("{resource} of `shoald` after {count} {name}"),
            unit: "MB",
            better: Better::Less,
            samples: vec![last.1],
            remark: earlier.collect::<Vec<_>>().join(", "),
        })?;
    }
    Ok(())
}

/// Deploys and removes one stack per round. Each has a new name, so that a leak per name shows.
fn deploy_and_remove(cluster: &Cluster, rounds: Range<usize>) -> Result<()> {
    let file = &cluster.path("stack.yaml");
    fs::write(file, STACK)?;
    let lane = |offset| {
        rounds
            .clone()
            .skip(offset)
            .step_by(PARALLELISM)
            .try_for_each(|round| {
                let name = format!("round{round}");
                cluster.run(&["stack", "deploy", "-q", "-c", file, &name])?;
                cluster.run(&["stack", "rm", "--detach=false", &name]).map(drop)
            })
    };
    thread::scope(|scope| {
        let lanes: Vec<_> = (0..PARALLELISM)
            .map(|offset| scope.spawn(move || lane(offset)))
            .collect();
        let mut lanes = lanes.into_iter();
        lanes.try_for_each(|lane| lane.join().map_err(|_panic| anyhow!("a thread panicked"))?)
    })
}

/// Lets a service crash this many times. The service is created first and then keeps crashing.
fn crash(cluster: &Cluster, crashes: Range<usize>) -> Result<()> {
    if cluster.run(&["service", "ls", "-q"])?.is_empty() {
        let replicas = format!("--replicas={PARALLELISM}");
        let create = ["service", "create", "-d", "--name=crash", "--restart-delay=1ms"];
        cluster.run(&[&create[..], &[&replicas, "hello:1", "unknown-command"]].concat())?;
    }
    // The stream's end is the timeout.
    let until = format!("--until={}", deadline(crashes.len())?);
    let mut events = cluster.shoal(&["events", "--filter=type=task", "--filter=event=die", &until]);
    let mut events = events.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(events.stdout.take().context("no output")?).lines();
    let seen = lines.take(crashes.len()).map_while(Result::ok).count();
    events.kill()?;
    events.wait()?;
    ensure!(
        seen == crashes.len(),
        "saw only {seen} of {} crashes",
        crashes.len()
    );
    Ok(())
}

/// Returns a Unix time that allows a minute, and a second per crash.
fn deadline(crashes: usize) -> Result<u64> {
    Ok(std::time::UNIX_EPOCH.elapsed()?.as_secs() + 60 + u64::try_from(crashes)?)
}

fn heap_mb(pid: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    megabytes(line.context("no RssAnon line")?)
}

/// Returns the size of the state directory, which includes the image and the containers' logs.
fn disk_mb(cluster: &Cluster) -> Result<f64> {
    // `du` fails if a container is removed meanwhile, but still prints the total.
    let output = Command::new("du")
        .args(["-sk", &cluster.path("state")])
        .output()?;
    megabytes(&String::from_utf8(output.stdout)?)
}

/// Converts a line that starts with a number of kilobytes.
fn megabytes(line: &str) -> Result<f64> {
    let kilobytes: f64 = line.split_whitespace().next().context("no size")?.parse()?;
    Ok(kilobytes / 1024.0)
}
