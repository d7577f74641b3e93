//! Measures Shoal's own memory use: the idle daemons, and each container's shim.
//!
//! It uses PSS from smaps_rollup, so that pages shared between shims count only once.

use super::{
    cluster::Cluster,
    report::{Better, Figure, Report, counted},
};
use anyhow::{Context, Result, bail};
use std::{
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Time until a daemon is idle. Its blocking threads exit after ten seconds without work.
const IDLE_DELAY: Duration = Duration::from_secs(12);

/// The helper daemons, one of each per node.
pub(super) const HELPERS: [&str; 2] = ["shoal-net", "shoal-docker"];

/// Number of fresh clusters, since memory use varies slightly between runs.
const ROUNDS: usize = 5;

/// Numbers of containers.
const STEPS: [usize; 2] = [1, 50];

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let mut shims = vec![Vec::new(); STEPS.len()];
    let mut daemons = vec![Vec::new(); STEPS.len()];
    for _ in 0..ROUNDS {
        let cluster = Cluster::with_image(dist)?;
        cluster.run(&["network", "create", "bench"])?;
        for (step, count) in STEPS.into_iter().enumerate() {
            let (shim, both) = idle(&cluster, count)?;
            shims[step].push(shim);
            daemons[step].push(both);
        }
    }
    for ((count, shims), daemons) in STEPS.into_iter().zip(shims).zip(daemons) {
        let containers = counted(count, "container");
        report.add(Figure {
            name: &format!("Memory per shim, {containers}"),
            unit: "MB",
            better: Better::Less,
            samples: shims,
            remark: "mean PSS".to_owned(),
        })?;
        report.add(Figure {
            name: &format!("Memory of the idle daemons, {containers} on a network"),
            unit: "MB",
            better: Better::Less,
            samples: daemons,
            remark: "PSS of `shoald`, `shoal-net` and `shoal-docker`".to_owned(),
        })?;
    }
    Ok(())
}

/// Runs an idle service with `count` containers, and returns the megabytes per shim and of the daemons.
fn idle(cluster: &Cluster, count: usize) -> Result<(f64, f64)> {
    let name = format!("idle{count}");
    let replicas = count.to_string();
    cluster.run(&[
        "service",
        "create",
        "-q",
        "--name",
        &name,
        "--network",
        "bench",
        "--stop-signal",
        "SIGKILL",
        "--replicas",
        &replicas,
        "hello:1",
        "stamp",
    ])?;
    let shims = wait_for_shims(cluster, count)?;
    wait_until_idle();
    let total: f64 = shims.iter().map(|pid| pss_mb(*pid)).sum::<Result<f64>>()?;
    let mut daemons = pss_mb(cluster.daemon_pid()?)?;
    for name in HELPERS {
        match *processes_with(name, &cluster.path("run"))? {
            [pid] => daemons += pss_mb(pid)?,
            ref found => bail!("found {} processes {name}", found.len()),
        }
    }
    cluster.run(&["service", "rm", &name])?;
    wait_for_shims(cluster, 0)?;
    Ok((total / f64::from(u32::try_from(count)?), daemons))
}

pub(super) fn wait_until_idle() {
    let idle = Instant::now() + IDLE_DELAY;
    while Instant::now() < idle {
        thread::park_timeout(idle.saturating_duration_since(Instant::now()));
    }
}

fn wait_for_shims(cluster: &Cluster, count: usize) -> Result<Vec<u32>> {
    let deadline = Instant::now() + TIMEOUT;
    let mark = cluster.path("run");
    loop {
        let shims = processes_with("shoal-shim", &mark)?;
        if shims.len() == count {
            return Ok(shims);
        }
        if Instant::now() > deadline {
            bail!("waited for {count} shims, found {}", shims.len());
        }
    }
}

/// Returns the processes with this name whose working directory or arguments contain the path `mark`.
fn processes_with(name: &str, mark: &str) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(pid) = entry?.file_name().to_string_lossy().parse::<u32>() else {
            continue;
        };
        let comm = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        // A shim's working directory is its container's run directory. Its command line has only the tag and
        // container ID.
        let cwd = fs::read_link(format!("/proc/{pid}/cwd")).unwrap_or_default();
        let cmdline = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        if comm.trim() == name && (cwd.starts_with(mark) || cmdline.contains(mark)) {
            found.push(pid);
        }
    }
    Ok(found)
}

pub(super) fn pss_mb(pid: u32) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix("Pss:"))
        .context("no Pss line")?;
    let kb: u32 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(f64::from(kb) / 1024.0)
}
